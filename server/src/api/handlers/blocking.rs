//! Runs the slow parts of requests, such as parsing and dry runs, off the async threads.

use std::time::Duration;

use jobspec::sandbox::unavailable_if_host_failed;
use proto::error::Error;

use super::Caller;
use crate::errors::stopping;
use crate::limits::BLOCKING_CALLS;

/// How long a call waits for a thread. The CLI waits 10 s for a response, and must get the error before that.
const THREAD_WAIT: Duration = Duration::from_secs(7);

/// Runs `work` on a blocking thread, after the caller's earlier calls.
///
/// # Errors
/// The error of `work`, `unavailable` if it gets no thread or could not check templates, or `internal` if it panics.
pub async fn run_blocking<T: Send + 'static>(
    caller: &Caller,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    // The thread owns the permit, because it keeps running if the client disconnects.
    let permit = BLOCKING_CALLS.acquire_within(&caller.owner(), 1, THREAD_WAIT).await?;
    let thread = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        proto::panic::contain(work).unwrap_or_else(|| Err(panicked())).map_err(unavailable_if_host_failed)
    });
    thread.await.map_err(|_| stopping())?
}

#[must_use]
pub fn panicked() -> Error {
    Error::internal("the request failed because of a bug in minijob")
        .hint("the server's log has the details; please report them")
}
