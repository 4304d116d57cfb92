//! Waiting that ends with an error on SIGINT or SIGTERM, so that destructors clean up the running clusters.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::{SigHandler, Signal, signal};

use crate::Result;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

pub(crate) fn catch_signals() -> Result<()> {
    extern "C" fn interrupt(_: i32) {
        INTERRUPTED.store(true, Ordering::Relaxed);
    }
    for number in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
        unsafe { signal(number, SigHandler::Handler(interrupt)) }?;
    }
    Ok(())
}

pub(crate) fn is_interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Calls `check` until it succeeds. After `timeout`, returns its last error.
pub(crate) fn until<T>(timeout: Duration, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match check() {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() > timeout => {
                return Err(format!("timed out after {timeout:?}: {error}").into());
            }
            Err(_) => sleep(POLL_INTERVAL)?,
        }
    }
}

pub(crate) fn sleep(duration: Duration) -> Result<()> {
    let end = Instant::now() + duration;
    while !is_interrupted() {
        let Some(remaining) = end.checked_duration_since(Instant::now()) else { return Ok(()) };
        std::thread::sleep(remaining.min(POLL_INTERVAL));
    }
    Err("interrupted".into())
}
