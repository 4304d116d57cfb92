//! Steps shared by all group types: stops duplicates, replaces outdated allocations and applies in-place
//! updates.

use std::collections::BTreeSet;

use proto::ids::{AllocId, JobVersion};
use proto::model::{Desired, Group, StopReason};
use proto::time::Timestamp;

use super::GroupDiff;
use super::fenced::Fenced;
use crate::scheduler::dependencies;
use crate::state::{Alloc, GroupState, JobRecord, PlanStop, PlanUpdate, State};

/// The maximum number of allocations that may be unavailable during a rolling update.
const MAX_PARALLEL: usize = 1;

/// A group of a running job, with its non-terminal allocations.
pub(super) struct GroupView<'a> {
    pub(super) record: &'a JobRecord,
    pub(super) group: &'a Group,
    pub(super) name: &'a str,
    version: JobVersion,
    pub(super) spec_version: JobVersion,
    /// Whether outdated allocations are replaced all at once.
    at_once: bool,
    pub(super) group_state: &'a GroupState,
    /// The desired count minus the completed slots.
    pub(super) target: usize,
    /// The slot occupants that should keep running.
    pub(super) active: Vec<&'a Alloc>,
    /// The slot occupants that were asked to stop and have not exited yet.
    pub(super) stopping: Vec<&'a Alloc>,
    /// The old allocations of migrating slots, including those that are already stopping.
    pub(super) migrating: Vec<&'a Alloc>,
    /// The slots of lost allocations.
    pub(super) lost: Vec<u32>,
    /// The lost allocations whose fence has not expired.
    pub(super) fences: Vec<Fenced<'a>>,
    /// The lost slots that the reschedule pause blocks, each with its release time.
    pub(super) paused: Vec<(u32, Timestamp)>,
}

static EMPTY_GROUP_STATE: std::sync::LazyLock<GroupState> = std::sync::LazyLock::new(GroupState::default);

