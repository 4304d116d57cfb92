//! Helpers for the tests of this crate.

use std::time::Duration;

/// Returns the CPU time of this thread. Unlike wall time, it does not grow while other tests use the processor.
pub(crate) fn thread_cpu_time() -> Duration {
    let at = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(at.tv_sec as u64, at.tv_nsec as u32)
}
