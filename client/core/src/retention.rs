//! Retention policy for the logs and directories of terminal allocations.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::ids::{AllocId, JobKey};
use proto::model::Group;
use proto::time::{BootTime, Timestamp};

/// Free space, in percent, below which the oldest terminal allocations lose their logs. Matches the usual
/// reserve of a file system.
pub const DISK_FREE_PERCENT: u64 = 5;

/// Free bytes that are always enough, even if they are less than `DISK_FREE_PERCENT` of a large disk.
pub const DISK_FREE_ENOUGH: u64 = 1 << 30;

/// Maximum number of released allocations kept on disk, so that a crash-looping job cannot fill it.
pub const KEEP_RELEASED_MAX: usize = 500;

/// Maximum number of runs of one job kept on disk. The servers keep the records of as many.
const KEEP_RUNS_PER_JOB: usize = 100;

/// Maximum number of allocations of runs kept on disk. They do not count toward [`KEEP_RELEASED_MAX`].
const KEEP_RUNS_MAX: usize = 5_000;

/// A disk with fewer free inodes than this is low on space.
pub const DISK_FREE_INODES: u64 = 64;

/// How long working directories are kept for inspection, unless that is more than a tenth of the log retention.
const KEEP_WORK_DIRS: Duration = Duration::from_hours(1);

/// The most that the working directories of all terminal allocations may use, however large the disk is.
pub const WORK_DIRS_MAX: Usage = Usage { bytes: 100 << 20, inodes: 10_000 };

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub bytes: u64,
    pub inodes: u64,
}

impl Usage {
    fn combine(self, other: Self, operation: impl Fn(u64, u64) -> u64) -> Self {
        Self { bytes: operation(self.bytes, other.bytes), inodes: operation(self.inodes, other.inodes) }
    }

    const fn fits(self, limit: Self) -> bool {
        self.bytes <= limit.bytes && self.inodes <= limit.inodes
    }
}

/// The files that a terminal allocation has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leftovers {
    /// `None` after the working directories were removed.
    pub work_dirs: Option<Usage>,
    pub logs: Usage,
}

/// A terminal allocation that still has files on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TerminalAlloc {
    pub id: AllocId,
    pub job: JobKey,
    /// The run's ID, if the allocation is a run.
    pub run: Option<u64>,
    /// `None` until they are measured.
    pub leftovers: Option<Leftovers>,
    /// When the allocation ended, or the best available estimate.
    pub ended_at: Timestamp,
    /// When the servers acknowledged the terminal status. Until then the record must be kept, although the
    /// logs may be deleted.
    pub released_at: Option<Timestamp>,
    /// How long to keep the logs after `released_at`.
    pub retain: Duration,
}

/// Measures on the monotonic clock how long ago each allocation was released, so that a step of the wall clock
/// neither deletes logs early nor keeps them.
#[derive(Debug, Default)]
pub struct ReleaseAges(BTreeMap<AllocId, (Duration, BootTime)>);

impl ReleaseAges {
    /// Moves each `released_at` by the steps of the wall clock since the first call that included it.
    pub fn correct(&mut self, allocs: &mut [TerminalAlloc], wall: Timestamp, boot: BootTime) {
        let known = std::mem::take(&mut self.0);
        for alloc in allocs {
            let Some(released_at) = &mut alloc.released_at else { continue };
            let (age, at) = known.get(&alloc.id).copied().unwrap_or((wall.since(*released_at), boot));
            self.0.insert(alloc.id, (age, at));
            *released_at = Timestamp(wall.0.saturating_sub(proto::time::millis(age + boot.since(at))));
        }
    }
}

/// Usage of the disk that holds the logs, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes available to the agent's user.
    pub free: u64,
    pub total: u64,
}

impl DiskSpace {
    /// Returns whether free space is below both [`DISK_FREE_PERCENT`] of the disk and [`DISK_FREE_ENOUGH`].
    /// Terminal allocations then lose their logs early.
    #[must_use]
    pub const fn is_low(self) -> bool {
        let part = self.total / 100 * DISK_FREE_PERCENT;
        self.free < if part < DISK_FREE_ENOUGH { part } else { DISK_FREE_ENOUGH }
    }
}

/// Returns the log retention of an allocation, which is the longest retention of any of its tasks.
#[must_use]
pub fn retain(group: &Group) -> Duration {
    group.tasks.values().map(|task| task.logs.retain).max().unwrap_or_default()
}

