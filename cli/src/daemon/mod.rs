//! Runs the server and the agent in this process: startup, logging, signal handling and shutdown.

pub mod agent;
mod data_dir;
pub mod executor_process;
mod log_output;
pub mod logging;
pub mod network_process;
pub mod sd_notify;
pub mod server;

mod running;
mod signals;

use nix::sys::stat::{Mode, umask};

pub use data_dir::{DataDir, check_data_dir};
pub use running::Running;
pub use signals::Signals;

/// Formats an error and its sources on one line.
#[must_use]
pub fn error_chain(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |source| format!("{error}: {}", error_chain(source)))
}

/// Resets the inherited umask and signal state. Call this before creating files, threads or the executor.
///
/// Tasks run as other users, so a umask such as 077 would lock them out of their own directories. Private files
/// get their permissions explicitly.
pub fn reset_inherited() {
    umask(Mode::from_bits_truncate(0o022));
    executor::reset_signals();
}
