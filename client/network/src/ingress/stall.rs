//! Ends the HTTP/2 streams whose client takes no data.
//!
//! Such a client keeps its flow control window closed, but reads its socket, so the kernel's timeout does not apply.
//! hyper has no timeout for this. It runs each stream as a task, and resets the stream when that task is dropped.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use hyper::rt::Executor;
use tokio::time::{Instant, timeout};

/// A client that takes no data for this long loses its stream or its connection.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(300);

tokio::task_local! {
    /// `None` while the stream waits for its backend.
    static WAITING_SINCE: Cell<Option<Instant>>;
}

#[derive(Clone, Copy)]
pub(super) struct StreamExecutor;

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        tokio::spawn(WAITING_SINCE.scope(Cell::new(None), run_until_stalled(stream)));
    }
}

async fn run_until_stalled(stream: impl Future<Output = ()>) {
    let mut stream = pin!(stream);
    let mut left = STALL_TIMEOUT;

    while !left.is_zero() && timeout(left, &mut stream).await.is_err() {
        let waited = WAITING_SINCE.with(Cell::get).map_or(Duration::ZERO, |since| since.elapsed());
        left = STALL_TIMEOUT.saturating_sub(waited);
    }
}

/// Restarts or stops the timeout of the current stream. Does nothing for HTTP/1.1.
pub(super) fn set_waiting_for_client(is_waiting: bool) {
    WAITING_SINCE.try_with(|since| since.set(is_waiting.then(Instant::now))).ok();
}
