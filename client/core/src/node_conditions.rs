//! Node conditions that the agent reports: full or unresponsive disks and an expiring certificate.

use std::time::Duration;

use proto::model::{BlockedStarts, MonitoredKind, MonitoredResource, MonitoredState};
use proto::time::{Timestamp, millis};
use proto::units::show_size;

use crate::retention::DiskSpace;

/// Smallest amount of free space that a message distinguishes, in bytes.
const MIN_REPORTED_BYTES: u64 = 64 << 10;

/// A disk with less free space than this is full, unless that is more than 1/64 of the disk. A start needs far
/// less, but the running tasks may use the rest within seconds.
const FULL_BYTES: u64 = 32 << 20;

/// A disk with fewer free inodes than this is full. One allocation needs about as many.
const FULL_INODES: u64 = 16;

/// A file system and the result of probing it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disk {
    /// A path on the file system.
    pub path: String,
    /// The tasks that cannot start without this path.
    pub needed_by: Option<BlockedStarts>,
    pub probe: DiskProbe,
    /// See [`crate::forecast::DiskTrend`].
    pub is_filling: bool,
}

/// The result of probing a file system. Several paths can be on the same device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskProbe {
    Usage {
        device: u64,
        space: DiskSpace,
        /// `None` if the number of inodes is not limited.
        free_inodes: Option<u64>,
    },
    /// The agent needs to write to the path and cannot, for example because it is read-only.
    Unwritable { device: Option<u64>, error: String },
    /// The path does not exist, or its usage is not available.
    Unavailable,
    /// The probe timed out, for example because an NFS server is unreachable.
    Unresponsive,
}

impl DiskProbe {
    /// Returns whether too few bytes or inodes are left to start a task. A disk that `was_full` needs twice as
    /// many to recover, so that the condition does not flap.
    #[must_use]
    pub fn is_full(&self, was_full: bool) -> bool {
        let Self::Usage { space, free_inodes, .. } = self else { return false };
        space.free < FULL_BYTES.min(space.total / 64) << u8::from(was_full)
            || is_out_of_inodes(*free_inodes, was_full)
    }
}

fn is_out_of_inodes(free: Option<u64>, was_full: bool) -> bool {
    free.is_some_and(|free| free < FULL_INODES << u8::from(was_full))
}

/// Returns one condition for each disk that is low on space, full, unwritable or unresponsive. All but the first
/// block the tasks that need the disk. `before` is the previous result; a condition that persists keeps its start
/// time.
#[must_use]
pub fn disk_conditions(
    disks: &[Disk],
    before: &[MonitoredResource],
    now: Timestamp,
) -> Vec<MonitoredResource> {
    // Paths with the same key have the same problem, which is reported under the first of them.
    let key = |disk: &Disk| match disk.probe {
        DiskProbe::Usage { device, .. } => Some((device, true)),
        DiskProbe::Unwritable { device, .. } => device.map(|device| (device, false)),
        DiskProbe::Unavailable | DiskProbe::Unresponsive => None,
    };
    let condition = |disk: &Disk| {
        let is_same =
            |other: &&Disk| other.path == disk.path || (key(disk).is_some() && key(other) == key(disk));
        disks.iter().find(is_same).filter(|first| first.path == disk.path)?;
        let needed_by = disks.iter().filter(is_same).filter_map(|other| other.needed_by).max();
        let previous = before.iter().find(|item| item.name == disk.path);
        let was_full = previous.is_some_and(|previous| previous.message.starts_with("full"));
        let (message, blocks) = match &disk.probe {
            DiskProbe::Usage { free_inodes, .. } if is_out_of_inodes(*free_inodes, was_full) => {
                ("full: no inodes left".to_owned(), needed_by)
            }
            DiskProbe::Usage { space, .. } if disk.probe.is_full(was_full) => {
                (format!("full: {}", describe_free_space(*space)), needed_by)
            }
            DiskProbe::Usage { space, .. } if is_low(*space, previous.is_some()) => {
                (format!("nearly full: {}", describe_free_space(*space)), None)
            }
            DiskProbe::Usage { space, .. } if disk.is_filling => {
                let free = describe_free_space(*space);
                (format!("filling up: it will be full within a day at its present rate; {free}"), None)
            }
            DiskProbe::Unwritable { error, .. } => (format!("not writable: {error}"), needed_by),
            DiskProbe::Unresponsive => ("not responding".to_owned(), needed_by),
            DiskProbe::Usage { .. } | DiskProbe::Unavailable => return None,
        };
        let since = previous.map_or(now, |previous| previous.since);
        let (kind, state) = (MonitoredKind::Disk, MonitoredState::Down);
        Some(MonitoredResource {
            blocks,
            ..MonitoredResource::new(kind, disk.path.clone(), state, message, since)
        })
    };
    disks.iter().filter_map(condition).collect()
}

/// Applies hysteresis: a disk recovers only at 25% above the threshold, so that the condition does not flap.
fn is_low(space: DiskSpace, was_low: bool) -> bool {
    let free = if was_low { space.free / 5 * 4 } else { space.free };
    DiskSpace { free, ..space }.is_low()
}

/// Describes the free space, rounded up to a power of two so that a slowly filling disk rarely changes the
/// message.
fn describe_free_space(space: DiskSpace) -> String {
    let unit = if space.total >> 30 > 0 { 30 } else { 20 };
    let total = show_size(space.total >> unit << unit);
    if space.free == 0 {
        return format!("no space left of {total}");
    }

    let bound = (space.free + 1).next_power_of_two().max(MIN_REPORTED_BYTES);
    if bound >= space.total && space.free > space.total / 2 {
        return format!("more than half of {total} free");
    }
    format!("less than {} of {total} free", show_size(bound))
}