/// Returns the released allocations whose retention has expired, plus the oldest ones in excess of the limits on
/// their number. Unreleased allocations never expire.
///
/// The job with the most runs or allocations loses them first, so a frequent or crashing job cannot displace the
/// logs of another.
#[must_use]
pub fn expired(allocs: &[TerminalAlloc], now: Timestamp) -> Vec<AllocId> {
    let mut released: Vec<_> = allocs.iter().filter_map(|item| Some((item.released_at?, item))).collect();
    released.sort_unstable_by_key(|(at, item)| Reverse((*at, item.id)));
    let (mut expired, mut others, mut runs) = (Vec::new(), Vec::new(), Vec::new());
    let mut newer_runs: BTreeMap<&JobKey, BTreeSet<u64>> = BTreeMap::new();
    let mut newer_others: BTreeMap<&JobKey, usize> = BTreeMap::new();
    for (at, item) in released {
        let rank = item.run.map(|run| {
            let seen = newer_runs.entry(&item.job).or_default();
            seen.insert(run);
            seen.len()
        });
        match rank {
            _ if now.since(at) >= item.retain => expired.push(item.id),
            Some(rank) if rank > KEEP_RUNS_PER_JOB => expired.push(item.id),
            Some(rank) => runs.push((rank, item.id)),
            None => {
                let rank = newer_others.entry(&item.job).or_default();
                *rank += 1;
                others.push((*rank, item.id));
            }
        }
    }
    runs.sort_by_key(|(rank, _)| *rank);
    expired.extend(runs.into_iter().skip(KEEP_RUNS_MAX).map(|(_, id)| id));
    others.sort_by_key(|(rank, _)| *rank);
    expired.extend(others.into_iter().skip(KEEP_RELEASED_MAX).map(|(_, id)| id));
    expired.reverse();
    expired
}

/// Returns the allocations whose working directories must go. The newest ones stay for a while, if together they
/// need at most 1% of the `free` space and [`WORK_DIRS_MAX`].
#[must_use]
pub fn surplus_work_dirs(allocs: &[TerminalAlloc], free: Usage, now: Timestamp) -> Vec<AllocId> {
    let (mut left, mut surplus) = (free.combine(WORK_DIRS_MAX, |free, max| max.min(free / 100)), Vec::new());
    for alloc in oldest(allocs, allocs.len()).into_iter().rev() {
        let Some(used) = alloc.leftovers.and_then(|it| it.work_dirs) else { continue };
        let keep = KEEP_WORK_DIRS.min(alloc.retain / 10);
        if used.fits(left) && alloc.released_at.is_none_or(|at| now.since(at) < keep) {
            left = left.combine(used, u64::saturating_sub);
        } else {
            surplus.push(alloc.id);
        }
    }
    surplus
}

/// Returns the allocations whose logs must go, so that logs take at most 10% of the space that would be `free`
/// without them. The job with the largest logs loses its oldest ones first. The newest allocation of each job is
/// exempt.
#[must_use]
pub fn surplus_logs(allocs: &[TerminalAlloc], free: Usage) -> Vec<TerminalAlloc> {
    let logs = |alloc: &TerminalAlloc| alloc.leftovers.map(|it| it.logs).unwrap_or_default();
    // Each allocation has the size of its logs and of the newer logs of its job, so the order is by job size, then age.
    let (mut by_job, mut ranked, mut total) = (BTreeMap::new(), Vec::new(), Usage::default());
    for alloc in oldest(allocs, allocs.len()).into_iter().rev() {
        match by_job.get_mut(&alloc.job) {
            None => drop(by_job.insert(alloc.job.clone(), Usage::default())),
            Some(of_job) => {
                *of_job = logs(&alloc).combine(*of_job, u64::saturating_add);
                total = total.combine(logs(&alloc), u64::saturating_add);
                ranked.push((*of_job, alloc));
            }
        }
    }
    let limit = free.combine(total, |free, used| free.saturating_add(used) / 10);
    let lacks_bytes = total.bytes > limit.bytes;
    ranked.sort_by_key(|(of_job, _)| if lacks_bytes { of_job.bytes } else { of_job.inodes });
    let mut surplus = Vec::new();
    while let Some((_, alloc)) = ranked.pop().filter(|_| !total.fits(limit)) {
        total = total.combine(logs(&alloc), u64::saturating_sub);
        surplus.push(alloc);
    }
    surplus
}

