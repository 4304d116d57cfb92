//! Scheduled backups: file names, the time of the next backup, and retention.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::ids::{ClusterEpoch, Revision};
use proto::time::Timestamp;

use super::Meta;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub every: Duration,
    /// The number of backups of the current cluster epoch to keep. At least one is always kept.
    pub keep: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupActions {
    /// The time until the next backup is due. Zero means now.
    pub wait: Duration,
    pub remove: Vec<String>,
}

const PREFIX: &str = "minijob-";
const SUFFIX: &str = ".snapshot";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BackupName {
    taken_at: Timestamp,
    revision: Revision,
    cluster_epoch: ClusterEpoch,
}

/// Returns the file name for a backup: `minijob-<cluster>-20261121T093000125Z-<revision>.snapshot`.
#[must_use]
pub fn file_name(meta: &Meta) -> String {
    let time: String = meta.taken_at.to_string().chars().filter(|letter| !"-:.".contains(*letter)).collect();
    format!("{PREFIX}{}-{time}-{}{SUFFIX}", meta.cluster_epoch, meta.revision.0)
}

/// Parses a backup's file name. Returns `None` for any other name.
fn parse_file_name(name: &str) -> Option<BackupName> {
    let mut parts = name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?.split('-');
    let (cluster_epoch, time, revision) = (parts.next()?, parts.next()?, parts.next()?);
    if parts.next().is_some() || !time.is_ascii() || time.len() != "20261121T093000125Z".len() {
        return None;
    }
    let (date, clock) = time.strip_suffix('Z')?.split_once('T').filter(|(date, _)| date.len() == 8)?;
    let date = format!("{}-{}-{}", &date[..4], &date[4..6], &date[6..]);
    let time = format!("{date}T{}:{}:{}.{}Z", &clock[..2], &clock[2..4], &clock[4..6], &clock[6..]);
    let (taken_at, revision) = (time.parse().ok()?, Revision(revision.parse().ok()?));
    Some(BackupName { taken_at, revision, cluster_epoch: cluster_epoch.parse().ok()? })
}

/// Returns the backups among `files` with their cluster epochs and times, newest first.
#[must_use]
pub fn newest_first(files: &[String]) -> Vec<(&String, ClusterEpoch, Timestamp)> {
    let mut all: Vec<_> = files.iter().filter_map(|file| Some((parse_file_name(file)?, file))).collect();
    all.sort();
    all.into_iter().rev().map(|(parsed, file)| (file, parsed.cluster_epoch, parsed.taken_at)).collect()
}

/// Returns the backups to delete from a bucket. It keeps those of the last hour, the first of each of the last 48
/// hours and 30 days that have one, and all of other cluster epochs.
///
/// The leader uploads after each change, so a plain count would let a bad afternoon displace every good backup.
#[must_use]
pub fn expired_uploads(files: &[String], cluster_epoch: ClusterEpoch, now: Timestamp) -> Vec<&String> {
    const HOUR_MS: u64 = 3_600_000;

    let mut own = newest_first(files);
    own.retain(|(_, epoch, _)| *epoch == cluster_epoch);

    let mut kept: BTreeSet<&String> = own.first().map(|(file, ..)| *file).into_iter().collect();
    for (period_ms, count) in [(HOUR_MS, 48), (24 * HOUR_MS, 30)] {
        let periods = own.chunk_by(|(.., one), (.., other)| one.0 / period_ms == other.0 / period_ms);
        kept.extend(periods.take(count).filter_map(<[_]>::last).map(|(file, ..)| *file));
    }

    let is_recent = |at: Timestamp| at.0.abs_diff(now.0) < HOUR_MS;
    own.iter()
        .filter(|(file, _, at)| !kept.contains(file) && !is_recent(*at))
        .map(|(file, ..)| *file)
        .collect()
}

