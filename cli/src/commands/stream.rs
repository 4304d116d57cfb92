//! The exec streams that run no command: a forwarded connection, or the upload of an image.

use futures::StreamExt as _;
use proto::error::{Error, Kind};
use proto::wire::v1::{self, exec_end, exec_output, exec_request};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::exec::{Input, Output, QUEUE_MESSAGES};
use crate::api_client::{self, Client, Servers};

/// Opens a stream. Unlike a command, this is safe to retry.
pub(super) async fn open(servers: &Servers, start: &v1::ExecStart) -> Result<(Input, Output), Error> {
    let call = |client: Client| async move {
        let first = v1::ExecRequest { kind: Some(exec_request::Kind::Start(start.clone())) };
        let (input, queue) = mpsc::channel(QUEUE_MESSAGES);
        let requests = tokio_stream::once(first).chain(ReceiverStream::new(queue));

        let mut client = api_client::streams(client);
        let output = if start.upload.is_some() {
            client.upload_image(requests).await
        } else {
            client.exec(requests).await
        };
        Ok(output?.map(|output| (input, output.boxed())))
    };
    servers.call(call).await
}

/// Returns the next message, or the failure that it reports. Cancel safe.
pub(super) async fn next(output: &mut Output) -> Result<Option<exec_output::Kind>, Error> {
    let received =
        output.next().await.ok_or_else(|| Error::unavailable("the server or the node has disconnected"))?;
    let kind = received.map_err(|status| api_client::stream_error(&status))?.kind;

    let error = match kind {
        Some(exec_output::Kind::End(v1::ExecEnd { kind: Some(exec_end::Kind::Aborted(error)) })) => error,
        Some(exec_output::Kind::End(v1::ExecEnd { kind: Some(exec_end::Kind::NotStarted(it)) })) => {
            it.error.unwrap_or_default()
        }
        other => return Ok(other),
    };
    Err(Error::new(Kind::Refused, error.message).hint(error.hint))
}
