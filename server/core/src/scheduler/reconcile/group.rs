//! Steps shared by all group types: sorts the allocations by role, stops outdated ones that need no rollout,
//! and applies in-place updates.

use std::collections::BTreeSet;

use proto::ids::{AllocId, JobVersion, NodeId};
use proto::model::{Desired, Group, StopReason};
use proto::time::Timestamp;

use super::GroupDiff;
use super::missing::Missing;
use crate::fence::Fences;
use crate::scheduler::dependencies;
use crate::state::{
    Alloc, Blocker, Deployment, GroupState, JobRecord, PlanStop, PlanUpdate, Role, RolloutReason, State,
    steps,
};

/// A group of a running job, with its non-terminal allocations.
pub(super) struct GroupView<'a> {
    pub(super) state: &'a State,
    pub(super) fences: &'a Fences,
    pub(super) now: Timestamp,
    pub(super) record: &'a JobRecord,
    pub(super) group: &'a Group,
    pub(super) name: &'a str,
    spec_version: JobVersion,
    pub(super) deployment: &'a Deployment,
    pub(super) group_state: &'a GroupState,
    /// The desired count minus the completed slots.
    pub(super) target: usize,
    /// The slot occupants that should keep running.
    pub(super) active: Vec<&'a Alloc>,
    /// The slot occupants that are expected to exit.
    pub(super) stopping: Vec<&'a Alloc>,
    pub(super) replacements: Vec<&'a Alloc>,
    pub(super) leaving: Vec<&'a Alloc>,
    /// The occupants that are lost or otherwise set aside.
    pub(super) lost: Vec<&'a Alloc>,
    /// The allocations that this decision stops. The state still says that they should run.
    pub(super) stopped_now: BTreeSet<AllocId>,
    /// The slots that a lower count removes once the deployment has succeeded. It does not update them.
    pub(super) surplus: BTreeSet<u32>,
    pub(super) missing: Missing,
    /// The replacements and the placement requests that wait for an unavailable node, with the reason for each.
    pub(super) blockers: Vec<(Blocker, Option<NodeId>)>,
}

static EMPTY_GROUP_STATE: std::sync::LazyLock<GroupState> = std::sync::LazyLock::new(GroupState::default);

