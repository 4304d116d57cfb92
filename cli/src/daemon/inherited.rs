//! Resets process settings that a daemon inherits from the shell or program that started it.

use nix::sys::stat::{Mode, umask};

/// Resets the umask and the signal state. Call this before creating files, threads or the executor.
///
/// Tasks run as other users, so a umask such as 077 would lock them out of their own directories. Private files
/// get their permissions explicitly.
pub fn reset() {
    umask(Mode::from_bits_truncate(0o022));
    executor::reset_signals();
}
