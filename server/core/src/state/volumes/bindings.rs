//! Volume bindings: the node that holds the local volumes of each slot.
//!
//! Bindings belong to the job and survive new versions, stops and scale-downs. The current version decides
//! whether a binding applies ([`JobRecord::bound_node`]).
//!
//! A *kept* volume is an anonymous Docker volume that the next allocation of the slot reuses. A *released*
//! slot has lost its binding, and may start on another node without its data.

use std::collections::BTreeSet;

use imbl::OrdMap;
use proto::ids::NodeId;
use proto::model::{ExitReason, Group, Job, TaskPhase, TaskStatus, Volume};
use serde::{Deserialize, Serialize};

use super::JobVolumes;
use crate::state::codec::rows;
use crate::state::table::retain;
use crate::state::{Alloc, JobRecord, State, VersionRecord};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupBindings {
    #[serde(with = "rows")]
    slots: OrdMap<u32, Binding>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Binding {
    node: NodeId,
    /// The kept anonymous volumes that the slot's allocations have reported. The job does not name them.
    kept: BTreeSet<String>,
}

impl JobVolumes {
    /// Returns whether a slot of the group is bound or was released.
    #[must_use]
    pub fn has_had_data(&self, group: &str) -> bool {
        self.groups.contains_key(group) || self.released.keys().any(|(name, _)| name == group)
    }

    /// Returns the node that holds a slot's volumes.
    #[must_use]
    pub fn get(&self, group: &str, index: u32) -> Option<NodeId> {
        Some(self.groups.get(group)?.slots.get(&index)?.node)
    }

    /// Returns the names of the kept anonymous volumes of a slot.
    pub fn kept(&self, group: &str, index: u32) -> impl Iterator<Item = &String> + use<'_> {
        let binding = self.groups.get(group).and_then(|group| group.slots.get(&index));
        binding.into_iter().flat_map(|binding| &binding.kept)
    }

    /// Returns the node on which a slot must run `spec`, or `None` if `spec` does not use the slot's data.
    #[must_use]
    pub fn node_for(&self, spec: &Group, group: &str, index: u32) -> Option<NodeId> {
        let binding = self.groups.get(group)?.slots.get(&index)?;
        let uses_kept =
            || !binding.kept.is_empty() && spec.keeps_anonymous_volumes() && !spec.kind.is_per_node();
        if spec.has_local_data() || uses_kept() { Some(binding.node) } else { None }
    }

    /// Returns whether any slot of the group has kept anonymous volumes that `spec` would use.
    #[must_use]
    pub fn has_kept(&self, spec: &Group, group: &str) -> bool {
        let mut bindings = self.groups.get(group).into_iter().flat_map(|group| group.slots.values());
        spec.keeps_anonymous_volumes() && bindings.any(|binding| !binding.kept.is_empty())
    }

    /// Returns all bindings, ordered by group and slot.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u32, NodeId)> {
        self.groups.iter().flat_map(|(name, group)| {
            group.slots.iter().map(move |(index, binding)| (name.as_str(), *index, binding.node))
        })
    }

    /// Binds a slot to `node`, and adds `kept` to the kept volumes that are already known.
    pub(in crate::state) fn bind<'k>(
        &mut self,
        group: &str,
        index: u32,
        node: NodeId,
        kept: impl IntoIterator<Item = &'k String>,
    ) {
        self.released.remove(&(group.to_owned(), index));
        let mut all: BTreeSet<String> = self.kept(group, index).cloned().collect();
        all.extend(kept.into_iter().cloned());
        self.groups.entry(group.to_owned()).or_default().slots.insert(index, Binding { node, kept: all });
    }

    /// Removes the binding of a slot, and remembers its node.
    pub(in crate::state) fn release(&mut self, group: &str, index: u32) {
        let Some(GroupBindings { slots }) = self.groups.get_mut(group) else { return };
        if let Some(binding) = slots.remove(&index) {
            self.released.insert((group.to_owned(), index), binding.node);
        }
        if slots.is_empty() {
            self.groups.remove(group);
        }
    }

    /// Removes the bindings to a purged node.
    pub(in crate::state) fn release_node(&mut self, node: NodeId) {
        retain(&mut self.ids, |(_, other), _| *other != node);
        for (group, index, _) in self.clone().iter().filter(|(_, _, bound)| *bound == node) {
            self.release(group, index);
        }
    }
}

impl JobRecord {
    /// Drops the records about the groups and volumes that no retained version has.
    pub(in crate::state) fn prune_volumes(&mut self) {
        let groups = || self.versions.iter().flat_map(|version| &version.job.groups);
        let is_known = |group: &String| groups().any(|(name, _)| name == group);
        self.volumes.groups.retain(|group, _| is_known(group));
        retain(&mut self.volumes.released, |(group, _), _| is_known(group));

        let declared = groups().flat_map(|(_, spec)| spec.data_volumes()).map(|volume| volume.source.name());
        let kept =
            self.volumes.groups.values().flat_map(|group| group.slots.values()).flat_map(|slot| &slot.kept);
        let names: BTreeSet<&str> = declared.chain(kept.map(String::as_str)).collect();
        retain(&mut self.volumes.ids, |(name, _), _| names.contains(name.as_str()));
    }