/// Returns a condition if the agent's certificate expires in less than `margin`.
#[must_use]
pub fn certificate_expiring(
    expires_at: Timestamp,
    margin: Duration,
    now: Timestamp,
) -> Option<MonitoredResource> {
    (expires_at.since(now) < margin).then(|| {
        let name = "certificate".to_owned();
        let message =
            format!("expires at {expires_at} and has not been renewed; see the agent's log for the cause");
        let since = Timestamp(expires_at.0.saturating_sub(millis(margin)));
        MonitoredResource::new(MonitoredKind::Certificate, name, MonitoredState::Down, message, since)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const GIB: u64 = 1 << 30;
    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn disk(path: &str, device: u64, free: u64) -> Disk {
        let space = DiskSpace { free, total: 50 * GIB };
        probed(path, DiskProbe::Usage { device, space, free_inodes: None })
    }

    fn probed(path: &str, probe: DiskProbe) -> Disk {
        let needed_by = match path {
            "/minijob" => Some(BlockedStarts::All),
            "/docker" => Some(BlockedStarts::Containers),
            _ => None,
        };
        Disk { path: path.to_owned(), needed_by, probe, is_filling: false }
    }

    fn blocks(disks: &[Disk], before: &[MonitoredResource]) -> Vec<Option<BlockedStarts>> {
        disk_conditions(disks, before, NOW).iter().map(|condition| condition.blocks).collect()
    }

    #[test]
    fn full_disk_blocks_the_tasks_that_need_it() {
        let all = Some(BlockedStarts::All);
        assert_eq!(blocks(&[disk("/", 1, 0), disk("/docker", 1, 0), disk("/minijob", 1, 0)], &[]), [all]);
        let separate = [disk("/", 1, 0), disk("/docker", 2, 0), disk("/minijob", 3, GIB / 2)];
        assert_eq!(blocks(&separate, &[]), [None, Some(BlockedStarts::Containers), None]);
        let full = disk_conditions(&[disk("/minijob", 1, FULL_BYTES - 1)], &[], NOW);
        assert_eq!(blocks(&[disk("/minijob", 1, FULL_BYTES)], &full), [all], "the condition does not flap");
        assert_eq!(blocks(&[disk("/minijob", 1, 2 * FULL_BYTES)], &full), [None]);
    }

    #[test]
    fn disk_with_free_space_can_block_too() {
        let space = DiskSpace { free: 9 * GIB, total: 50 * GIB };
        for probe in [
            DiskProbe::Usage { device: 2, space, free_inodes: Some(3) },
            DiskProbe::Unwritable { device: Some(1), error: "Read-only file system".into() },
            DiskProbe::Unresponsive,
        ] {
            assert_eq!(
                blocks(&[disk("/", 1, 9 * GIB), probed("/minijob", probe)], &[]),
                [Some(BlockedStarts::All)]
            );
        }
    }

    #[test]
    fn full_disk_is_reported_once_per_device() {
        let full = [disk("/", 1, GIB / 2), disk("/var", 1, GIB / 2), disk("/data", 2, 20 * GIB)];
        let conditions = disk_conditions(&full, &[], NOW);
        let messages: Vec<String> = conditions.iter().map(|item| item.down_message("n1")).collect();
        assert_eq!(messages, ["disk / on n1: nearly full: less than 1GiB of 50GiB free"]);
        let later = NOW.plus(Duration::from_secs(9));
        let fuller = [disk("/", 1, GIB / 2 - 5)];
        assert_ne!(
            disk_conditions(&fuller, &conditions, later),
            conditions,
            "the message changes when free space halves"
        );
        let little_more = [disk("/", 1, GIB + 1)];
        assert_eq!(disk_conditions(&little_more, &conditions, later)[0].since, NOW, "the condition persists");
        assert_eq!(
            disk_conditions(&little_more, &[], later),
            [],
            "this much free space raises no new condition"
        );
        assert_eq!(disk_conditions(&[disk("/", 1, 2 * GIB)], &conditions, later), []);
    }

    #[test]
    fn full_and_unresponsive_disks_have_distinct_messages() {
        let silent = probed("/nfs", DiskProbe::Unresponsive);
        let missing = probed("/none", DiskProbe::Unavailable);
        let conditions = disk_conditions(&[disk("/", 1, 0), silent, missing], &[], NOW);
        let messages: Vec<&str> = conditions.iter().map(|item| item.message.as_str()).collect();
        assert_eq!(messages, ["full: no space left of 50GiB", "not responding"]);
    }

    #[test]
    fn certificate_is_reported_within_the_expiry_margin() {
        const MARGIN: Duration = Duration::from_hours(5 * 24);
        assert_eq!(certificate_expiring(NOW.plus(MARGIN * 2), MARGIN, NOW), None);
        let condition =
            certificate_expiring(NOW.plus(MARGIN / 2), MARGIN, NOW).expect("the certificate is expiring");
        assert!(
            condition.down_message("n1").starts_with("the certificate of node n1 expires at "),
            "{condition:?}"
        );
        assert_eq!(certificate_expiring(NOW.plus(MARGIN / 2), MARGIN, NOW.plus(MARGIN / 9)), Some(condition));
    }
}
