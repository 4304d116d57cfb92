//! Runs the slow parts of requests, such as parsing and dry runs, off the async threads.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use jobspec::sandbox::{MAX_CHILDREN, unavailable_if_host_failed};
use proto::error::{Error, Kind};
use tokio::sync::Semaphore;

use super::Caller;

/// The most calls of one actor that run at a time. One token cannot use all threads, memory or template processes.
const CALLS_PER_ACTOR: usize = MAX_CHILDREN / 2;

static ACTORS: Mutex<BTreeMap<String, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());

/// Runs `work` on a blocking thread, after the caller's earlier calls.
///
/// # Errors
/// The error of `work`, `unavailable` if it could not check templates, or `internal` if it panics.
pub async fn run_blocking<T: Send + 'static>(
    caller: &Caller,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    // The thread owns the permit, because it keeps running if the client disconnects.
    let permit = semaphore_of(&caller.actor).acquire_owned().await;
    let thread = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        proto::panic::contain(work).unwrap_or_else(|| Err(panicked())).map_err(unavailable_if_host_failed)
    });
    thread.await.map_err(|_| Error::new(Kind::Unavailable, "the server is stopping"))?
}

fn semaphore_of(actor: &str) -> Arc<Semaphore> {
    let mut actors = ACTORS.lock().unwrap_or_else(PoisonError::into_inner);
    actors.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
    actors.entry(actor.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(CALLS_PER_ACTOR))).clone()
}

/// Returns the error for a request whose handler panicked.
#[must_use]
pub fn panicked() -> Error {
    Error::new(Kind::Internal, "the request failed because of a bug in minijob")
        .hint("the server's log has the details; please report them")
}
