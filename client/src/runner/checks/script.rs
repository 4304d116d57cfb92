//! Script health check. It runs like `minijob exec`, and its exit code is the result.

use std::os::fd::OwnedFd;
use std::sync::Mutex;

use futures::FutureExt;
use futures::future::FusedFuture;
use tokio::time::timeout;

use super::{CHECK_OUTPUT_BYTES, Target};
use crate::drivers::{AttemptInfo, AttemptState, Driver};
use crate::runner::exec::EXEC_IDLE_TIMEOUT;
use crate::runner::exec::context::{ExecContext, ExecContextError, open_pidfd};
use crate::runner::exec::pipe::Pipe;
use crate::runner::exec::spawn::{CommandExit, CommandSpec, Streams, spawn};

/// What happens to the background processes of a command that has exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Background {
    /// A health check runs again and again, so its processes would accumulate.
    Kill,
    /// A reload command may start new workers.
    Keep,
}

/// Runs a command in an attempt's context. Dropping the future terminates the command.
///
/// # Errors
/// If the command cannot start or exits with a failure. The message includes its last line of output.
pub(super) async fn run(
    driver: &dyn Driver,
    target: &Target,
    argv: Vec<String>,
    background: Background,
) -> Result<(), String> {
    let pidfd = target.pidfd.get_or_try_init(|| open_task_pidfd(driver, target)).await?;
    let pidfd_copy =
        pidfd.try_clone().map_err(|error| format!("cannot duplicate the task's pidfd: {error}"))?;
    let mut context = ExecContext::capture(target.pid, pidfd_copy).map_err(|error| error.to_string())?;
    if let Some(environment) = target.environment.as_ref().filter(|_| context.has_lost_environment()) {
        context.env = environment.rebuild(&target.id).await.unwrap_or(context.env);
    }
    let spec = CommandSpec { argv, stdin: false, terminal: None };
    let mut running = spawn(spec, context).await.map_err(|error| error.to_string())?;
    let last = Mutex::new(Vec::new());
    let end = {
        let Streams { stdout, stderr, exit, .. } = running.streams();
        let listen = async {
            match stderr {
                Some(stderr) => {
                    futures::join!(read_tail(stdout, &last), read_tail(stderr, &last));
                }
                None => read_tail(stdout, &last).await,
            }
        };
        let mut listen = std::pin::pin!(listen.fuse());
        let end = tokio::select! {
            end = &mut *exit => end,
            () = &mut listen => (&mut *exit).await,
        };
        // The last output may still be in the pipe, but background processes could keep writing forever.
        let rest = async {
            if !listen.is_terminated() {
                listen.await;
            }
        };
        let _ = timeout(EXEC_IDLE_TIMEOUT, rest).await;
        end
    };
    if background == Background::Kill {
        running.kill_group();
    }
    running.release();
    let summary = match end.unwrap_or(CommandExit::Unknown) {
        CommandExit::Code(0) => return Ok(()),
        CommandExit::Code(code) => format!("exit code {code}"),
        CommandExit::Signal(signal) => format!("killed by signal {signal}"),
        CommandExit::Unknown => "unknown exit status".to_owned(),
    };
    let output = last.into_inner().unwrap_or_default();
    let output = String::from_utf8_lossy(&output);
    let line = output.lines().rev().map(str::trim).find(|line| !line.is_empty());
    Err(line.map_or_else(|| summary.clone(), |line| format!("{summary}: {line}")))
}

/// Opens a pidfd for an attempt's main process, which protects against PID reuse.
async fn open_task_pidfd(driver: &dyn Driver, target: &Target) -> Result<OwnedFd, String> {
    let exited = || ExecContextError::Exited { pid: target.pid }.to_string();
    let pidfd = open_pidfd(target.pid).map_err(|error| error.to_string())?;
    // Open the pidfd first. If the attempt is still running afterward, the pidfd refers to the right process.
    let listed = driver.list().await.map_err(|error| error.to_string())?;
    let is_running = |info: &AttemptInfo| {
        info.id == target.id && info.pid == target.pid && matches!(info.state, AttemptState::Running { .. })
    };
    if listed.iter().any(is_running) { Ok(pidfd) } else { Err(exited()) }
}

/// Reads a command's output, keeping only the last `CHECK_OUTPUT_BYTES`.
async fn read_tail(pipe: &Pipe, last: &Mutex<Vec<u8>>) {
    let mut buffer = vec![0; CHECK_OUTPUT_BYTES];
    while let Ok(count @ 1..) = pipe.read(&mut buffer).await {
        let Ok(mut last) = last.lock() else { return };
        last.extend_from_slice(&buffer[..count]);
        let surplus = last.len().saturating_sub(CHECK_OUTPUT_BYTES);
        last.drain(..surplus);
    }
}
