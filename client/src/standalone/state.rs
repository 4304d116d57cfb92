//! The supervisor's local state: its allocations, their ids and its position.

use std::collections::{BTreeMap, BTreeSet};

use client_core::assignments::{AssignmentUpdate, DesiredStatus, Position};
use client_core::standalone::completion::SupervisedAlloc;
use client_core::standalone::dependencies;
use client_core::standalone::reconcile::LocalAlloc;
use proto::ids::{AllocId, ClusterEpoch, Revision};
use proto::time::Timestamp;

use crate::runner::allocs::view::View;

#[derive(Debug)]
struct Entry {
    view: View,
    is_retired: bool,
}

/// The allocations that the supervisor tracks, and the position for its assignment messages.
#[derive(Debug)]
pub(super) struct State {
    position: Position,
    entries: BTreeMap<AllocId, Entry>,
}

impl State {
    /// Creates the state from the position and allocations that a previous supervisor left. Numbering
    /// continues from there. Allocations that are already terminal are retired, so their results do not
    /// count.
    pub(super) fn new(newest: Option<Position>, found: BTreeMap<AllocId, View>, random: u64) -> Self {
        // Zero is not a valid cluster epoch.
        let first = || Position {
            cluster_epoch: ClusterEpoch(random.max(1)),
            leader_epoch: Revision(1),
            revision: Revision(1),
        };
        let mut position = newest.unwrap_or_else(first);
        let highest = found.keys().map(|id| id.0).max().unwrap_or(0);
        position.revision = Revision(position.revision.0.max(highest));
        let entry = |view: View| Entry { is_retired: view.status.state.is_terminal(), view };
        let unreleased = found.into_iter().filter(|(_, view)| view.released_at.is_none());
        Self { position, entries: unreleased.map(|(id, view)| (id, entry(view))).collect() }
    }

    /// Returns the current position, which [`State::message`] advances.
    pub(super) const fn position(&self) -> Position {
        self.position
    }

    /// Returns a new allocation ID. IDs and messages share the revision counter, which is persisted as part
    /// of the position.
    pub(super) const fn next_id(&mut self) -> AllocId {
        self.position.revision = self.position.revision.next();
        AllocId(self.position.revision.0)
    }

    /// Builds an assignment message for the manager. It counts as a complete set, which lets the manager
    /// start tasks. Allocations that it omits keep running.
    pub(super) fn message(
        &mut self,
        desired: BTreeMap<AllocId, DesiredStatus>,
        released: BTreeSet<AllocId>,
    ) -> AssignmentUpdate {
        self.position.revision = self.position.revision.next();
        let position = self.position;
        AssignmentUpdate { position, base: None, more: false, desired, secrets: BTreeMap::new(), released }
    }

    pub(super) fn insert(&mut self, id: AllocId, view: View) {
        self.entries.entry(id).or_insert(Entry { view, is_retired: false });
    }

    /// Stores the latest view of an allocation and returns the previous one. Returns `None` for a late update
    /// of a removed allocation.
    pub(super) fn update(&mut self, id: AllocId, view: View) -> Option<View> {
        self.entries.get_mut(&id).map(|entry| std::mem::replace(&mut entry.view, view))
    }

    pub(super) fn retire(&mut self, id: AllocId) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.is_retired = true;
        }
    }

    /// Retires the ended allocations of groups with `rerun`, so that they run again.
    pub(super) fn rerun(&mut self) {
        for entry in self.entries.values_mut() {
            entry.is_retired |= entry.view.spec.group.rerun && entry.view.status.state.is_terminal();
        }
    }

    pub(super) fn remove(&mut self, id: AllocId) {
        self.entries.remove(&id);
    }

    pub(super) fn ids(&self) -> BTreeSet<AllocId> {
        self.entries.keys().copied().collect()
    }

    pub(super) fn local_allocs(&self, now: Timestamp) -> BTreeMap<AllocId, LocalAlloc> {
        let local = |entry: &Entry| LocalAlloc {
            spec: entry.view.spec.clone(),
            has_ended: entry.view.status.state.is_terminal(),
            is_retired: entry.is_retired,
            reached: dependencies::reached(&entry.view.status, now),
        };
        self.entries.iter().map(|(id, entry)| (*id, local(entry))).collect()
    }

    /// Returns the allocations whose results count toward the exit code.
    pub(super) fn supervised(&self) -> Vec<SupervisedAlloc<'_>> {
        let active = self.entries.values().filter(|entry| !entry.is_retired);
        active.map(|entry| SupervisedAlloc { spec: &entry.view.spec, status: &entry.view.status }).collect()
    }

    pub(super) fn any_active(&self) -> bool {
        self.entries.values().any(|entry| !entry.view.status.state.is_terminal())
    }

    pub(super) fn views(&self) -> impl Iterator<Item = (AllocId, &View)> {
        self.entries.iter().map(|(id, entry)| (*id, &entry.view))
    }
}