    /// Gives each group that uses a volume of a removed group, and did not use it in `previous`, the bindings of that
    /// group. Kept anonymous volumes are not inherited, because they belong to the group's name.
    pub(in crate::state) fn inherit_bindings(&mut self, previous: &VersionRecord) {
        let current = self.current().clone();
        for (name, spec) in current.job.groups.iter().filter(|(_, spec)| spec.has_local_data()) {
            let Some(old) = self.predecessor(previous, name, spec) else { continue };

            // If a group is renamed back to an earlier name, the bindings under that name are outdated and
            // may be overwritten. If any version had both groups, they are separate groups with their own
            // data.
            let has_both = |job: &Job| job.groups.contains_key(name) && job.groups.contains_key(old);
            let is_renamed = !previous.job.groups.contains_key(name)
                && !self.versions.iter().any(|version| has_both(&version.job));
            let may_inherit = |index: u32| {
                self.volumes.get(name, index).is_none()
                    || (is_renamed && self.occupant_of(name, index).is_none())
            };

            let inherited =
                self.volumes.iter().filter(|(group, index, _)| *group == old && may_inherit(*index));
            let inherited: Vec<(u32, NodeId)> = inherited.map(|(_, index, node)| (index, node)).collect();
            for (index, node) in inherited {
                self.volumes.bind(name, index, node, []);
            }
        }
    }

    /// Returns the group that last had bindings for a volume that `spec` did not use in `previous`. It is either a
    /// removed group or `name` itself. Among several, it prefers one with the same placement rules.
    fn predecessor<'r>(&'r self, previous: &'r VersionRecord, name: &str, spec: &Group) -> Option<&'r str> {
        let uses = |group: &Group, volume: &Volume| {
            group.data_volumes().any(|used| used.source.overlaps(&volume.source))
        };
        let is_added = |volume: &Volume| !previous.job.groups.get(name).is_some_and(|own| uses(own, volume));
        let is_candidate = |group: &str, old: &Group| {
            (group == name || !self.current().job.groups.contains_key(group))
                && self.volumes.groups.contains_key(group)
                && spec.data_volumes().any(|volume| is_added(volume) && uses(old, volume))
        };

        let newest_first = self.versions.iter().rev().map(|version| &**version);
        let older = newest_first.filter(|older| older.version < previous.version);
        std::iter::once(previous).chain(older).find_map(|version| {
            let candidates = version.job.groups.iter().filter(|(group, old)| is_candidate(group, old));
            let best =
                candidates.max_by_key(|(group, old)| (*group == name, old.placement == spec.placement));
            best.map(|(group, _)| group.as_str())
        })
    }

    /// Returns the node that the slot must be placed on because its volumes are there, or `None` if any node
    /// is allowed.
    #[must_use]
    pub fn bound_node(&self, group: &str, index: u32) -> Option<NodeId> {
        self.volumes.node_for(self.spec(group)?, group, self.data_slot(index))
    }

    /// Returns whether an allocation cannot migrate, because its data is on its node.
    #[must_use]
    pub fn is_tied_to_data(&self, alloc: &Alloc) -> bool {
        self.spec_of(alloc).is_some_and(|spec| {
            spec.has_local_data() || self.volumes.node_for(spec, &alloc.group, alloc.index).is_some()
        })
    }

    /// Returns whether an allocation writes to kept anonymous volumes. Until all its tasks have started, this
    /// also counts the volumes that earlier allocations of its slot have reported.
    #[must_use]
    pub fn uses_kept_volumes(&self, alloc: &Alloc) -> bool {
        if alloc.kept_volumes().next().is_some() {
            return true;
        }

        let slot_has_kept = self.volumes.kept(&alloc.group, alloc.index).next().is_some();
        let is_starting = alloc.tasks.is_empty() || !alloc.tasks.iter().all(has_run);
        slot_has_kept && is_starting && self.spec_of(alloc).is_some_and(|spec| spec.keeps_anonymous_volumes())
    }

    /// Returns whether `spec`, as the specification of `group`, can write to a declared or a kept volume.
    #[must_use]
    pub fn writes_to_volume(&self, spec: &Group, group: &str) -> bool {
        spec.has_writable_volume() || self.volumes.has_kept(spec, group)
    }
}

impl State {
    /// Returns the nodes on which a slot without a binding would start on data that is not its own. The live
    /// allocations of its group are left to the scheduler's constraints.
    #[must_use]
    pub fn nodes_with_foreign_data(&self, record: &JobRecord, group: &str, spec: &Group) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        let is_exclusive = spec.needs_node_per_slot() && !record.current().job.colocate;
        if is_exclusive {
            let is_waiting = |name: &str, index| name == group && record.occupant_of(group, index).is_none();
            let waiting = record.volumes.iter().filter(|(name, index, _)| is_waiting(name, *index));
            nodes.extend(waiting.map(|(.., node)| node));
        }

