//! Boot time and wall time in milliseconds, as the protocol carries them.

/// Returns the milliseconds since boot, including time spent in suspend.
pub fn boot_ms() -> u64 {
    proto::time::boottime().0
}

/// Returns the wall-clock time in milliseconds since the Unix epoch. This clock can jump.
pub fn wall_ms() -> u64 {
    proto::time::now().0
}
