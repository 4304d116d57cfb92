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
const ROOM_TO_LEAD_BYTES: u64 = FREE_DISK_BYTES + (64 << 20);

/// Whether a server with so many bytes of free disk takes writes. Where nobody can say how many there are it does.
#[must_use]
pub fn takes_writes(free: Option<u64>) -> bool {
    free.is_none_or(|free| free >= FREE_DISK_BYTES)
}

/// Returns who may lead in the place of the leader, by the free bytes of each; nobody while it takes writes itself. Whoever follows has more room
/// than it takes to stay, so that the lead does not go to and fro between disks that are equally full.
#[must_use]
pub fn heirs(leader: Option<u64>, others: &[(u64, Option<u64>)]) -> BTreeSet<u64> {
    if takes_writes(leader) {
        return BTreeSet::new();
    }
    let has_room = |free: &Option<u64>| free.is_some_and(|free| free >= ROOM_TO_LEAD_BYTES);
    others.iter().filter(|(_, free)| has_room(free)).map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Option<u64> = Some(FREE_DISK_BYTES - 1);
    const ENOUGH: Option<u64> = Some(FREE_DISK_BYTES);
    const ROOM: Option<u64> = Some(ROOM_TO_LEAD_BYTES);

    #[test]
    fn a_leader_without_room_is_followed_by_who_has_some() {
        assert_eq!(heirs(SHORT, &[(2, SHORT), (3, ROOM)]), [3].into());
    }

    #[test]
    fn it_leads_on_while_it_takes_writes_or_no_other_has_more_room_than_it_needs() {
        assert_eq!(heirs(ENOUGH, &[(2, ROOM)]), [].into());
        assert_eq!(heirs(None, &[(2, ROOM)]), [].into(), "nobody knows how much it has");
        assert_eq!(heirs(SHORT, &[(2, ENOUGH), (3, None)]), [].into(), "it would soon come back");
    }
}
