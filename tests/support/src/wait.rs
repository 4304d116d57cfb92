//! Waiting for a condition with a deadline.

use std::time::{Duration, Instant};

/// Calls `look` until it returns a value. The pause between calls grows from 10 to 100 ms, so that a long wait leaves the CPU to other tests.
///
/// # Panics
/// When `at_most` has passed, with `what` and the last error from `look`.
pub fn until<T>(at_most: Duration, what: &str, mut look: impl FnMut() -> Result<T, String>) -> T {
    let begin = Instant::now();
    loop {
        match look() {
            Ok(value) => return value,
            Err(seen) => {
                assert!(begin.elapsed() < at_most, "not within {at_most:?}: {what}; last seen: {seen}");
                let pause = begin.elapsed() / 10;
                std::thread::sleep(pause.clamp(Duration::from_millis(10), Duration::from_millis(100)));
            }
        }
    }
}

/// The slack that a test allows where the promise is about seconds: these machines are small and shared.
pub const SOON: Duration = Duration::from_secs(20);
