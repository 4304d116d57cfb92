//! Reaps orphans when the supervisor is pid 1.
//!
//! Orphans of tasks go to the executor's reaper. Pid 1 inherits the rest, such as those of `docker exec`, and
//! the reaper itself.

use nix::errno::Errno;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::RwLock;

/// Spawns a task that reaps orphans if this process is pid 1, and does nothing otherwise.
///
/// Must be called within a Tokio runtime. The task would also take the exit statuses of the process's own
/// children, so code that needs such a status must hold a read lock on `own_children` while its child runs.
///
/// # Errors
/// Fails if the SIGCHLD handler cannot be installed.
pub fn reap_if_pid1(own_children: &'static RwLock<()>) -> std::io::Result<()> {
    if std::process::id() != 1 {
        return Ok(());
    }
    let mut children = signal(SignalKind::child())?;
    tokio::spawn(async move {
        loop {
            // Reap before waiting, because children may have exited before the handler was installed.
            let exclusive = own_children.write().await;
            reap();
            drop(exclusive);
            if children.recv().await.is_none() {
                return;
            }
        }
    });
    Ok(())
}

/// Reaps all exited children. One SIGCHLD can stand for several exits.
fn reap() {
    loop {
        match waitpid(Pid::from_raw(-1), Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD) => return,
            Ok(status) => tracing::debug!(?status, "reaped an orphan"),
            Err(Errno::EINTR) => {}
            Err(errno) => return tracing::warn!(%errno, "cannot reap orphans"),
        }
    }
}
