//! Reconciliation of service and batch groups: the placements and stops that a group needs.

use std::collections::BTreeSet;

use proto::ids::{AllocId, NodeId};
use proto::model::Desired;
use server_core::state::{Alloc, JobRecord, State};

use super::{depends, present, volumes};

/// A slot that needs an allocation.
pub struct SlotRequest {
    pub index: u32,
    /// The node where the slot's last allocation failed.
    pub avoid: Option<NodeId>,
    /// The node where an operator restarted the slot.
    pub prefer: Option<NodeId>,
    /// The only node that the slot may use.
    pub only: Option<NodeId>,
}

impl SlotRequest {
    pub const fn new(index: u32) -> Self {
        Self { index, avoid: None, prefer: None, only: None }
    }
}

#[derive(Default)]
pub struct GroupDiff {
    pub requests: Vec<SlotRequest>,
    pub stops: BTreeSet<AllocId>,
    /// The number of allocations that a dependency blocks.
    pub blocked: u32,
}

/// The occupants of a group.
#[derive(Default)]
pub struct GroupAllocs<'s> {
    /// Occupants that should keep running.
    pub active: Vec<&'s Alloc>,
    /// Occupants that were asked to stop and are not terminal yet.
    pub stopping: Vec<&'s Alloc>,
}

impl<'s> GroupAllocs<'s> {
    pub fn of(state: &'s State, record: &'s JobRecord, group: &'s str) -> Self {
        let occupants = present(state, record, group).filter(|alloc| alloc.is_occupant());
        let (active, stopping) = occupants.partition(|alloc| alloc.desired == Desired::Run);
        Self { active, stopping }
    }

    /// Stops the selected active occupants.
    pub fn stop(&mut self, which: impl Fn(&Alloc) -> bool, diff: &mut GroupDiff) {
        for alloc in self.active.extract_if(.., |alloc| which(alloc)) {
            self.stopping.push(alloc);
            diff.stops.insert(alloc.id);
        }
    }

    /// Stops the outdated allocations of a batch group. Returns false instead if the group must wait for a
    /// dependency.
    pub fn stop_outdated(
        &mut self,
        state: &State,
        record: &JobRecord,
        group: &str,
        target: usize,
        diff: &mut GroupDiff,
    ) -> bool {
        let current = record.current();
        let (spec, deployment) = (&current.job.groups[group], &current.deployment);
        let outdated = self.active.iter().filter(|alloc| !current.has_spec_of(alloc)).count();
        let is_complete = self.active.len() >= target && outdated == 0;
        let is_rollback = deployment.rollback_of.is_some() && !deployment.is_successful();
        if !is_complete && !is_rollback && !depends::are_met(state, record, group) {
            diff.blocked += outdated as u32;
            return false;
        }
        let can_replace = |alloc: &Alloc| {
            !spec.kind.is_per_node() || state.nodes.get(&alloc.node).is_some_and(|node| node.is_schedulable())
        };
        self.stop(|alloc| !current.has_spec_of(alloc) && can_replace(alloc), diff);
        true
    }
}

impl GroupDiff {
    pub fn of(state: &State, record: &JobRecord, group: &str) -> Self {
        let mut diff = Self::default();
        let mut allocs = GroupAllocs::of(state, record, group);
        let memory = record.group(group).cloned().unwrap_or_default();
        let (spec, version) = (&record.current().job.groups[group], record.current().version);
        let target = (spec.count as usize).saturating_sub(memory.done.len());
        allocs.stop(|alloc| memory.done.contains(&alloc.index), &mut diff);
        while allocs.active.len() > target {
            let id = scale_down_victim(state, record, &allocs.active);
            allocs.stop(|alloc| alloc.id == id, &mut diff);
        }
        let may_deploy = allocs.stop_outdated(state, record, group, target, &mut diff);
        let filled: BTreeSet<u32> =
            allocs.active.iter().chain(&allocs.stopping).map(|alloc| alloc.index).collect();
        let mut free = target.saturating_sub(filled.len());
        // Failed slots come first, each once its reschedule delay has passed.
        let failed = memory.failed.iter().filter(|(index, _)| !filled.contains(*index));
        for (index, slot) in failed.filter(|(index, _)| !memory.done.contains(*index)) {
            if free == 0 {
                break;
            }
            free -= 1;
            if slot.due.is_some_and(|due| due <= state.now) {
                diff.requests.push(SlotRequest { avoid: Some(slot.node), ..SlotRequest::new(*index) });
            }
        }
        // Then come the lowest free indexes.
        let is_free = |index: &u32| {
            !filled.contains(index) && !memory.done.contains(index) && !memory.failed.contains_key(index)
        };
        for index in (0u32..).filter(is_free).take(free) {
            let prefer = memory.restarts.get(&index).map(|one| one.node);
            diff.requests.push(SlotRequest { prefer, ..SlotRequest::new(index) });
        }
        if !may_deploy {
            diff.block_first_starts(state, record, group);
        }
        for request in &mut diff.requests {
            request.only = volumes::node_of(record, group, request.index, version);
            request.avoid = request.avoid.filter(|_| request.only.is_none());
        }
        // Slots that are bound to a node are placed first.
        diff.requests.sort_by_key(|request| request.only.is_none());
        diff
    }

    /// Blocks the slots that would run the current version for the first time.
    pub fn block_first_starts(&mut self, state: &State, record: &JobRecord, group: &str) {
        let before = self.requests.len();
        self.requests.retain(|request| depends::has_run_before(state, record, group, request.index));
        self.blocked += (before - self.requests.len()) as u32;
    }
}

/// Selects the allocation to stop on a scale-down. The order is unhealthy, then outdated or draining, then
/// most allocations on one node, then highest index.
fn scale_down_victim(state: &State, record: &JobRecord, active: &[&Alloc]) -> AllocId {
    let current = record.current();
    let is_outdated = |alloc: &Alloc| !current.has_spec_of(alloc);
    let is_leaving = |alloc: &Alloc| is_outdated(alloc) || state.nodes.is_draining(alloc.node);
    let is_good = |alloc: &Alloc| alloc.healthy && !is_leaving(alloc);
    let colocated =
        |alloc: &Alloc| active.iter().filter(|other| other.node == alloc.node && is_good(other)).count();
    let stop_rank = |alloc: &Alloc| {
        let excess = if is_good(alloc) { colocated(alloc) } else { 0 };
        (!alloc.healthy, is_leaving(alloc), excess, alloc.index)
    };
    active.iter().max_by_key(|alloc| stop_rank(alloc)).unwrap().id
}
