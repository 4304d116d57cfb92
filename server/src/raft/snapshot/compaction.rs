//! Decides when to take a snapshot and how far to purge the log.
//!
//! openraft's own policy counts entries, but disk use depends on bytes. It is disabled, and this task triggers snapshots.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, MissedTickBehavior};

use crate::raft::fsm::Fsm;
use crate::raft::snapshot::Snapshots;
use crate::raft::storage::writer::Writer;
use crate::raft::types::Raft;

/// The log holds up to twice as much. This also limits memory, because sled keeps a page in each of its 256 cache shards whatever
/// the page's size, and so can hold a whole log of large entries.
const SNAPSHOT_LOG_BYTES_MIN: u64 = 8 << 20;

const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_secs(30);

/// The most entries that one purge removes, which is 4 MiB at most. Raft sends no heartbeats while it waits for a purge, and sled reads every
/// entry that it removes, so purging 64 MiB at once can cost the leader its leadership.
const PURGE_STEP: u64 = 16;

#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Minimum log growth in bytes between snapshots. The size of the last snapshot applies instead if it is
    /// larger. 8 MiB by default.
    pub log_bytes_min: u64,
    /// Minimum time between snapshots. 30 s by default.
    pub interval_min: Duration,
    /// Interval between checks. 1 s by default.
    pub check_every: Duration,
}

impl Default for Policy {
    fn default() -> Self {
        Policy {
            log_bytes_min: SNAPSHOT_LOG_BYTES_MIN,
            interval_min: SNAPSHOT_INTERVAL_MIN,
            check_every: Duration::from_secs(1),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct LogStats {
    /// Bytes appended since the last snapshot was requested.
    grown: u64,
    /// Size of the last snapshot, or 0 if there is none.
    snapshot_bytes: u64,
    /// Time since the last snapshot was requested, or `None` if there was none since startup.
    since_last: Option<Duration>,
}

impl Policy {
    fn is_due(&self, stats: LogStats) -> bool {
        self.has_grown_enough(stats) && stats.since_last.is_none_or(|since| since >= self.interval_min)
    }

    /// Returns whether the log has grown enough for a snapshot, regardless of the minimum interval.
    fn has_grown_enough(&self, stats: LogStats) -> bool {
        stats.grown >= self.log_bytes_min.max(stats.snapshot_bytes)
    }
}

/// Returns the index to purge through next, once the purge that was requested last has finished.
fn next_purge(purged: Option<u64>, requested: Option<u64>, purgeable: Option<u64>) -> Option<u64> {
    let next = purgeable?.min(purged.unwrap_or(0) + PURGE_STEP);
    (purged >= requested && Some(next) > purged).then_some(next)
}

/// Takes snapshots and purges the log until Raft stops.
pub(crate) async fn run<M: Fsm>(raft: Raft<M>, writer: Writer, snapshots: Arc<Snapshots>, policy: Policy) {
    let mut ticks = tokio::time::interval(policy.check_every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The timer runs only while the log changes, so that an idle server does not wake up.
    let mut needs_tick = true;
    let mut metrics = raft.data_metrics();
    // The log that exists at startup counts as growth, because its age is unknown.
    let mut appended_at_last = 0;
    let mut last = None;
    let mut requested = None;
    loop {
        tokio::select! {
            _ = ticks.tick(), if needs_tick => needs_tick = false,
            changed = metrics.changed() => {
                if changed.is_err() {
                    return;
                }
                // Check once more on the next tick, for effects of this change that trigger no further
                // notification.
                needs_tick = true;
            }
        }
        let appended = writer.counters().appended_bytes();
        let stats = LogStats {
            grown: appended - appended_at_last,
            snapshot_bytes: snapshots.newest().map_or(0, |stored| stored.size),
            since_last: last.map(|last: Instant| last.elapsed()),
        };
        needs_tick |= policy.has_grown_enough(stats);
        if policy.is_due(stats) {
            last = Some(Instant::now());
            if !snapshots.has_space() {
                tracing::warn!(
                    "not enough disk space for a Raft snapshot; the log will grow until space is freed"
                );
                continue;
            }
            appended_at_last = appended;
            if raft.trigger().snapshot().await.is_err() {
                return;
            }
        }
        // openraft purges only entries that its latest known snapshot covers.
        let snapshot_index = metrics.borrow_watched().snapshot.map(|id| id.index);
        let purgeable = snapshots.purgeable_through().filter(|index| Some(*index) <= snapshot_index);
        let purged = metrics.borrow_watched().purged.map(|id| id.index);
        if let Some(index) = next_purge(purged, requested, purgeable) {
            requested = Some(index);
            if raft.trigger().purge_log(index).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(grown: u64, snapshot_bytes: u64, since_last: Option<u64>) -> bool {
        Policy::default().is_due(LogStats {
            grown,
            snapshot_bytes,
            since_last: since_last.map(Duration::from_secs),
        })
    }

    #[test]
    fn the_log_is_purged_in_small_steps_one_at_a_time() {
        assert_eq!(next_purge(None, None, None), None);
        assert_eq!(next_purge(None, None, Some(40)), Some(16));
        assert_eq!(next_purge(None, Some(16), Some(40)), None, "the first step is still running");
        assert_eq!(next_purge(Some(16), Some(16), Some(40)), Some(32));
        assert_eq!(next_purge(Some(32), Some(32), Some(40)), Some(40));
        assert_eq!(next_purge(Some(40), Some(40), Some(40)), None);
        assert_eq!(next_purge(Some(90), Some(40), Some(40)), None, "a snapshot was installed meanwhile");
    }

    #[test]
    fn the_log_grows_by_8_mib_or_by_the_size_of_the_last_snapshot() {
        assert!(!due((8 << 20) - 1, 0, None));
        assert!(due(8 << 20, 0, None));
        assert!(!due(64 << 20, 100 << 20, None));
        assert!(due(100 << 20, 100 << 20, None));
    }

    #[test]
    fn two_snapshots_are_30_seconds_apart() {
        assert!(!due(1 << 40, 0, Some(29)));
        assert!(due(1 << 40, 0, Some(30)));
    }
}
