//! The daemons as commands see them: what each is given, what it says when it serves, and how it is ended.

pub mod agent; // assembles the agent
mod journal; // what the journal is told beside their words
pub mod keeper; // what must exist before any thread
pub mod logging; // what daemons say, on standard error
pub mod sd_notify;
pub mod server; // assembles the server

mod running; // a daemon in this process
pub mod signals; // SIGTERM, Ctrl-C, SIGHUP

use std::path::Path;

use proto::error::{Error, Kind};

pub use running::Running;
pub use signals::Signals;

/// Checks that a data directory can be one: neither it nor what it would lie in is a file.
///
/// # Errors
/// [`Kind::Invalid`] names the file.
pub fn check_data_dir(path: &Path) -> Result<(), Error> {
    let file = path.ancestors().find(|part| part.exists()).filter(|part| !part.is_dir());
    let Some(file) = file else { return Ok(()) };
    let what = if file == path { String::new() } else { format!(", so {} cannot lie in it", path.display()) };
    let message = format!("{} is a file{what}: a directory is needed", file.display());
    Err(Error::new(Kind::Invalid, message)
        .hint("give a directory with --data-dir; it is made if it is missing"))
}

/// Returns an error and its causes in one line.
#[must_use]
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut message = error.to_string();
    let mut cause = error.source();
    while let Some(source) = cause {
        message.push_str(&format!(": {source}"));
        cause = source.source();
    }
    message
}