/// How long the ephemeral volumes of a service outlast their allocation. A user may notice only after an update that
/// they held data.
const KEEP_VOLUMES: Duration = Duration::from_hours(7 * 24);

/// The allocations of one slot whose volumes are kept. With the running one, this is Swarm's `task-history-limit`.
const KEEP_VOLUMES_PER_SLOT: usize = 4;

/// Ephemeral volumes are kept only while this percentage of their disk is free.
const KEEP_VOLUMES_FREE_PERCENT: u64 = 10;

/// An ephemeral volume of a service's allocation that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetiredVolume {
    pub name: String,
    /// Identifies the slot, the task and the path.
    pub mount: String,
    pub retired_for: Duration,
}

/// Returns the index of the next volume to delete. `volumes` are in the order of their creation.
///
/// Call this again with fresh disk usage after each removal.
#[must_use]
pub fn surplus_volume(volumes: &[RetiredVolume], space: DiskSpace) -> Option<usize> {
    let is_low = space.free < space.total / 100 * KEEP_VOLUMES_FREE_PERCENT;
    volumes.iter().position(|volume| {
        let of_mount = volumes.iter().filter(|other| other.mount == volume.mount).count();
        is_low || volume.retired_for >= KEEP_VOLUMES || of_mount > KEEP_VOLUMES_PER_SLOT
    })
}

