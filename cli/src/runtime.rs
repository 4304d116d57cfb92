//! Creates the Tokio runtime: single-threaded for client commands and multi-threaded for daemons.

use futures::future::LocalBoxFuture;
use proto::error::Error;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::exit::Failure;

/// Runs a client command on the calling thread.
///
/// # Errors
/// The command's own error, or `Kind::Internal` if the runtime cannot be created.
pub fn single_threaded<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    run(tokio::runtime::Builder::new_current_thread(), future)
}

/// Runs a daemon with one worker thread per core, and raises its soft limit for open files to the hard limit. The
/// executor must already be running, so that tasks keep the original limit.
pub fn multi_threaded<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    // Each agent, client and health check needs a descriptor, and the usual soft limit is only 1,024.
    let hard = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: hard, maximum: hard }).ok();
    exit_on_panic();
    run(tokio::runtime::Builder::new_multi_thread(), future)
}

/// Makes the process exit at a panic outside [`proto::panic::contain`], so that its service manager restarts it.
/// Tokio would keep running the other tasks, and a daemon that has lost one can look healthy and do nothing.
#[allow(clippy::disallowed_methods, reason = "daemons are designed to recover from being killed")]
pub fn exit_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        if !proto::panic::is_contained() {
            std::process::exit(101);
        }
    }));
}

fn run<T>(
    builder: tokio::runtime::Builder,
    future: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut result = None;
    block_on(builder, Box::pin(async { result = Some(future.await) }))?;
    result.expect("the future has completed")
}

/// Not generic, so that all commands share one copy of Tokio's scheduler loop.
fn block_on(mut builder: tokio::runtime::Builder, future: LocalBoxFuture<'_, ()>) -> Result<(), Error> {
    let start_error = |cause| Error::internal(format!("cannot start: {cause}"));
    builder.enable_all().build().map_err(start_error)?.block_on(future);
    Ok(())
}

#[cfg(test)]
mod tests {
    /// Runs itself again as a daemon, because the exit would end the test process.
    #[test]
    fn daemon_exits_at_a_panic_that_is_not_contained() {
        if std::env::var_os("AS_DAEMON").is_some() {
            let _ = super::multi_threaded(async {
                tokio::spawn(proto::panic::contain_future(async { panic!("in a request") })).await.ok();
                tokio::spawn(async { panic!("in a loop") }).await.ok();
                eprintln!("still running");
                Ok(())
            });
            return;
        }
        let mut daemon = std::process::Command::new("/proc/self/exe");
        let output =
            daemon.args(["--nocapture", "daemon_exits_at_a_panic"]).env("AS_DAEMON", "1").output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains("in a loop") && !stderr.contains("still running"), "{stderr}");
        assert_eq!(output.status.code(), Some(101));
    }
}
