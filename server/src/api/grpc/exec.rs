//! The `Exec` call: connects the client's stream to the agent's, and closes both when either side
//! disconnects.

use std::time::Duration;

use futures::Stream;
use proto::error::Error;
use proto::wire::v1::{self, exec_input, exec_request};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Status, Streaming};

use crate::api::handlers::{self, Call, TaskQuery};
use crate::sessions::ExecChannels;

const EXEC_INPUT_BYTES: usize = 64 << 10;
/// Time for the client to send the first message.
const START_TIMEOUT: Duration = Duration::from_secs(5);

type Input = mpsc::Sender<Result<v1::ExecInput, Status>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    Exec,
    UploadImage,
}

/// Runs the command from the first message and streams its output. Dropping the stream hangs up the command.
///
/// # Errors
/// The errors of [`handlers::exec`], or `invalid` if the first message is late or is not a start message.
pub(super) async fn run(
    call: Call<'_>,
    method: Method,
    mut inbound: Streaming<v1::ExecRequest>,
) -> Result<impl Stream<Item = Result<v1::ExecOutput, Status>> + Send + use<>, Status> {
    let first = timeout(START_TIMEOUT, inbound.message()).await;
    let first = first.map_err(|_| Error::invalid("timed out after 5s waiting for the first message"))??;
    let Some(exec_request::Kind::Start(start)) = first.and_then(|first| first.kind) else {
        return Err(Error::invalid("the first message must specify the command").into());
    };
    let v1::ExecStart { namespace, alloc, task, command, one_off, archive, forward, upload } = start;
    let query = TaskQuery { namespace, alloc, task };
    let command = command.unwrap_or_default();
    // The route of an upload does not require the right to `exec`, so it must not reach the other handlers.
    let ExecChannels { input, output } = match (archive, forward) {
        _ if method == Method::UploadImage => {
            handlers::upload_image(call, &query, upload.unwrap_or_default()).await?
        }
        (Some(options), _) => handlers::archive(call, &query.namespace, &query.alloc, options).await?,
        (None, Some(options)) => handlers::port_forward(call, &query, options).await?,
        (None, None) => handlers::exec(call, &query, command, one_off).await?,
    };
    let cancel = CancellationToken::new();
    tokio::spawn(cancel.clone().run_until_cancelled_owned(forward_input(inbound, input)));
    Ok(output_stream(output, cancel.drop_guard()))
}

/// Streams the command's output. Dropping the stream drops `guard`, which cancels the input task.
fn output_stream(
    output: mpsc::Receiver<v1::ExecOutput>,
    guard: DropGuard,
) -> impl Stream<Item = Result<v1::ExecOutput, Status>> + Send {
    futures::stream::unfold((output, guard), |(mut output, guard)| async move {
        output.recv().await.map(|message| (Ok(message), (output, guard)))
    })
}

/// Forwards the client's input, and hangs up the command when the stream ends.
///
/// Only `StdinEnd` closes the command's standard input. A half-close must not, because a lost client can look the
/// same, and the command would then act on truncated input.
async fn forward_input(mut inbound: Streaming<v1::ExecRequest>, input: Input) {
    loop {
        let message = match inbound.message().await {
            Ok(Some(v1::ExecRequest { kind: Some(exec_request::Kind::Input(message)) })) => message,
            Ok(Some(_)) => continue,
            Ok(None) | Err(_) => return,
        };
        // Only servers send this input, and the size limit below does not cover it.
        if matches!(&message.kind, Some(exec_input::Kind::Volume(_))) {
            continue;
        }
        if matches!(&message.kind, Some(exec_input::Kind::Stdin(data)) if data.len() > EXEC_INPUT_BYTES) {
            let message = format!("an input message must not exceed {EXEC_INPUT_BYTES} bytes");
            input.send(Err(Status::invalid_argument(message))).await.ok();
            return;
        }
        if input.send(Ok(message)).await.is_err() {
            return;
        }
    }
}
