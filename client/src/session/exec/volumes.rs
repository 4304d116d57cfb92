//! Connects a request about the data of volumes to the streams of its exec connection.

use proto::error::Error;
use proto::volumes::Request;
use proto::wire::v1::{ExecInput, exec_end, exec_input, exec_output};
use tokio::sync::mpsc;
use tonic::Streaming;
use tracing::{Instrument as _, Span};

use super::{EXEC_QUEUE, OutputSender, aborted, not_started, send};
use crate::session::task_ops::{TaskOps, error_to_wire};
use crate::volumes::Failure;

pub(super) async fn run(
    ops: &TaskOps,
    request: &[u8],
    down: &mut Streaming<ExecInput>,
    up: &OutputSender,
) -> Result<exec_end::Kind, exec_end::Kind> {
    let request = proto::encoding::decode(request);
    let request: Request = request
        .map_err(|_| refuse("the agent does not support the request, and needs an upgrade".to_owned()))?;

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

    let ((stdin, input), (output, mut stdout)) = (mpsc::channel(EXEC_QUEUE), mpsc::channel(EXEC_QUEUE));
    let forward_input = async {
        let mut stdin = Some(stdin);
        while let Ok(Some(ExecInput { kind })) = down.message().await {
            match (kind, &stdin) {
                (Some(exec_input::Kind::Stdin(bytes)), Some(stdin)) => drop(stdin.send(bytes).await),
                _ => stdin = None,
            }
        }
    };
    let forward_output = async {
        while let Some(bytes) = stdout.recv().await {
            send(up, exec_output::Kind::Stdout(bytes)).await;
        }
    };
    let result = tokio::select! {
        (result, ()) = futures::future::join(ops.volumes.clone().serve(request, input, output), forward_output) => result,
        () = forward_input => {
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

    result.map(|()| exec_end::Kind::Code(0)).map_err(|failure| match failure {
        Failure::Failed(error) => refuse(error.to_string()),
        Failure::Interrupted(error) => {
            exec_end::Kind::Aborted(error_to_wire(Error::unavailable(error.to_string())))
        }
    })
}

fn refuse(message: String) -> exec_end::Kind {
    not_started(0, Error::refused(message))
}