impl<'a> GroupView<'a> {
    pub(super) fn new(
        state: &'a State,
        fences: &'a Fences,
        now: Timestamp,
        record: &'a JobRecord,
        name: &'a str,
        group: &'a Group,
        allocs: &[&'a Alloc],
    ) -> Self {
        let version = record.current();
        let group_state = record.group(name).unwrap_or(&EMPTY_GROUP_STATE);
        let mut view = Self {
            state,
            fences,
            now,
            record,
            group,
            name,
            spec_version: version.spec_version.get(name).copied().unwrap_or(version.version),
            deployment: &version.deployment,
            group_state,
            target: (record.count(name) as usize).saturating_sub(group_state.done.len()),
            active: Vec::with_capacity(allocs.len()),
            stopping: Vec::new(),
            replacements: Vec::new(),
            leaving: Vec::new(),
            lost: Vec::new(),
            stopped_now: BTreeSet::new(),
            surplus: BTreeSet::new(),
            missing: Missing::default(),
            blockers: Vec::new(),
        };
        for alloc in allocs.iter().copied() {
            match alloc.role {
                Role::Occupant if alloc.lost => view.lost.push(alloc),
                _ if alloc.lost => {}
                Role::Occupant if alloc.desired != Desired::Run || view.is_unfinished_step(alloc) => {
                    view.stopping.push(alloc);
                }
                Role::Occupant => view.active.push(alloc),
                Role::Replacement(_) => view.replacements.push(alloc),
                Role::Leaving => view.leaving.push(alloc),
            }
        }
        view
    }

    /// Returns whether `alloc` runs a step of an earlier deployment. It is left to finish, because a migration
    /// that is killed halfway can damage data.
    fn is_unfinished_step(&self, alloc: &Alloc) -> bool {
        self.group.kind.is_batch()
            && !self.is_current(alloc)
            && alloc.running_since.is_some()
            && self.record.version(alloc.version).is_some_and(|it| steps(&it.job).contains(self.name))
    }

    /// Returns the slots of the active and the stopping occupants.
    pub(super) fn occupied_slots(&self) -> BTreeSet<u32> {
        self.active.iter().chain(&self.stopping).map(|alloc| alloc.index).collect()
    }

    pub(super) fn is_current(&self, alloc: &Alloc) -> bool {
        alloc.spec_version == self.spec_version
    }

    pub(super) fn needs(&self, alloc: &Alloc, cause: RolloutReason) -> bool {
        self.state.needs_replacement(self.record, alloc, cause)
    }

    /// Returns the number of slots in which a rollout for `cause` expects a healthy occupant. Only a drain waits for
    /// missing copies, because it has a deadline of its own.
    pub(super) fn required(&self, cause: RolloutReason) -> usize {
        self.target - if cause == RolloutReason::Drain { 0 } else { self.missing.count }
    }

    /// Returns false for a system allocation on an unschedulable node. It is kept, because no replacement could
    /// start there.
    pub(super) fn can_replace(&self, alloc: &Alloc) -> bool {
        !self.group.kind.is_per_node()
            || self.state.nodes.get(&alloc.node).is_some_and(|node| node.is_schedulable())
    }

    /// Returns false for an allocation of a system group that is not in the slot of its node.
    pub(super) fn fits_slot(&self, alloc: &Alloc) -> bool {
        !self.group.kind.is_per_node() || self.group_state.node_slots.accepts(alloc.node, alloc.index)
    }

    /// Moves `victims` from the active to the stopping allocations and adds their stops to the diff.
    pub(super) fn stop_all(&mut self, victims: &BTreeSet<AllocId>, reason: StopReason, diff: &mut GroupDiff) {
        let gone: Vec<&Alloc> = self.active.extract_if(.., |alloc| victims.contains(&alloc.id)).collect();
        diff.stop.extend(gone.iter().map(|alloc| PlanStop { alloc: alloc.id, reason }));
        self.stopped_now.extend(gone.iter().map(|alloc| alloc.id));
        self.stopping.extend(gone);
    }

    /// Updates the allocations to the current version where no rollout is needed, unless a dependency is unmet.
    /// Returns the dependency message, or an empty string.
    pub(super) fn update_directly(&mut self, diff: &mut GroupDiff) -> String {
        if self.group.kind.is_batch() {
            let changed = self.active.iter().filter(|alloc| self.needs(alloc, RolloutReason::Template));
            let changed = changed.map(|alloc| alloc.id).collect();
            self.stop_all(&changed, StopReason::TemplateChanged, diff);
        }
        self.update_in_place(diff);
        let waits_for = self.dependency_wait();
        let outdated = self.active.iter().filter(|alloc| !self.is_current(alloc));
        if !waits_for.is_empty() {
            diff.outdated = outdated.map(|alloc| alloc.id).collect();
            diff.blocked = u32::try_from(diff.outdated.len()).unwrap_or(u32::MAX);
            return waits_for;
        }
        let is_live = !self.deployment.has_failed() && !self.deployment.is_paused();
        let at_once = self.group.kind.is_batch() || (self.record.current().at_once && is_live);
        let has_nothing_to_lose = !self.deployment.is_gated() && !self.deployment.is_successful();
        let is_direct = |alloc: &&&Alloc| {
            self.can_replace(alloc) && (at_once || (has_nothing_to_lose && !alloc.is_passing()))
        };
        let victims = outdated.filter(is_direct).map(|alloc| alloc.id).collect();
        self.stop_all(&victims, StopReason::Replaced, diff);
        waits_for
    }

    /// Describes the unmet dependencies. Returns an empty string if there are none, if no allocation needs to
    /// start, or during a rollback, which must not wait.
    fn dependency_wait(&self) -> String {
        if self.group.depends_on.is_empty() {
            return String::new();
        }
        let is_complete =
            self.active.len() >= self.target && self.active.iter().all(|it| self.is_current(it));
        if is_complete || (self.deployment.rollback_of.is_some() && !self.deployment.is_successful()) {
            return String::new();
        }
        dependencies::wait_message(self.state, self.record, self.group)
    }

    /// Selects the version of each empty slot, and removes the placements that may not happen yet: those of a
    /// failed version, and a slot's first start while a dependency is unmet.
    pub(super) fn filter_fills(&self, waits_for: String, diff: &mut GroupDiff) {
        let before = diff.place.len();
        if self.deployment.keeps_fallback() {
            let current = self.record.current().version;
            diff.place.retain_mut(|request| {
                let version = self.record.slot_version(self.name, request.index).map(|it| it.version);
                request.fallback = version.filter(|version| *version != current);
                version.is_some()
            });
            if diff.place.len() < before {
                diff.failure_wait = format!(
                    "version {current} has failed and is not started again; run `minijob revert {}` or submit a corrected job file",
                    self.record.key
                );
            }
        }
        let allowed = diff.place.len();
        if !waits_for.is_empty() {
            let begun = dependencies::started_slots(self.state, self.record, self.name, self.spec_version);
            let has_run = |index: &u32| self.group_state.failed.contains_key(index) || begun.contains(index);
            diff.place.retain(|request| request.fallback.is_some() || has_run(&request.index));
            if diff.blocked > 0 || diff.place.len() < allowed {
                diff.dependency_wait = waits_for;
            }
        }
        diff.blocked += u32::try_from(before - diff.place.len()).unwrap_or(u32::MAX);
    }

    /// Updates allocations in place if the job version changed but their spec version did not.
    fn update_in_place(&self, diff: &mut GroupDiff) {
        let version = self.record.current().version;
        let running = self.active.iter().chain(&self.replacements);
        let older = running.filter(|alloc| self.is_current(alloc) && alloc.version < version);
        diff.update.extend(older.map(|alloc| PlanUpdate { alloc: alloc.id, version }));
    }
}
