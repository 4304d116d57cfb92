//! Marks the code whose panics a daemon survives.
//!
//! A daemon exits at any other panic, because it would otherwise keep running without one of its tasks. Code that
//! handles untrusted input and can report a failure contains its panics, so that the input cannot stop a daemon.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::Poll;

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, and returns `None` if it panics.
pub fn contain<T>(work: impl FnOnce() -> T) -> Option<T> {
    let before = IS_CONTAINED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_CONTAINED.set(before);
    result.ok()
}

/// Like [`contain`], for a future. Tasks that the future spawns are not covered.
pub fn contain_future<F: Future>(future: F) -> impl Future<Output = Option<F::Output>> {
    let mut future = Box::pin(future);
    std::future::poll_fn(move |context| {
        contain(|| future.as_mut().poll(context)).map_or(Poll::Ready(None), |poll| poll.map(Some))
    })
}

/// Returns whether this thread is inside [`contain`]. For the panic hook.
#[must_use]
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}
