//! Creates the Tokio runtime: single-threaded for client commands and multi-threaded for daemons.

use proto::error::{Error, Kind};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::exit::Failure;

/// Runs a client command on the calling thread.
///
/// # Errors
/// The command's own error, or [`Kind::Internal`] if the runtime cannot be created.
pub fn single_threaded<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    run(tokio::runtime::Builder::new_current_thread(), future)
}

/// Runs a daemon with one worker thread per core, and raises its soft limit for open files to the hard limit. The
/// executor must already be running, so that tasks keep the original limit.
///
/// # Errors
/// See [`single_threaded`].
pub fn multi_threaded<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    // Each agent, client and health check needs a descriptor, and the usual soft limit is only 1,024.
    let hard = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: hard, maximum: hard }).ok();
    run(tokio::runtime::Builder::new_multi_thread(), future)
}

fn run<T>(
    mut builder: tokio::runtime::Builder,
    future: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let start_error = |cause| Error::new(Kind::Internal, format!("cannot start: {cause}"));
    builder.enable_all().build().map_err(start_error)?.block_on(future)
}
