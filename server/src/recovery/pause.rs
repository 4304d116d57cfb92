//! Pauses a running server, so that the recovery command can use its data directory.
//!
//! The command holds a lock on a file. A server without a quorum closes its log while that lock is held, and
//! starts again afterward. The kernel releases the lock however the command ends, so no request is left behind.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use proto::error::Error;
use rustix::fs::{FlockOperation, flock};
use server_core::membership::recovery::has_quorum_error;
use tokio::time::{Instant, sleep};

use super::failed;
use crate::identity::{self, Identity};
use crate::membership::Membership;

/// Name of the lock file in the data directory. A server that refuses to pause writes into it.
const FILE: &str = "recovery.lock";
/// Interval at which a running server checks the lock.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time for a server to notice the lock, to probe its peers and to stop.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the lock file if a recovery command holds it.
fn held_lock(data_dir: &Path) -> Option<File> {
    let file = OpenOptions::new().write(true).open(data_dir.join(FILE)).ok()?;
    flock(&file, FlockOperation::NonBlockingLockShared).is_err().then_some(file)
}

/// Waits until a recovery command runs while this server has no quorum. Cancel-safe.
pub(crate) async fn requested(data_dir: &Path, membership: &Membership) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let dir = data_dir.to_owned();
        let Ok(Some(mut file)) = tokio::task::spawn_blocking(move || held_lock(&dir)).await else { continue };
        if !membership.reaches_quorum().await {
            return;
        }
        // Without this answer, the command times out and changes nothing.
        file.write_all(b"quorum\n").ok();
    }
}

/// Waits until no recovery command is running.
pub async fn finished(data_dir: &Path) {
    while held_lock(data_dir).is_some() {
        sleep(RETRY_DELAY).await;
    }
}

/// Exclusive access to a data directory. A paused server starts again when this is dropped.
pub(super) struct Pause {
    // The fields are dropped in this order, so that the data directory is free when the server starts.
    pub(super) identity: Identity,
    pub(super) was_running: bool,
    _lock: File,
}

impl Pause {
    /// Locks the data directory, and waits for a running server to release it.
    pub(super) async fn begin(data_dir: &Path) -> Result<Self, Error> {
        let (path, deadline) = (data_dir.join(FILE), Instant::now() + PAUSE_TIMEOUT);
        let lock = File::create(&path).map_err(|error| failed(data_dir, &error))?;
        while flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            if Instant::now() >= deadline {
                return Err(Error::conflict("another `minijob operator raft recover` is running"));
            }
            sleep(RETRY_DELAY).await;
        }
        let mut was_running = false;
        loop {
            match Identity::open(data_dir) {
                Ok(identity) => return Ok(Self { identity, was_running, _lock: lock }),
                Err(identity::Error::InUse { .. }) => was_running = true,
                Err(error) => return Err(failed(data_dir, &error)),
            }
            if lock.metadata().is_ok_and(|metadata| metadata.len() > 0) {
                return Err(has_quorum_error());
            }
            if Instant::now() >= deadline {
                let message = format!("the server that uses {} does not respond", data_dir.display());
                return Err(Error::unavailable(message).hint("stop that server and run this command again"));
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