impl<'a> GroupView<'a> {
    pub(super) fn new(record: &'a JobRecord, name: &'a str, group: &'a Group, allocs: &[&'a Alloc]) -> Self {
        let version = record.current();
        let group_state = record.group(name).unwrap_or(&EMPTY_GROUP_STATE);
        let present = allocs.iter().copied().filter(|alloc| !alloc.lost);
        let (migrating, filling): (Vec<&Alloc>, Vec<&Alloc>) =
            present.partition(|alloc| !record.migrating.is_empty() && record.is_migrating(alloc));
        let (active, stopping) = filling.into_iter().partition(|alloc| alloc.desired == Desired::Run);
        Self {
            record,
            group,
            name,
            version: version.version,
            spec_version: version.spec_version.get(name).copied().unwrap_or(version.version),
            at_once: group.kind.is_batch() || version.at_once,
            group_state,
            target: (group.count as usize).saturating_sub(group_state.done.len()),
            active,
            stopping,
            migrating,
            lost: allocs.iter().filter(|alloc| alloc.lost).map(|alloc| alloc.index).collect(),
            fences: Vec::new(),
            paused: Vec::new(),
        }
    }

    /// Stops the newer allocation if two active ones have the same slot.
    pub(super) fn stop_duplicates(&mut self, diff: &mut GroupDiff) {
        let mut seen = BTreeSet::new();
        let duplicates: BTreeSet<AllocId> =
            self.active.iter().filter(|alloc| !seen.insert(alloc.index)).map(|alloc| alloc.id).collect();
        self.stop_all(&duplicates, StopReason::ScaledDown, diff);
    }

    /// Moves `victims` from the active to the stopping allocations and adds their stops to the diff.
    pub(super) fn stop_all(&mut self, victims: &BTreeSet<AllocId>, reason: StopReason, diff: &mut GroupDiff) {
        let (gone, active) = self.active.iter().partition(|alloc| victims.contains(&alloc.id));
        self.active = active;
        let gone: Vec<&Alloc> = gone;
        diff.stop.extend(gone.iter().map(|alloc| PlanStop { alloc: alloc.id, reason }));
        self.stopping.extend(gone);
    }

    /// Stops outdated allocations for which `can_replace` is true.
    ///
    /// Unhealthy ones stop immediately. Healthy ones stop one at a time, and only while no other slot is
    /// unhealthy or stopping. All stop together in batch jobs and when the user requested that.
    pub(super) fn replace_outdated(&mut self, can_replace: impl Fn(&Alloc) -> bool, diff: &mut GroupDiff) {
        let outdated: Vec<&Alloc> = self
            .active
            .iter()
            .copied()
            .filter(|alloc| alloc.spec_version != self.spec_version && can_replace(alloc))
            .collect();
        let healthy = self.active.iter().filter(|alloc| alloc.healthy).count();
        let down = self.target.saturating_sub(healthy).max(self.stopping.len());
        let mut budget = MAX_PARALLEL.saturating_sub(down);
        let mut victims = BTreeSet::new();
        for alloc in outdated {
            let at_once = self.at_once || !alloc.healthy;
            if at_once || budget > 0 {
                budget -= usize::from(!at_once);
                victims.insert(alloc.id);
            }
        }
        self.stop_all(&victims, StopReason::Replaced, diff);
    }

    /// Replaces outdated allocations unless a dependency is unmet. Returns the dependency message, or an
    /// empty string.
    pub(super) fn replace_unless_blocked(
        &mut self,
        state: &State,
        can_replace: impl Fn(&Alloc) -> bool,
        diff: &mut GroupDiff,
    ) -> String {
        let waits_for = self.block_outdated(state, diff);
        if waits_for.is_empty() {
            self.replace_outdated(can_replace, diff);
        }
        waits_for
    }

    /// Counts the outdated allocations as blocked if a dependency is unmet. Returns the dependency message,
    /// or an empty string.
    pub(super) fn block_outdated(&self, state: &State, diff: &mut GroupDiff) -> String {
        let waits_for = self.dependency_wait(state);
        if !waits_for.is_empty() {
            let outdated = self.active.iter().filter(|alloc| alloc.spec_version != self.spec_version).count();
            diff.blocked = u32::try_from(outdated).unwrap_or(u32::MAX);
        }
        waits_for
    }

    /// Describes the unmet dependencies. Returns an empty string if there are none or if no allocation needs
    /// to start.
    fn dependency_wait(&self, state: &State) -> String {
        let is_complete = self.active.len() >= self.target
            && self.active.iter().all(|alloc| alloc.spec_version == self.spec_version);
        if self.group.depends_on.is_empty() || is_complete {
            return String::new();
        }
        dependencies::wait_message(state, self.record, self.group)
    }

    /// Removes the placements that would be a slot's first start while a dependency is unmet.
    pub(super) fn block_first_starts(&self, waits_for: String, diff: &mut GroupDiff, state: &State) {
        if waits_for.is_empty() {
            return;
        }
        let begun = dependencies::started_slots(state, self.record, self.name, self.spec_version);
        let before = diff.place.len();
        diff.place.retain(|slot_request| {
            self.group_state.failed.contains_key(&slot_request.index) || begun.contains(&slot_request.index)
        });
        diff.blocked += u32::try_from(before - diff.place.len()).unwrap_or(u32::MAX);
        if diff.blocked > 0 {
            diff.dependency_wait = waits_for;
        }
    }

    /// Updates allocations in place if the job version changed but their spec version did not.
    pub(super) fn update_in_place(&self, diff: &mut GroupDiff) {
        let running =
            self.active.iter().chain(self.migrating.iter().filter(|old| old.desired == Desired::Run));
        let older =
            running.filter(|alloc| alloc.spec_version == self.spec_version && alloc.version < self.version);
        diff.update.extend(older.map(|alloc| PlanUpdate { alloc: alloc.id, version: self.version }));
    }
}
