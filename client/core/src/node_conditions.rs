//! Node conditions that the agent reports: full or unresponsive disks and an expiring certificate.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::model::{Neighbour, NeighbourKind, NeighbourState};
use proto::time::{Timestamp, millis};
use proto::units::show_size;

use crate::retention::Space;

/// Less than this is not told apart.
const LEAST_TOLD: u64 = 64 << 10;

/// A file system, as a look found it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disk {
    /// A path on it.
    pub path: String,
    /// What it found.
    pub found: Found,
}

/// What a look at a file system found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// Room, and the number of its device: two paths may be on one.
    Room(u64, Space),
    /// Nothing: there is no such path, or no figure.
    Nothing,
    /// No answer, as from a server of files that has gone.
    Silence,
}

/// Returns the disks that are not well, each once; `before` is what was said last: who says it again says it the same way.
#[must_use]
pub fn disks_in_trouble(disks: &[Disk], before: &[Neighbour], now: Timestamp) -> Vec<Neighbour> {
    let mut seen = BTreeSet::new();
    let is_first = |disk: &&Disk| match disk.found {
        Found::Room(device, _) => seen.insert(device),
        Found::Nothing | Found::Silence => true,
    };
    let trouble = |disk: &Disk| {
        let known = before.iter().find(|one| one.name == disk.path);
        let why = match disk.found {
            Found::Room(_, space) if is_full(space, known.is_some()) => left(space),
            Found::Silence => "it does not answer".to_owned(),
            _ => return None,
        };
        let since = known.map_or(now, |known| known.since);
        let (kind, name) = (NeighbourKind::Disk, disk.path.clone());
        Some(Neighbour { kind, name, state: NeighbourState::Down, why, since })
    };
    disks.iter().filter(is_first).filter_map(trouble).collect()
}

/// One that was full is so until a quarter more than that is free: what hovers there is one trouble.
fn is_full(space: Space, was_full: bool) -> bool {
    let free = if was_full { space.free / 5 * 4 } else { space.free };
    Space { free, ..space }.is_low()
}

/// Says how much is left, in steps that halve: what fills up slowly is not told of every time.
fn left(space: Space) -> String {
    let unit = if space.total >> 30 > 0 { 30 } else { 20 };
    let total = show_size(space.total >> unit << unit);
    if space.free == 0 {
        return format!("it is full: nothing of its {total} is left");
    }
    let less_than = show_size((space.free + 1).next_power_of_two().max(LEAST_TOLD));
    format!("it is nearly full: less than {less_than} of its {total} is left")
}

/// Returns a condition if the agent's certificate expires in less than `margin`.
#[must_use]
pub fn certificate_overdue(ends: Timestamp, margin: Duration, now: Timestamp) -> Option<Neighbour> {
    (ends.since(now) < margin).then(|| Neighbour {
        kind: NeighbourKind::Certificate,
        name: "certificate".to_owned(),
        state: NeighbourState::Down,
        why: format!("ends at {ends} and is not renewed: the agent's log says why"),
        since: Timestamp(ends.0.saturating_sub(millis(margin))),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const GIB: u64 = 1 << 30;
    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn disk(path: &str, device: u64, free: u64) -> Disk {
        Disk { path: path.to_owned(), found: Found::Room(device, Space { free, total: 50 * GIB }) }
    }

    #[test]
    fn a_disk_is_told_of_once_while_it_has_little_room() {
        let full = [disk("/", 1, GIB / 2), disk("/var", 1, GIB / 2), disk("/data", 2, 20 * GIB)];
        let told = disks_in_trouble(&full, &[], NOW);
        let said: Vec<String> = told.iter().map(|one| one.trouble("n1")).collect();
        assert_eq!(said, ["disk / on n1: it is nearly full: less than 1GiB of its 50GiB is left"]);
        let later = NOW.plus(Duration::from_secs(9));
        let fuller = [disk("/", 1, GIB / 2 - 5)];
        assert_ne!(disks_in_trouble(&fuller, &told, later), told, "half as much is news");
        let little_more = [disk("/", 1, GIB + 1)];
        assert_eq!(disks_in_trouble(&little_more, &told, later)[0].since, NOW, "it is the same trouble");
        assert_eq!(disks_in_trouble(&little_more, &[], later), [], "and would be none by itself");
        assert_eq!(disks_in_trouble(&[disk("/", 1, 2 * GIB)], &told, later), []);
    }

    #[test]
    fn a_full_disk_and_a_silent_one_say_so() {
        let silent = Disk { path: "/nfs".to_owned(), found: Found::Silence };
        let missing = Disk { path: "/none".to_owned(), found: Found::Nothing };
        let told = disks_in_trouble(&[disk("/", 1, 0), silent, missing], &[], NOW);
        let whys: Vec<&str> = told.iter().map(|one| one.why.as_str()).collect();
        assert_eq!(whys, ["it is full: nothing of its 50GiB is left", "it does not answer"]);
    }

    #[test]
    fn a_certificate_is_overdue_when_it_was_due_long_ago() {
        const MARGIN: Duration = Duration::from_secs(5 * 24 * 3600);
        assert_eq!(certificate_overdue(NOW.plus(MARGIN * 2), MARGIN, NOW), None);
        let told = certificate_overdue(NOW.plus(MARGIN / 2), MARGIN, NOW).expect("it is overdue");
        assert!(told.trouble("n1").starts_with("the certificate of node n1 ends at "), "{told:?}");
        assert_eq!(certificate_overdue(NOW.plus(MARGIN / 2), MARGIN, NOW.plus(MARGIN / 9)), Some(told));
    }
}
