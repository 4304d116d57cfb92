//! Writes the scheduled backups. Every server does, because the leader's disk may be lost with the leader.

use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use proto::ids::ClusterEpoch;
use proto::time::{Timestamp, millis};
use server_core::state::State;
use server_core::state::backup::schedule::{Schedule, file_name};
use server_core::state::backup::{self, Meta};

use super::{NewFile, is_unfinished};
use crate::cluster::Cluster;
use crate::raft::Leadership;

/// Delay after a failed backup. The usual causes, such as a full disk, need an operator.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum interval between directory scans. The clock may jump, or a file may be deleted.
const SCAN_INTERVAL: Duration = Duration::from_secs(60);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Age at which an unfinished backup file is deleted.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);

/// The configuration and counters of a server's scheduled backups. Clones share the counters.
#[derive(Clone, Debug)]
pub struct ScheduledBackups {
    /// The destination directory. It is created if it is missing.
    pub to: PathBuf,
    pub schedule: Schedule,
    pub counts: Arc<BackupCounters>,
}

/// Results of scheduled backups since this server started.
#[derive(Debug, Default)]
pub struct BackupCounters {
    pub taken: AtomicU64,
    pub failed: AtomicU64,
    /// Time of the last successful backup in Unix milliseconds, or 0 if there was none.
    pub last_ms: AtomicU64,
}

/// Writes backups on schedule until canceled.
pub(crate) async fn run(cluster: Cluster, scheduled: ScheduledBackups) {
    loop {
        // A server that is cut off would replace its backups with copies of one outdated state.
        let has_leader =
            |now: &Leadership| (now.is_leader || now.leader.is_some()) && now.silent_since.is_none();
        if !has_leader(&cluster.leadership().borrow()) || cluster.snapshot().leader_epoch.is_none() {
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
            continue;
        }

        let (state, now, config) = (cluster.snapshot(), cluster.now(), scheduled.clone());
        let result = tokio::task::spawn_blocking(move || run_once(&config, &state, now)).await;
        let pause = match result {
            Ok(Ok(wait)) => {
                cluster.set_snapshot_failure(None);
                wait.clamp(Duration::from_secs(1), SCAN_INTERVAL)
            }
            Ok(Err(error)) => {
                scheduled.counts.failed.fetch_add(1, Ordering::Relaxed);
                let to = scheduled.to.display();
                tracing::warn!(%error, %to, "cannot write the scheduled snapshot; retrying");

                // The last backup is dated in the future if the clock was set back since.
                let age_ms = now.0.abs_diff(scheduled.counts.last_ms.load(Ordering::Relaxed));
                let is_overdue = age_ms > millis(scheduled.schedule.every * 2);
                cluster.set_snapshot_failure(
                    is_overdue.then(|| format!("cannot write snapshots to {to}: {error}")),
                );
                scheduled.schedule.every.min(RETRY_INTERVAL)
            }
            // The runtime is shutting down.
            Err(_) => return,
        };
        tokio::time::sleep(pause).await;
    }
}

/// Writes a backup if one is due and removes old backups. Returns the time until the next one.
fn run_once(scheduled: &ScheduledBackups, state: &State, now: Timestamp) -> io::Result<Duration> {
    let (dir, cluster_epoch) = (&scheduled.to, state.epochs.current.unwrap_or(ClusterEpoch(0)));
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut files = names(dir)?;
    let mut step = scheduled.schedule.decide(&files, cluster_epoch, now);
    if step.wait.is_zero() {
        let meta = Meta::new(state, now);
        let name = file_name(&meta);
        let size = write(&dir.join(&name), state, &meta)?;
        scheduled.counts.taken.fetch_add(1, Ordering::Relaxed);
        scheduled.counts.last_ms.store(now.0, Ordering::Relaxed);
        tracing::info!(file = %dir.join(&name).display(), bytes = size, "snapshot written");
        files.push(name);
        step = scheduled.schedule.decide(&files, cluster_epoch, now);
    }
    for old in &step.remove {
        // Another server may share the directory, and have removed the file.
        proto::fs::remove_tree(&dir.join(old))?;
    }
    files.iter().filter(|name| is_unfinished(name)).for_each(|name| remove_abandoned(&dir.join(name)));
    Ok(step.wait)
}

fn names(dir: &Path) -> io::Result<Vec<String>> {
    let names = std::fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.file_name().into_string()));
    // Names that are not UTF-8 cannot be backups, so skip them.
    Ok(names.collect::<io::Result<Vec<_>>>()?.into_iter().flatten().collect())
}

fn write(path: &Path, state: &State, meta: &Meta) -> io::Result<u64> {
    let mut file = NewFile::create(path, true)?;
    backup::write(state, meta, &mut file)?;
    file.commit()
}

/// Removes an unfinished file only if it is old, because another server may be writing to the same directory.
fn remove_abandoned(path: &Path) {
    let written = path.symlink_metadata().and_then(|found| found.modified());
    let written = written.ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    if written.is_some_and(|written| proto::time::now().since(Timestamp(millis(written))) > ABANDONED_AFTER) {
        // On failure, the next scan tries again.
        std::fs::remove_file(path).ok();
    }
}

#[cfg(test)]
mod tests {
    use server_core::testing::World;

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    #[test]
    fn writes_due_backup_and_removes_oldest() {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().join("kept/here");
        let schedule = Schedule { every: HOUR, keep: 2 };
        let scheduled = ScheduledBackups { to: to.clone(), schedule, counts: Arc::default() };
        let world = World::new(1);
        let mut now = Timestamp(1_700_000_000_000);
        assert_eq!(run_once(&scheduled, &world.state, now).unwrap(), HOUR);
        std::fs::write(to.join("mine.snapshot"), "mine").unwrap();
        assert_eq!(run_once(&scheduled, &world.state, now).unwrap(), HOUR, "a second run writes nothing");
        assert_eq!(names(&to).unwrap().len(), 2);
        for _ in 0..3 {
            now = now.plus(HOUR);
            run_once(&scheduled, &world.state, now).unwrap();
        }
        let mut left = names(&to).unwrap();
        left.sort();
        assert_eq!(left.len(), 3, "{left:?}");
        let newest =
            server_core::state::backup::read(&std::fs::read(to.join(&left[2])).unwrap()[..]).unwrap();
        assert_eq!((newest.meta.taken_at, newest.state.revision), (now, world.state.revision));
        assert_eq!(left[0], "mine.snapshot");
        assert_eq!(scheduled.counts.taken.load(Ordering::Relaxed), 4);
        assert_eq!(scheduled.counts.last_ms.load(Ordering::Relaxed), now.0);
    }

    #[test]
    fn unwritable_directory_fails_and_leaves_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().join("file");
        std::fs::write(&to, "no directory").unwrap();
        let schedule = Schedule { every: HOUR, keep: 2 };
        let scheduled = ScheduledBackups { to, schedule, counts: Arc::default() };
        assert!(run_once(&scheduled, &World::new(0).state, Timestamp(1)).is_err());
        assert_eq!(names(dir.path()).unwrap(), ["file"]);
    }
}
