//! Starts the executor, the parent process of all tasks. It must be forked before any thread exists.

use std::path::Path;
use std::time::Duration;

use executor::{CgroupMode, Connector, Removal};
use proto::error::{Error, Kind};

/// Delay between the death of `minijob dev` and the executor stopping its tasks.
const DEV_GRACE: Duration = Duration::from_secs(5);

/// Starts the executor for this data directory unless it is already running. Must be called while the process
/// is single-threaded.
///
/// With `cleanup` (used by `minijob dev`), the executor stops all tasks and removes the listed paths shortly
/// after the agent exits for any reason.
///
/// # Errors
/// [`Kind::Internal`] if the process has several threads or cannot fork; [`Kind::Refused`] for other
/// failures, such as an unusable data directory.
pub fn ensure(data_dir: &Path, cleanup: Option<Vec<Removal>>) -> Result<Connector, Error> {
    let config = executor::Config {
        data_dir: data_dir.to_owned(),
        exit_with_agent: cleanup.is_some().then_some(DEV_GRACE),
        cgroups: CgroupMode::Auto,
        remove_on_exit: cleanup.unwrap_or_default(),
    };
    executor::ensure(&config).map_err(|error| {
        let kind = match error {
            executor::EnsureError::Threads { .. } | executor::EnsureError::Fork(_) => Kind::Internal,
            _ => Kind::Refused,
        };
        Error::new(kind, super::error_chain(&error))
            .hint("fix the data directory, or choose another one with --data-dir")
    })
}