        // Only released slots must avoid the data below: their own older copies, and the volumes of other
        // slots. A new slot may be meant to share the volume of another group or job.
        for (slot, former_node) in record.volumes.released.iter().filter(|((name, _), _)| name == group) {
            let copies = self.volumes.all_unbound().filter(|(.., copy)| copy.tag.is_none());
            let earlier = copies.filter(|(.., copy)| copy.job == *record.key && copy.slot == *slot);
            nodes.extend(earlier.map(|(_, node, _)| node).filter(|node| node != former_node));

            if is_exclusive {
                let bound = self.jobs.values().flat_map(|other| self.bound_volumes(other));
                let taken = bound.filter(|other| spec.writes_to(&other.volume.source));
                nodes.extend(taken.map(|other| other.node).filter(|node| node != former_node));
            }
        }
        nodes
    }

    /// Returns whether an allocation with local data is lost, and its slot is no longer bound to its node.
    #[must_use]
    pub fn is_superseded(&self, alloc: &Alloc) -> bool {
        let Some(record) = self.jobs.get(&alloc.job) else { return false };
        let bound = record.bound_node(&alloc.group, alloc.index);
        alloc.lost && record.is_tied_to_data(alloc) && bound != Some(alloc.node)
    }

    /// Returns the slot index and the node of each unavailable replica that delays a planned stop of `alloc`.
    ///
    /// This applies to a healthy service allocation with local data, because no replacement can start
    /// elsewhere first. The result is empty if fewer than `migrate.max_parallel` replicas on other nodes are
    /// unavailable.
    #[must_use]
    pub fn awaited_replicas(&self, alloc: &Alloc) -> Vec<(u32, NodeId)> {
        let Some(record) = self.jobs.get(&alloc.job) else { return Vec::new() };
        let Some(spec) = record.spec(&alloc.group) else { return Vec::new() };
        let is_serving = |alloc: &Alloc| alloc.healthy && alloc.is_active();
        if !is_serving(alloc) || spec.kind.is_batch() || !record.is_tied_to_data(alloc) {
            return Vec::new();
        }

        // Of two nodes that drain together, the one without a primary goes first.
        let goes_first = |node| record.is_primary(alloc) && self.drains_only_replicas(node);
        let is_serving = |other: &Alloc| is_serving(other) && !goes_first(other.node);

        let serving = self.active_allocs(record, &alloc.group).filter(|other| is_serving(other)).count();
        let missing = (record.count(&alloc.group) as usize).saturating_sub(serving);

        let released =
            record.volumes.released.iter().map(|((group, index), node)| (group.as_str(), *index, *node));
        let unavailable = record.volumes.iter().chain(released).filter(|(group, index, node)| {
            *group == &*alloc.group
                && *node != alloc.node
                && !self.occupant(record, group, *index).is_some_and(is_serving)
        });
        let unavailable: Vec<_> = unavailable.map(|(_, index, node)| (index, node)).take(missing).collect();
        if unavailable.len() < spec.migrate.max_parallel as usize { Vec::new() } else { unavailable }
    }

    /// Returns the kept anonymous volumes that a slot needs. Those of earlier versions count until all tasks of
    /// a stable version have started without them.
    #[must_use]
    pub fn needed_kept_volumes(&self, record: &JobRecord, group: &str, index: u32) -> BTreeSet<String> {
        let current = record.current();
        let is_settled = |alloc: &&Alloc| {
            current.deployment.is_successful()
                && current.has_spec_of(alloc)
                && alloc.has_started()
                && alloc.tasks.iter().all(has_run)
        };
        match self.occupant(record, group, index).filter(is_settled) {
            Some(occupant) => occupant.kept_volumes().cloned().collect(),
            None => record.volumes.kept(group, index).cloned().collect(),
        }
    }

    /// Returns whether an allocation has local data: it occupies its slot, has started, and its group has
    /// local volumes.
    pub(in crate::state) fn has_data(&self, alloc: &Alloc) -> bool {
        if !alloc.has_started() {
            return false;
        }
        let Some(record) = self.jobs.get(alloc.job.as_ref()) else { return false };
        if record.occupant_of(&alloc.group, alloc.index) != Some(alloc.id) {
            return false;
        }

        let Some(version) = record.version(alloc.version) else { return false };
        let Some(group) = version.job.groups.get(alloc.group.as_ref()) else { return false };
        let has_kept = alloc.kept_volumes().next().is_some() && !group.kind.is_per_node();
        group.has_local_data() || has_kept
    }
}

impl Alloc {
    pub fn kept_volumes(&self) -> impl Iterator<Item = &String> {
        self.tasks.iter().flat_map(|task| &task.kept_volumes)
    }

    /// Returns whether any task has ever run, according to the last report.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.tasks.iter().any(has_run)
    }
}

/// Returns whether a task has ever run. One that was stopped while it was waiting has not.
pub(in crate::state) fn has_run(task: &TaskStatus) -> bool {
    let has_exited = |reason: &ExitReason| !matches!(reason, ExitReason::StartFailed { .. });
    task.phase == TaskPhase::Running
        || task.started_at.is_some()
        || task.last_exit.as_ref().is_some_and(|end| task.attempt > 0 && has_exited(&end.reason))
}