impl Schedule {
    /// Decides when the next backup is due and which of `files` to delete. Backups of other cluster epochs
    /// and files with other names are ignored.
    #[must_use]
    pub fn decide(self, files: &[String], cluster_epoch: ClusterEpoch, now: Timestamp) -> BackupActions {
        let mut own: Vec<(BackupName, &String)> =
            files.iter().filter_map(|file| parse_file_name(file).map(|parsed| (parsed, file))).collect();
        own.retain(|(parsed, _)| parsed.cluster_epoch == cluster_epoch);
        // Backups that a wrong clock dated in the future go first. They would displace every new backup.
        own.sort_by_key(|(parsed, _)| (parsed.taken_at <= now, *parsed));
        // A timestamp in the future comes from a wrong clock and must not delay the next backup.
        let last = own.iter().rev().map(|(parsed, _)| parsed.taken_at).find(|taken| *taken <= now);
        let wait = last.map_or(Duration::ZERO, |last| self.every.saturating_sub(now.since(last)));
        let excess = own.len().saturating_sub(self.keep.max(1));
        let remove = own.into_iter().take(excess).map(|(_, file)| file.clone()).collect();
        BackupActions { wait, remove }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const BEGIN: u64 = 1_700_000_000_125;

    fn meta(cluster_epoch: u64, hours: u64) -> Meta {
        Meta {
            cluster_epoch: ClusterEpoch(cluster_epoch),
            revision: Revision(100 + hours),
            taken_at: Timestamp(BEGIN + hours * HOUR),
            version: "0.1.0".into(),
            state_version: 1,
            jobs: 0,
            nodes: 0,
            allocs: 0,
        }
    }

    fn hourly(keep: usize) -> Schedule {
        Schedule { every: Duration::from_millis(HOUR), keep }
    }

    #[test]
    fn file_name_round_trips_and_sorts_by_time() {
        let name = file_name(&meta(5, 0));
        let cluster_epoch = ClusterEpoch(5);
        assert_eq!(name, format!("minijob-{cluster_epoch}-20231114T221320125Z-100.snapshot"));
        let read = parse_file_name(&name).unwrap();
        assert_eq!(
            (read.taken_at, read.revision, read.cluster_epoch),
            (Timestamp(BEGIN), Revision(100), cluster_epoch)
        );
        assert!(name < file_name(&meta(5, 1)));
    }

    #[test]
    fn unrelated_file_names_are_ignored() {
        let name = file_name(&meta(5, 0));
        for other in [
            "before-the-upgrade.snapshot",
            "minijob-.snapshot",
            "minijob-a-b-c.snapshot",
            &name.replace(".snapshot", ".snapshot.bak"),
            &name.replace("-100", "-1x"),
            &name.replace("-100", "-100-1"),
            &name.replace("1114T", "1399T"),
            &name.replace("20231114", "2023é14"),
        ] {
            assert_eq!(parse_file_name(other), None, "{other}");
        }
    }

    #[test]
    fn next_backup_is_due_one_interval_after_the_newest() {
        let now = Timestamp(BEGIN + 10 * HOUR);
        let wait = |files: &[String]| hourly(9).decide(files, ClusterEpoch(5), now).wait;
        assert_eq!(wait(&[]), Duration::ZERO);
        assert_eq!(wait(&[file_name(&meta(5, 9))]), Duration::ZERO);
        assert_eq!(wait(&[file_name(&meta(5, 10)), file_name(&meta(5, 9))]), Duration::from_millis(HOUR));
        assert_eq!(
            wait(&[file_name(&meta(6, 10))]),
            Duration::ZERO,
            "a backup of another cluster epoch is ignored"
        );
        assert_eq!(
            wait(&[file_name(&meta(5, 99))]),
            Duration::ZERO,
            "a backup dated in the future is ignored"
        );
    }

    #[test]
    fn backups_dated_in_the_future_do_not_displace_a_new_one() {
        let files = [600, 601, 1].map(|hours| file_name(&meta(5, hours)));
        let actions = hourly(2).decide(&files, ClusterEpoch(5), Timestamp(BEGIN + HOUR));
        assert_eq!((actions.remove.as_slice(), actions.wait), (&files[..1], Duration::from_millis(HOUR)));
    }

    #[test]
    fn only_oldest_backups_of_this_epoch_are_removed() {
        let own: Vec<String> = (0..5).map(|hours| file_name(&meta(5, hours))).collect();
        let others = vec![file_name(&meta(6, 0)), "kept.snapshot".to_owned(), "minijob-notes".to_owned()];
        let mut files = [own.clone(), others].concat();
        files.reverse();
        let now = Timestamp(BEGIN + 5 * HOUR);
        assert_eq!(hourly(3).decide(&files, ClusterEpoch(5), now).remove, own[..2]);
        assert_eq!(
            hourly(0).decide(&files, ClusterEpoch(5), now).remove,
            own[..4],
            "at least one backup is always kept"
        );
        assert!(hourly(5).decide(&files, ClusterEpoch(5), now).remove.is_empty());
    }

    #[test]
    fn frequent_uploads_displace_no_older_backup() {
        const MINUTE_MS: u64 = 60_000;
        let name = |epoch, minute: u64| {
            let meta = Meta::new(&crate::state::State::default(), Timestamp(minute * MINUTE_MS));
            file_name(&Meta { cluster_epoch: ClusterEpoch(epoch), ..meta })
        };
        let end = 40 * 24 * 60;
        let minutes = (0..end - 600).step_by(60).chain(end - 600..end);
        let mut files: Vec<String> = minutes.map(|minute| name(1, minute)).collect();
        files.extend([name(2, 0), "notes.txt".to_owned()]);

        let expired = expired_uploads(&files, ClusterEpoch(1), Timestamp(end * MINUTE_MS));
        for kept in [name(2, 0), name(1, end - 59), name(1, end - 48 * 60), name(1, 10 * 24 * 60)] {
            assert!(!expired.contains(&&kept), "{kept}");
        }
        assert_eq!(files.len() - expired.len(), 2 + 59 + 48 + 28);
    }
}
