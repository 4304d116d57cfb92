//! Node conditions that the agent reports: full or unresponsive disks and an expiring certificate.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::model::{MonitoredKind, MonitoredResource, MonitoredState};
use proto::time::{Timestamp, millis};
use proto::units::show_size;

use crate::retention::DiskSpace;

/// Smallest amount of free space that a message distinguishes, in bytes.
const MIN_REPORTED_BYTES: u64 = 64 << 10;

/// A file system and the result of probing it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disk {
    /// A path on the file system.
    pub path: String,
    pub probe: DiskProbe,
}

/// The result of probing a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskProbe {
    /// The device number and its usage. Several paths can be on the same device.
    Usage(u64, DiskSpace),
    /// The path does not exist, or its usage is not available.
    Unavailable,
    /// The probe timed out, for example because an NFS server is unreachable.
    Unresponsive,
}

/// Returns one condition for each full or unresponsive disk. `before` is the previous result; a condition
/// that persists keeps its start time.
#[must_use]
pub fn disk_conditions(
    disks: &[Disk],
    before: &[MonitoredResource],
    now: Timestamp,
) -> Vec<MonitoredResource> {
    let mut seen = BTreeSet::new();
    let is_first = |disk: &&Disk| match disk.probe {
        DiskProbe::Usage(device, _) => seen.insert(device),
        DiskProbe::Unavailable | DiskProbe::Unresponsive => true,
    };
    let condition = |disk: &Disk| {
        let previous = before.iter().find(|item| item.name == disk.path);
        let message = match disk.probe {
            DiskProbe::Usage(_, space) if is_full(space, previous.is_some()) => describe_free_space(space),
            DiskProbe::Unresponsive => "not responding".to_owned(),
            _ => return None,
        };
        let since = previous.map_or(now, |previous| previous.since);
        let (kind, name) = (MonitoredKind::Disk, disk.path.clone());
        Some(MonitoredResource { kind, name, state: MonitoredState::Down, message, since })
    };
    disks.iter().filter(is_first).filter_map(condition).collect()
}

/// Applies hysteresis: a full disk recovers only at 25% above the threshold, so that the condition does not
/// flap.
fn is_full(space: DiskSpace, was_full: bool) -> bool {
    let free = if was_full { space.free / 5 * 4 } else { space.free };
    DiskSpace { free, ..space }.is_low()
}

/// Describes the free space, rounded up to a power of two so that a slowly filling disk rarely changes the
/// message.
fn describe_free_space(space: DiskSpace) -> String {
    let unit = if space.total >> 30 > 0 { 30 } else { 20 };
    let total = show_size(space.total >> unit << unit);
    if space.free == 0 {
        return format!("full: no space left of {total}");
    }
    let less_than = show_size((space.free + 1).next_power_of_two().max(MIN_REPORTED_BYTES));
    format!("nearly full: less than {less_than} of {total} free")
}

/// Returns a condition if the agent's certificate expires in less than `margin`.
#[must_use]
pub fn certificate_expiring(
    expires_at: Timestamp,
    margin: Duration,
    now: Timestamp,
) -> Option<MonitoredResource> {
    (expires_at.since(now) < margin).then(|| MonitoredResource {
        kind: MonitoredKind::Certificate,
        name: "certificate".to_owned(),
        state: MonitoredState::Down,
        message: format!(
            "expires at {expires_at} and has not been renewed; see the agent's log for the cause"
        ),
        since: Timestamp(expires_at.0.saturating_sub(millis(margin))),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const GIB: u64 = 1 << 30;
    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn disk(path: &str, device: u64, free: u64) -> Disk {
        Disk { path: path.to_owned(), probe: DiskProbe::Usage(device, DiskSpace { free, total: 50 * GIB }) }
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
        let silent = Disk { path: "/nfs".to_owned(), probe: DiskProbe::Unresponsive };
        let missing = Disk { path: "/none".to_owned(), probe: DiskProbe::Unavailable };
        let conditions = disk_conditions(&[disk("/", 1, 0), silent, missing], &[], NOW);
        let messages: Vec<&str> = conditions.iter().map(|item| item.message.as_str()).collect();
        assert_eq!(messages, ["full: no space left of 50GiB", "not responding"]);
    }

    #[test]
    fn certificate_is_reported_within_the_expiry_margin() {
        const MARGIN: Duration = Duration::from_secs(5 * 24 * 3600);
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
