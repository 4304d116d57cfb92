//! A model of the data of one job, for the simulation and for `tests/promises`.
//!
//! The plans, the state machine, the scheduler and the decision whether a task may start are production code. The
//! disks are modeled, and so is the order in which the leader sends its requests to the agents.

mod commands;
mod leader;
mod promises;

use std::collections::BTreeMap;

pub use commands::jobs;
use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{DataContent, DataFault, DataId, DataIds, DataState};
use server_core::state::State;

pub use self::promises::{LAST_COPY, NEWEST_DATA, Promises};

pub const VOLUME: &str = "pgdata";

/// The only write in a copy that a move or a restore has not finished.
const INCOMPLETE: u64 = 0;

#[must_use]
pub fn key() -> JobKey {
    JobKey::new("default", "db")
}

/// A bug that one of the promises must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    StartsWithoutVerifying,
    MovesWithoutLastPass,
    RemovesWithoutWarning,
    RestoresWithoutOldCopy,
}

#[derive(Clone, Debug, Default)]
struct Copy {
    mark: Option<u64>,
    /// Each write has a unique number. A copy contains another one if it starts with that one's writes.
    writes: Vec<u64>,
}

/// The volumes and the old copies on all nodes.
#[derive(Debug, Default)]
pub struct Storage {
    pub bug: Option<Bug>,
    pub promises: Promises,
    copies: BTreeMap<(NodeId, String), Copy>,
    last_number: u64,
}

impl Storage {
    /// Starts a task as an agent does, lets it write, and returns the identities to report.
    ///
    /// # Errors
    /// If the volume does not hold the expected data.
    pub fn start(
        &mut self,
        state: &State,
        alloc: AllocId,
        node: NodeId,
        expected: &DataIds,
    ) -> Result<DataIds, DataFault> {
        if let Some(expected) = expected.get(VOLUME)
            && self.bug != Some(Bug::StartsWithoutVerifying)
        {
            self.examine(node).verify(*expected)?;
        }

        let ids = self.mark(node);
        let write = self.next_number();
        self.volume(node).writes.push(write);
        self.promises.task_wrote(state, alloc, &self.copies[&place(node)].writes);
        Ok(ids)
    }

    fn examine(&self, node: NodeId) -> DataState {
        let copy = self.copies.get(&place(node));
        let content = match copy {
            None => DataContent::Missing,
            Some(copy) if copy.writes.is_empty() => DataContent::Empty,
            Some(_) => DataContent::Files,
        };
        let id = DataId { mark: copy.and_then(|copy| copy.mark), file_system: Some(1) };
        DataState { id, content, flag: None }
    }

    /// Returns whether a node holds the data that the state expects there.
    fn is_intact(&self, state: &State, node: NodeId) -> bool {
        let expected = state.jobs.get(&key()).and_then(|record| record.volumes.id(VOLUME, node));
        expected.is_none_or(|id| self.examine(node).verify(id).is_ok())
    }

    fn mark(&mut self, node: NodeId) -> DataIds {
        let mark = self.next_number();
        self.volume(node).mark.get_or_insert(mark);
        [(VOLUME.to_owned(), self.examine(node).id)].into()
    }

    /// Creates the volume if it is missing.
    fn volume(&mut self, node: NodeId) -> &mut Copy {
        self.copies.entry(place(node)).or_default()
    }

    /// Deletes a copy for a command. `has_warned` means that the user has confirmed a possible loss.
    fn delete(&mut self, place: &(NodeId, String), has_warned: bool) {
        let Some(deleted) = self.copies.remove(place) else { return };
        if !has_warned {
            self.promises.deleted_silently(&deleted.writes, self.copies.values().map(|copy| &copy.writes));
        }
    }

    const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

fn place(node: NodeId) -> (NodeId, String) {
    (node, VOLUME.to_owned())
}
