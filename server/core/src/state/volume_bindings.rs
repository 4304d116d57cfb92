//! Volume bindings: the node that holds the local volumes of each slot.
//!
//! Bindings belong to the job and survive new versions, stops and scale-downs. The current version decides
//! whether a binding applies ([`JobRecord::home_of`]).

use std::collections::BTreeMap;

use imbl::OrdMap;
use proto::ids::NodeId;
use proto::model::{EndReason, TaskPhase};

use super::{Alloc, JobRecord, State};

/// For the slots of every group the node that has their data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeBindings {
    groups: BTreeMap<String, OrdMap<u32, NodeId>>,
}

impl VolumeBindings {
    /// Returns the node that has the data of a slot.
    #[must_use]
    pub fn of(&self, group: &str, index: u32) -> Option<NodeId> {
        self.groups.get(group)?.get(&index).copied()
    }

    /// Returns all of them, by group and slot.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u32, NodeId)> {
        self.groups
            .iter()
            .flat_map(|(group, slots)| slots.iter().map(move |(index, node)| (group.as_str(), *index, *node)))
    }

    pub(super) fn note(&mut self, group: &str, index: u32, node: NodeId) {
        self.groups.entry(group.to_owned()).or_default().insert(index, node);
    }

    pub(super) fn forget(&mut self, group: &str, index: u32) {
        let Some(slots) = self.groups.get_mut(group) else { return };
        slots.remove(&index);
        if slots.is_empty() {
            self.groups.remove(group);
        }
    }

    /// Forgets the data of groups that nobody can ask for any more.
    pub(super) fn retain_groups(&mut self, is_known: impl Fn(&str) -> bool) {
        self.groups.retain(|group, _| is_known(group));
    }
}

impl<'g> FromIterator<(&'g str, u32, NodeId)> for VolumeBindings {
    fn from_iter<I: IntoIterator<Item = (&'g str, u32, NodeId)>>(homes: I) -> Self {
        let mut all = Self::default();
        homes.into_iter().for_each(|(group, index, node)| all.note(group, index, node));
        all
    }
}

impl JobRecord {
    /// Returns the only node on which a slot may begin, because its data is there; none: any will do.
    #[must_use]
    pub fn home_of(&self, group: &str, index: u32) -> Option<NodeId> {
        let home = self.homes.of(group, index)?;
        self.current().job.groups.get(group)?.keeps_data().then_some(home)
    }
}

impl State {
    /// Returns whether an allocation has data on its node: it fills its slot, has begun, and has volumes of its node alone.
    pub(super) fn has_data(&self, alloc: &Alloc) -> bool {
        let group = || {
            let record = self.jobs.get(alloc.job.as_ref())?;
            let fills = record.filler_of(&alloc.group, alloc.index) == Some(alloc.id);
            record.version(alloc.version).filter(|_| fills)?.job.groups.get(alloc.group.as_ref())
        };
        alloc.has_begun() && group().is_some_and(|group| group.keeps_data())
    }
}

impl Alloc {
    /// Returns whether any of its tasks has ever run, as far as its last report says it.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.tasks.iter().any(|task| {
            let has_run = |reason: &EndReason| !matches!(reason, EndReason::StartFailed { .. });
            task.phase == TaskPhase::Running
                || task.started_at.is_some()
                || task.last_end.as_ref().is_some_and(|end| has_run(&end.reason))
        })
    }
}
