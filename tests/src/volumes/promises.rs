//! The two promises about data. They compare contents, and never read a mark or the list of old copies.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::AllocId;
use server_core::state::volumes::Step;
use server_core::state::{Kind, Outcome, State};

use super::{INCOMPLETE, key};

/// A task runs only on its slot's newest data, unless the user has accepted the loss by name.
pub const NEWEST_DATA: &str = "newest_data";

/// No command removes the last copy of a write without saying so.
pub const LAST_COPY: &str = "last_copy";

#[derive(Debug, Default)]
pub struct Promises {
    /// The first broken promise, with a description.
    pub violation: Option<(&'static str, String)>,
    /// The operations that have succeeded, to show that a run has tested something.
    pub reached: BTreeSet<&'static str>,
    /// The writes that each slot must find.
    newest: BTreeMap<u32, Vec<u64>>,
    /// The first writes of slots. The promise begins when `volume list` shows the slot.
    unreported: BTreeMap<AllocId, Vec<u64>>,
    /// The content of the backup that is being restored.
    pub(super) backup: Vec<u64>,
}

impl Promises {
    pub(super) fn task_wrote(&mut self, state: &State, id: AllocId, writes: &[u64]) {
        // A node that is cut off cannot know that its slot has gone on elsewhere.
        let Some(alloc) = state.allocs.get(id).filter(|alloc| !alloc.lost) else { return };

        let is_foreign =
            self.newest.iter().any(|(slot, other)| *slot != alloc.index && writes.starts_with(other));
        let is_outdated = self.newest.get(&alloc.index).is_some_and(|newest| !writes.starts_with(newest));
        if is_foreign || is_outdated || writes.contains(&INCOMPLETE) {
            let node = state.node_name(alloc.node);
            let message = format!(
                "{} runs on {writes:?} on {node}, but the slots have {:?}",
                alloc.name(),
                self.newest
            );
            self.violation.get_or_insert((NEWEST_DATA, message));
        }

        match self.newest.get_mut(&alloc.index) {
            Some(newest) => *newest = writes.to_vec(),
            None => drop(self.unreported.insert(id, writes.to_vec())),
        }
    }

    pub(super) fn deleted_silently<'a>(
        &mut self,
        writes: &[u64],
        mut others: impl Iterator<Item = &'a Vec<u64>>,
    ) {
        if writes.is_empty() || writes.contains(&INCOMPLETE) {
            return;
        }

        self.reached.insert("removal without a question");
        if !others.any(|other| other.starts_with(writes)) {
            self.violation.get_or_insert((LAST_COPY, format!("the last copy of {writes:?} was deleted")));
        }
    }

    /// Follows the commands with which the user gives up data. Call it for every command.
    pub fn applied(&mut self, kind: &Kind, outcome: &Outcome, state: &State) {
        let Some(record) = state.jobs.get(&key()).filter(|record| !record.purge) else {
            self.newest.clear();
            self.unreported.clear();
            return;
        };

        self.unreported.retain(|id, writes| {
            let Some(alloc) = state.allocs.get(*id).filter(|alloc| !alloc.lost) else { return false };
            let is_listed = alloc.has_started() && record.volumes.get("db", alloc.index) == Some(alloc.node);
            if is_listed {
                self.newest.insert(alloc.index, writes.clone());
            }
            !is_listed && !alloc.is_terminal()
        });

        if !matches!(outcome, Outcome::Written { changed: true, .. }) {
            return;
        }
        let operation = match (kind, record.latest_transfer()) {
            (Kind::RebindVolume { index: Some(slot), .. }, _) => {
                self.newest.remove(slot);
                "release"
            }
            (Kind::AcceptData { node, .. }, _) => {
                self.newest.retain(|slot, _| record.volumes.get("db", *slot) != Some(*node));
                "accept"
            }
            (Kind::TransferVolumes { step, .. }, Some(transfer)) => match **step {
                Step::Finish(_) if transfer.restore.is_some() => {
                    self.newest.extend(transfer.slots.iter().map(|(_, slot)| (*slot, self.backup.clone())));
                    "restore"
                }
                Step::Finish(_) => "move",
                Step::Reverted => "reverted restore",
                _ => return,
            },
            _ => return,
        };
        self.reached.insert(operation);
    }
}
