//! What was appended a moment ago, kept decoded.

use std::collections::VecDeque;
use std::ops::Range;

use openraft::EntryPayload;

use crate::limits::{RECENT_ENTRIES_BYTES, REPLICATION_ENTRIES_MAX};
use crate::raft::machine::Machine;
use crate::raft::types::{Entry, LogId, Vote};

/// The newest entries, consecutive.
pub(super) struct Recent<M: Machine> {
    entries: VecDeque<Entry<M>>,
    bytes: usize,
    /// The last entry that is no longer in the log.
    pub(super) purged: Option<u64>,
}

impl<M: Machine> Default for Recent<M> {
    fn default() -> Self {
        Recent { entries: VecDeque::new(), bytes: 0, purged: None }
    }
}

impl<M: Machine> Recent<M> {
    pub(super) fn append(&mut self, entries: Vec<Entry<M>>) {
        for entry in entries {
            if self.entries.back().is_some_and(|last| last.log_id.index + 1 != entry.log_id.index) {
                self.clear();
            }
            self.bytes += cost(&entry);
            self.entries.push_back(entry);
        }
        while self.bytes > RECENT_ENTRIES_BYTES {
            let Some(entry) = self.entries.pop_front() else { break };
            self.bytes -= cost(&entry);
        }
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    pub(super) fn purge_through(&mut self, index: Option<u64>) {
        self.purged = self.purged.max(index);
        let gone = self.entries.partition_point(|entry| Some(entry.log_id.index) <= index);
        self.bytes -= self.entries.drain(..gone).map(|entry| cost(&entry)).sum::<usize>();
    }

    pub(super) fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id)
    }

    /// The entries after `previous` that who leads by this vote may send before openraft asks for it, of `room` bytes at most.
    ///
    /// Only its own: it may be deposed by now, and this the log of its successor. Only what is `synced`: killed, it may lead on, and would
    /// give the id of an entry that it has lost to another one. Only commands: who is told of a change of members is openraft's to say.
    pub(super) fn ahead(&self, vote: &Vote, previous: LogId, synced: LogId, room: usize) -> Vec<Entry<M>> {
        let skip = self.entries.partition_point(|entry| entry.log_id.index <= previous.index);
        let mut bytes = 0;
        let may_go = |(entry, index): &(&Entry<M>, u64)| {
            bytes += cost(entry);
            entry.log_id == LogId::new(vote.leader_id, *index)
                && entry.log_id <= synced
                && matches!(entry.payload, EntryPayload::Normal(_))
                && bytes <= room
        };
        let indexes = previous.index + 1..=previous.index + REPLICATION_ENTRIES_MAX;
        self.entries.range(skip..).zip(indexes).take_while(may_go).map(|(entry, _)| entry.clone()).collect()
    }

    /// The entries of the range, if all of them are here.
    pub(super) fn get(&self, range: &Range<u64>, max_bytes: usize) -> Option<Vec<Entry<M>>> {
        let first = self.entries.front()?.log_id.index;
        let skip = range.start.checked_sub(first)? as usize;
        let count = usize::try_from(range.end - range.start).ok()?;
        if skip.checked_add(count)? > self.entries.len() {
            return None;
        }
        let mut bytes = 0;
        let fits = |entry: &&Entry<M>| {
            let first = bytes == 0;
            bytes += cost(entry);
            first || bytes <= max_bytes
        };
        Some(self.entries.range(skip..skip + count).take_while(fits).cloned().collect())
    }
}

/// Memory of an entry, about.
fn cost<M: Machine>(entry: &Entry<M>) -> usize {
    let per_command = size_of::<bytes::Bytes>();
    let payload = match &entry.payload {
        EntryPayload::Normal(batch) => batch.bytes() + batch.commands.len() * per_command,
        _ => 0,
    };
    size_of::<Entry<M>>() + payload
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::testing::{Adder, add};
    use crate::raft::types::{Batch, Membership};
    use openraft::CommittedLeaderId;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term, 5), index)
    }

    fn write(term: u64, index: u64) -> Entry<Adder> {
        Entry { log_id: id(term, index), payload: EntryPayload::Normal(Batch::new(vec![add(index)])) }
    }

    /// What the leader of term 2 sends after its entry 10.
    fn ahead(log: Vec<Entry<Adder>>, synced: LogId, room: usize) -> Vec<u64> {
        let mut recent = Recent::default();
        recent.append(log);
        let ahead = recent.ahead(&Vote::new_committed(2, 5), id(2, 10), synced, room);
        ahead.iter().map(|entry| entry.log_id.index).collect()
    }

    fn writes(term: u64, indexes: Range<u64>) -> Vec<Entry<Adder>> {
        indexes.map(|index| write(term, index)).collect()
    }

    #[test]
    fn only_what_is_on_the_leaders_disk_goes_ahead() {
        assert_eq!(ahead(writes(2, 9..15), id(2, 12), usize::MAX), [11, 12]);
        assert!(ahead(writes(2, 9..15), id(2, 10), usize::MAX).is_empty());
        assert!(ahead(writes(2, 9..15), id(1, 14), usize::MAX).is_empty(), "that was another log");
    }

    #[test]
    fn a_deposed_leader_sends_nothing_of_its_successor() {
        assert!(ahead(writes(3, 9..15), id(3, 14), usize::MAX).is_empty());
    }

    #[test]
    fn nothing_goes_ahead_across_a_gap_or_a_change_of_members() {
        assert!(ahead(writes(2, 12..15), id(2, 14), usize::MAX).is_empty());
        let change = Entry { log_id: id(2, 12), payload: EntryPayload::Membership(Membership::default()) };
        assert_eq!(ahead(vec![write(2, 11), change, write(2, 13)], id(2, 13), usize::MAX), [11]);
    }

    #[test]
    fn no_more_goes_ahead_than_there_is_room_for() {
        let one = cost(&write(2, 11));
        assert_eq!(ahead(writes(2, 9..15), id(2, 14), 2 * one), [11, 12]);
        assert!(ahead(writes(2, 9..15), id(2, 14), one - 1).is_empty());
    }
}
