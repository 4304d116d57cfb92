//! Volume bindings: the node that holds the local volumes of each slot.
//!
//! Bindings belong to the job and survive new versions, stops and scale-downs. The current version decides
//! whether a binding applies ([`JobRecord::bound_node`]).

use std::collections::BTreeMap;

use imbl::OrdMap;
use proto::ids::NodeId;
use proto::model::{ExitReason, TaskPhase, TaskStatus};

use super::{Alloc, JobRecord, State};

/// The node that holds each slot's local volumes, by group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeBindings {
    groups: BTreeMap<String, OrdMap<u32, NodeId>>,
}

impl VolumeBindings {
    /// Returns the node that holds a slot's volumes.
    #[must_use]
    pub fn get(&self, group: &str, index: u32) -> Option<NodeId> {
        self.groups.get(group)?.get(&index).copied()
    }

    /// Returns all bindings, ordered by group and slot.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u32, NodeId)> {
        self.groups
            .iter()
            .flat_map(|(group, slots)| slots.iter().map(move |(index, node)| (group.as_str(), *index, *node)))
    }

    pub(super) fn bind(&mut self, group: &str, index: u32, node: NodeId) {
        self.groups.entry(group.to_owned()).or_default().insert(index, node);
    }

    pub(super) fn release(&mut self, group: &str, index: u32) {
        let Some(slots) = self.groups.get_mut(group) else { return };
        slots.remove(&index);
        if slots.is_empty() {
            self.groups.remove(group);
        }
    }

    /// Drops the bindings of the groups for which `can_resume` returns false.
    pub(super) fn retain_groups(&mut self, is_known: impl Fn(&str) -> bool) {
        self.groups.retain(|group, _| is_known(group));
    }
}

impl<'g> FromIterator<(&'g str, u32, NodeId)> for VolumeBindings {
    fn from_iter<I: IntoIterator<Item = (&'g str, u32, NodeId)>>(bindings: I) -> Self {
        let mut all = Self::default();
        bindings.into_iter().for_each(|(group, index, node)| all.bind(group, index, node));
        all
    }
}

impl JobRecord {
    /// Returns the node that the slot must be placed on because its volumes are there, or `None` if any node
    /// is allowed.
    #[must_use]
    pub fn bound_node(&self, group: &str, index: u32) -> Option<NodeId> {
        let bound_node = self.volume_bindings.get(group, index)?;
        self.current().job.groups.get(group)?.has_local_data().then_some(bound_node)
    }
}

impl State {
    /// Returns whether an allocation has local data: it occupies its slot, has started, and its group has
    /// local volumes.
    pub(super) fn has_data(&self, alloc: &Alloc) -> bool {
        let group = || {
            let record = self.jobs.get(alloc.job.as_ref())?;
            let fills = record.occupant_of(&alloc.group, alloc.index) == Some(alloc.id);
            record.version(alloc.version).filter(|_| fills)?.job.groups.get(alloc.group.as_ref())
        };
        alloc.has_started() && group().is_some_and(|group| group.has_local_data())
    }
}

impl Alloc {
    /// Returns whether any task has ever run, according to the last report.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.tasks.iter().any(has_run)
    }
}

/// Returns whether a task has ever run. One that was stopped while it was waiting has not.
pub(super) fn has_run(task: &TaskStatus) -> bool {
    let has_exited = |reason: &ExitReason| !matches!(reason, ExitReason::StartFailed { .. });
    task.phase == TaskPhase::Running
        || task.started_at.is_some()
        || task.last_exit.as_ref().is_some_and(|end| task.attempt > 0 && has_exited(&end.reason))
}
