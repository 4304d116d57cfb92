//! Script health check. It runs like `minijob exec`, and its exit code is the result.

use std::os::fd::OwnedFd;
use std::sync::Mutex;

use futures::FutureExt;
use futures::future::FusedFuture;
use tokio::time::timeout;

use super::{CHECK_OUTPUT_BYTES, Target};
use crate::drivers::{Driver, Known, KnownState};
use crate::runner::exec::EXEC_QUIET;
use crate::runner::exec::context::{ExecContext, ExecContextError, hold};
use crate::runner::exec::spawn::{Ended, Spec, Wires, spawn};
use crate::runner::exec::wire::Wire;

/// Runs a program beside an attempt. Dropping it ends the program.
///
/// # Errors
/// How it ended instead of with 0 and the last line that it said, or why it did not begin.
pub(super) async fn run(driver: &dyn Driver, target: &Target, argv: Vec<String>) -> Result<(), String> {
    let held = target.held.get_or_try_init(|| hold_it(driver, target)).await?;
    let again = held.try_clone().map_err(|error| format!("cannot hold the task: {error}"))?;
    let place = ExecContext::of(target.pid, again).map_err(|error| error.to_string())?;
    let spec = Spec { argv, stdin: false, terminal: None };
    let mut running = spawn(spec, place).await.map_err(|error| error.to_string())?;
    let last = Mutex::new(Vec::new());
    let end = {
        let Wires { stdout, stderr, ended, .. } = running.wires();
        let listen = async {
            match stderr {
                Some(stderr) => {
                    futures::join!(gather(stdout, &last), gather(stderr, &last));
                }
                None => gather(stdout, &last).await,
            }
        };
        let mut listen = std::pin::pin!(listen.fuse());
        let end = tokio::select! {
            end = &mut *ended => end,
            () = &mut listen => (&mut *ended).await,
        };
        // What it said last may still be in the pipe, and what it left behind may say more for ever.
        let rest = async {
            if !listen.is_terminated() {
                listen.await;
            }
        };
        let _ = timeout(EXEC_QUIET, rest).await;
        end
    };
    running.release();
    let how = match end.unwrap_or(Ended::Unknown) {
        Ended::Code(0) => return Ok(()),
        Ended::Code(code) => format!("exit code {code}"),
        Ended::Signal(signal) => format!("killed by signal {signal}"),
        Ended::Unknown => "nobody knows how it ended".to_owned(),
    };
    let said = last.into_inner().unwrap_or_default();
    let said = String::from_utf8_lossy(&said);
    let line = said.lines().rev().map(str::trim).find(|line| !line.is_empty());
    Err(line.map_or_else(|| how.clone(), |line| format!("{how}: {line}")))
}

/// Holds the main process of an attempt: once, and then its number can mean no other one.
async fn hold_it(driver: &dyn Driver, target: &Target) -> Result<OwnedFd, String> {
    let ended = || ExecContextError::Ended { pid: target.pid }.to_string();
    let held = hold(target.pid).map_err(|error| error.to_string())?;
    // In this order: what is held first, and is known to run afterwards, is what was meant.
    let listed = driver.list().await.map_err(|gone| gone.to_string())?;
    let runs = |known: &Known| {
        known.id == target.id && known.pid == target.pid && matches!(known.state, KnownState::Running { .. })
    };
    if listed.iter().any(runs) { Ok(held) } else { Err(ended()) }
}

/// Keeps the last bytes of what comes from a program.
async fn gather(wire: &Wire, last: &Mutex<Vec<u8>>) {
    let mut buffer = vec![0; CHECK_OUTPUT_BYTES];
    while let Ok(count @ 1..) = wire.read(&mut buffer).await {
        let Ok(mut last) = last.lock() else { return };
        last.extend_from_slice(&buffer[..count]);
        let surplus = last.len().saturating_sub(CHECK_OUTPUT_BYTES);
        last.drain(..surplus);
    }
}
