//! Waiting for a condition with a deadline.

use std::time::{Duration, Instant};

/// Calls `check` until it returns a value. The pause between calls grows from 10 to 100 ms, so that a long
/// wait leaves the CPU to other tests.
///
/// # Panics
/// When `timeout` has passed. The message contains `description` and the last error from `check`.
pub fn until<T>(timeout: Duration, description: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        match check() {
            Ok(value) => return value,
            Err(seen) => {
                assert!(
                    start.elapsed() < timeout,
                    "timed out after {timeout:?} waiting until {description}; last seen: {seen}"
                );
                let pause = start.elapsed() / 10;
                std::thread::sleep(pause.clamp(Duration::from_millis(10), Duration::from_millis(100)));
            }
        }
    }
}

/// The timeout for conditions that should hold within seconds. It is generous because test hosts are small
/// and shared.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
