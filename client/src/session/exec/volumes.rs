//! Runs a request about the data of volumes, and relays its input and its replies.

use proto::error::Error;
use proto::volumes::{Input, Request};
use proto::wire::v1::{ExecInput, VolumeRequest, exec_end, exec_input, exec_output};
use proto::wire::volumes::{input_from_wire, reply_to_wire, request_from_wire};
use tokio::sync::mpsc;
use tonic::Streaming;
use tracing::{Instrument as _, Span};

use super::{EXEC_QUEUE, OutputSender, aborted, not_started, send};
use crate::session::task_ops::{TaskOps, error_to_wire};
use crate::volumes::Failure;

pub(super) async fn run(
    ops: &TaskOps,
    request: VolumeRequest,
    down: &mut Streaming<ExecInput>,
    up: &OutputSender,
) -> Result<exec_end::Kind, exec_end::Kind> {
    let Ok(request) = request_from_wire(request) else {
        return Err(not_started(
            0,
            Error::refused("the agent does not support the request, and needs an upgrade"),
        ));
    };

    let span = match request.transfer {
        Some(id) => tracing::error_span!("transfer", transfer_id = %format!("{id:016x}")),
        None => Span::none(),
    };
    serve(ops, request, down, up).instrument(span).await
}

async fn serve(
    ops: &TaskOps,
    request: Request,
    down: &mut Streaming<ExecInput>,
    up: &OutputSender,
) -> Result<exec_end::Kind, exec_end::Kind> {
    let operation = request.operation.name();
    tracing::debug!(operation, "volume request received");

    let (input_sender, input) = mpsc::channel(EXEC_QUEUE);
    let (reply_sender, mut replies) = mpsc::channel(EXEC_QUEUE);
    let serve = ops.volumes.clone().serve(request, input, reply_sender);
    let forward_replies = async {
        while let Some(reply) = replies.recv().await {
            send(up, exec_output::Kind::Volume(reply_to_wire(reply))).await;
        }
    };

    // The join sends all replies before the result.
    let result = tokio::select! {
        (result, ()) = futures::future::join(serve, forward_replies) => result,
        () = forward_input(down, input_sender) => {
            tracing::debug!(operation, "the server ended the volume request");
            return Err(aborted("the server disconnected"));
        }
    };
    match &result {
        Ok(()) => tracing::debug!(operation, "volume request finished"),
        Err(Failure::Failed(error) | Failure::Interrupted(error)) => {
            tracing::warn!(operation, %error, "volume request failed");
        }
    }

    match result {
        Ok(()) => Ok(exec_end::Kind::Code(0)),
        Err(Failure::Failed(error)) => Err(not_started(0, Error::refused(error.to_string()))),
        Err(Failure::Interrupted(error)) => {
            Err(exec_end::Kind::Aborted(error_to_wire(Error::unavailable(error.to_string()))))
        }
    }
}

/// Returns when the server closes the connection.
async fn forward_input(down: &mut Streaming<ExecInput>, sender: mpsc::Sender<Input>) {
    let mut sender = Some(sender);
    while let Ok(Some(message)) = down.message().await {
        let input = match message.kind {
            // Unknown input cannot be skipped, because it might be a part of the data.
            Some(exec_input::Kind::Volume(input)) => input_from_wire(input).unwrap_or(Input::End),
            _ => Input::End,
        };

        if input == Input::End {
            sender = None;
        } else if let Some(sender) = &sender {
            // If the request has stopped reading, its result says why.
            sender.send(input).await.ok();
        }
    }
}
