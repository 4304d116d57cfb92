//! Chooses a new leader when the current one is low on disk space.
//!
//! Such a leader rejects writes. It transfers leadership to a server with enough space, and stays leader if
//! there is none.

use std::collections::BTreeSet;

/// A server with less free disk space rejects client writes. The reserve is for internal commands and one
/// more snapshot.
pub const FREE_DISK_BYTES: u64 = 512 << 20;
/// Free disk space that a server needs to take over leadership. The margin covers several minutes of a busy
/// log.
const MIN_SUCCESSOR_FREE_BYTES: u64 = FREE_DISK_BYTES + (64 << 20);

/// Returns whether a server with `free` bytes of disk space accepts writes. Returns true if the amount is
/// unknown.
#[must_use]
pub fn accepts_writes(free: Option<u64>) -> bool {
    free.is_none_or(|free| free >= FREE_DISK_BYTES)
}

/// Returns the servers that can take over from the leader, given each server's free disk space. The result is
/// empty while the leader accepts writes. A successor needs a margin above the write threshold, so that
/// leadership does not bounce between equally full disks.
#[must_use]
pub fn successors(leader: Option<u64>, others: &[(u64, Option<u64>)]) -> BTreeSet<u64> {
    if accepts_writes(leader) {
        return BTreeSet::new();
    }
    let has_space = |free: &Option<u64>| free.is_some_and(|free| free >= MIN_SUCCESSOR_FREE_BYTES);
    others.iter().filter(|(_, free)| has_space(free)).map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOW: Option<u64> = Some(FREE_DISK_BYTES - 1);
    const ENOUGH: Option<u64> = Some(FREE_DISK_BYTES);
    const AMPLE: Option<u64> = Some(MIN_SUCCESSOR_FREE_BYTES);

    #[test]
    fn full_leader_transfers_to_server_with_space() {
        assert_eq!(successors(LOW, &[(2, LOW), (3, AMPLE)]), [3].into());
    }

    #[test]
    fn leader_stays_if_writable_or_no_server_has_margin() {
        assert_eq!(successors(ENOUGH, &[(2, AMPLE)]), [].into());
        assert_eq!(successors(None, &[(2, AMPLE)]), [].into(), "the leader's free space is unknown");
        assert_eq!(successors(LOW, &[(2, ENOUGH), (3, None)]), [].into(), "leadership would soon move again");
    }
}
