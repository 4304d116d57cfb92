//! Runs the server and the agent in this process: startup, logging, signal handling and shutdown.

pub mod agent;
pub mod executor_process;
pub mod inherited;
mod journal;
mod log_output;
pub mod logging;
pub mod network_process;
pub mod sd_notify;
pub mod server;

mod running;
pub mod signals;

use std::path::Path;

use proto::error::{Error, Kind};

pub use running::Running;
pub use signals::Signals;

/// Checks that `path` is a directory or could be created as one.
///
/// # Errors
/// [`Kind::Invalid`] if the path or one of its ancestors is a file.
pub fn check_data_dir(path: &Path) -> Result<(), Error> {
    let file = path.ancestors().find(|part| part.exists()).filter(|part| !part.is_dir());
    let Some(file) = file else { return Ok(()) };
    let consequence =
        if file == path { String::new() } else { format!(", so {} cannot be created in it", path.display()) };
    let message = format!("{} is a file{consequence}: a directory is needed", file.display());
    Err(Error::new(Kind::Invalid, message)
        .hint("pass a directory with --data-dir; it is created if it does not exist"))
}

/// Formats an error and its sources on one line.
#[must_use]
pub fn error_chain(error: &dyn std::error::Error) -> String {
    let mut message = error.to_string();
    let mut cause = error.source();
    while let Some(source) = cause {
        message.push_str(&format!(": {source}"));
        cause = source.source();
    }
    message
}