/// Returns up to `count` allocations in the order in which they ended. These are deleted first when disk
/// space is low.
#[must_use]
pub fn oldest(allocs: &[TerminalAlloc], count: usize) -> Vec<TerminalAlloc> {
    let mut by_age = allocs.to_vec();
    by_age.sort_unstable_by_key(|item| (item.ended_at, item.id));
    by_age.truncate(count);
    by_age
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    fn terminal(id: u64, ended_ms: u64, released: bool) -> TerminalAlloc {
        let ended_at = Timestamp(ended_ms);
        TerminalAlloc {
            id: AllocId(id),
            job: JobKey::new("default", "web"),
            run: None,
            leftovers: None,
            ended_at,
            released_at: released.then_some(ended_at),
            retain: HOUR,
        }
    }

    #[test]
    fn only_released_allocations_expire() {
        let all = [terminal(1, 1_000, true), terminal(2, 2_000, true), terminal(3, 0, false)];
        assert_eq!(expired(&all, Timestamp(3_600_999)), []);
        assert_eq!(expired(&all, Timestamp(3_601_000)), [AllocId(1)]);
        assert_eq!(expired(&all, Timestamp(99_999_999)), [AllocId(1), AllocId(2)]);
    }

    #[test]
    fn oldest_allocations_above_the_limit_expire_early() {
        let all: Vec<TerminalAlloc> =
            (0..KEEP_RELEASED_MAX as u64 + 2).map(|id| terminal(id, 5_000 - id, true)).collect();
        let newest = KEEP_RELEASED_MAX as u64 + 1;
        assert_eq!(expired(&all, Timestamp(6_000)), [AllocId(newest), AllocId(newest - 1)]);
    }

    #[test]
    fn crashing_job_displaces_only_its_own_logs() {
        let mut all: Vec<TerminalAlloc> =
            (1..=KEEP_RELEASED_MAX as u64 + 1).map(|id| terminal(id, id, true)).collect();
        all[0].job = JobKey::new("other", "rare");
        assert_eq!(expired(&all, Timestamp(6_000)), [AllocId(2)]);
    }

    #[test]
    fn frequent_runs_displace_only_their_own_logs() {
        let run = |job: String, id| TerminalAlloc {
            job: JobKey::new("default", job),
            run: Some(id),
            ..terminal(id, id, true)
        };
        for (jobs, kept) in [(1, KEEP_RUNS_PER_JOB), (60, KEEP_RUNS_MAX - 1)] {
            let mut all = vec![terminal(1, 1, true), run("nightly".into(), 2)];
            all.extend((3..7_003).map(|id| run(format!("frequent-{}", id % jobs), id)));
            let expired = expired(&all, Timestamp(9_000));
            assert_eq!(expired.len(), 7_000 - kept);
            assert!(expired.iter().all(|id| (3..6_903).contains(&id.0)));
        }
    }

    const fn mebibytes(count: u64) -> Usage {
        Usage { bytes: count << 20, inodes: 10 }
    }

    const fn free(count: u64) -> Usage {
        Usage { inodes: u64::MAX, ..mebibytes(count) }
    }

    fn leaving(id: u64, job: &str, used: Usage) -> TerminalAlloc {
        let leftovers = Some(Leftovers { work_dirs: Some(used), logs: used });
        TerminalAlloc { job: JobKey::new("default", job), leftovers, ..terminal(id, id, true) }
    }

    #[test]
    fn working_directories_stay_only_briefly_and_while_they_do_not_matter() {
        let all =
            [1, 40, 40, 40, 500].into_iter().zip(1..).map(|(size, id)| leaving(id, "a", mebibytes(size)));
        let all: Vec<_> = all.chain([terminal(6, 6, true)]).collect();
        let surplus =
            |free, now| Vec::from_iter(surplus_work_dirs(&all, free, Timestamp(now)).iter().map(|id| id.0));
        assert_eq!(surplus(free(1 << 20), 10), [5, 2]);
        assert_eq!(surplus(free(200), 10), [5, 4, 3, 2]);
        assert_eq!(surplus(Usage { inodes: 999, ..free(1 << 20) }, 10), [5, 4, 3, 2, 1]);
        assert_eq!(
            surplus(free(1 << 20), 361_000),
            [5, 4, 3, 2, 1],
            "a tenth of the log retention has passed"
        );
    }

    #[test]
    fn verbose_job_loses_its_own_old_logs_before_the_disk_is_low() {
        let mut all = vec![leaving(1, "rare", mebibytes(1)), leaving(2, "rare", mebibytes(1))];
        all.extend((3..=6).map(|id| leaving(id, "verbose", mebibytes(40))));
        let surplus = |free| Vec::from_iter(surplus_logs(&all, free).iter().map(|alloc| alloc.id.0));
        assert_eq!(surplus(free(2000)), [0u64; 0]);
        assert_eq!(surplus(free(400)), [3, 4]);
        assert_eq!(surplus(free(100)), [3, 4, 5], "the newest logs of each job stay");
        assert_eq!(surplus(Usage { inodes: 200, ..free(2000) }), [3, 4]);
    }

    #[test]
    fn oldest_orders_by_end_time() {
        let all = [terminal(1, 30, true), terminal(2, 10, false), terminal(3, 20, true)];
        let ids: Vec<u64> = oldest(&all, 2).iter().map(|item| item.id.0).collect();
        assert_eq!(ids, [2, 3]);
    }

    #[test]
    fn disk_is_low_below_five_percent_and_one_gib() {
        let low = |free, total| DiskSpace { free, total }.is_low();
        assert!(low((1 << 30) - 1, 1 << 40) && !low(1 << 30, 1 << 40));
        assert!(low(49_000_000, 1_000_000_000) && !low(50_000_000, 1_000_000_000));
        assert!(!low(0, 0), "a disk of unknown size is not low");
    }

    #[test]
    fn retention_ignores_steps_of_the_wall_clock() {
        let (start, retain) = (Timestamp(1_800_000_000_000), Duration::from_secs(60));
        let mut ages = ReleaseAges::default();
        let mut is_expired = |step_ms, elapsed_ms| {
            let mut all = [TerminalAlloc { retain, ..terminal(1, start.0, true) }];
            ages.correct(&mut all, start.shifted(step_ms), BootTime(elapsed_ms));
            !expired(&all, start.shifted(step_ms)).is_empty()
        };
        assert!(!is_expired(0, 0));
        assert!(!is_expired(86_400_000, 59_000));
        assert!(is_expired(-86_400_000, 60_000));
    }

    #[test]
    fn retired_volumes_are_limited_by_age_number_and_free_space() {
        let volume = |mount: &str, retired_for| RetiredVolume {
            name: String::new(),
            mount: mount.into(),
            retired_for,
        };
        let space = |free| DiskSpace { free, total: 1000 };
        let mut volumes = vec![volume("db", KEEP_VOLUMES / 2)];
        volumes.extend(vec![volume("cache", Duration::ZERO); 4]);

        assert_eq!(surplus_volume(&volumes, space(100)), None);
        assert_eq!(surplus_volume(&volumes, space(99)), Some(0));
        assert_eq!(surplus_volume(&[volume("db", KEEP_VOLUMES)], space(100)), Some(0));

        volumes.push(volume("cache", Duration::ZERO));
        assert_eq!(surplus_volume(&volumes, space(100)), Some(1), "another slot's volume stays");
    }
}
