//! Reconciliation of service and batch groups: the placements and stops that a group needs.

use std::collections::BTreeSet;

use proto::ids::{AllocId, NodeId};
use proto::model::Desired;
use server_core::state::{Alloc, JobRecord, State};

use super::{depends, migrations, present, volumes};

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

#[derive(Default)]
pub struct GroupDiff {
    pub requests: Vec<SlotRequest>,
    pub stops: BTreeSet<AllocId>,
    /// The number of allocations blocked by dependencies, including replacements of outdated ones.
    pub blocked: u32,
    /// Some nodes lack this system group. Its rolling update waits for the placement step, which counts
    /// the nodes that have no capacity for the group.
    pub update_deferred: bool,
}

/// The allocations of a group.
pub struct GroupAllocs<'s> {
    /// Allocations that should keep running.
    pub active: Vec<&'s Alloc>,
    /// Allocations that were asked to stop and are not terminal yet.
    pub stopping: Vec<&'s Alloc>,
}

impl GroupAllocs<'_> {
    pub fn of<'s>(state: &'s State, record: &'s JobRecord, group: &'s str) -> GroupAllocs<'s> {
        let (active, stopping) =
            present(state, record, group).partition(|alloc| alloc.desired == Desired::Run);
        GroupAllocs { active, stopping }
    }

    pub fn stop(&mut self, id: AllocId, diff: &mut GroupDiff) {
        let at = self.active.iter().position(|alloc| alloc.id == id).unwrap();
        self.stopping.push(self.active.remove(at));
        diff.stops.insert(id);
    }

    /// Stops outdated allocations. Unhealthy ones stop immediately. Healthy ones stop one at a time, when the
    /// group is fully healthy and none is stopping. All stop together for batch groups and for restarts with
    /// `at_once`.
    pub fn replace_older(
        &mut self,
        record: &JobRecord,
        group: &str,
        target: usize,
        may_stop: impl Fn(&Alloc) -> bool,
        diff: &mut GroupDiff,
    ) {
        let version = record.current();
        let at_once = version.at_once || version.job.groups[group].kind.is_batch();
        let older = |alloc: &Alloc| alloc.spec_version != version.spec_version[group] && may_stop(alloc);
        let healthy = self.active.iter().filter(|alloc| alloc.healthy).count();
        let mut may_stop_one = healthy >= target && self.stopping.is_empty();
        let ids: Vec<(AllocId, bool)> =
            self.active.iter().filter(|alloc| older(alloc)).map(|alloc| (alloc.id, alloc.healthy)).collect();
        for (id, is_healthy) in ids {
            // Only a healthy allocation counts against the limit of one.
            if at_once || !is_healthy || std::mem::take(&mut may_stop_one) {
                self.stop(id, diff);
            }
        }
    }
}

impl GroupDiff {
    pub fn of(state: &State, record: &JobRecord, group: &str) -> Self {
        let mut diff = Self::default();
        let mut allocs = GroupAllocs::of(state, record, group);
        let leaving = migrations::take_leaving(&mut allocs);
        let memory = record.group(group).cloned().unwrap_or_default();
        let spec = &record.current().job.groups[group];
        let target = (spec.count as usize).saturating_sub(memory.done.len());
        // If one allocation of a migrating slot has completed, the other is no longer needed.
        let done =
            allocs.active.iter().filter(|alloc| memory.done.contains(&alloc.index)).map(|alloc| alloc.id);
        done.collect::<Vec<AllocId>>().into_iter().for_each(|id| allocs.stop(id, &mut diff));
        while allocs.active.len() > target {
            let id = scale_down_victim(state, &allocs.active, record.current().spec_version[group]);
            allocs.stop(id, &mut diff);
        }
        migrations::advance(state, spec, &leaving, &mut allocs, &mut diff);
        let spec_version = record.current().spec_version[group];
        let is_complete = allocs.active.len() == target
            && allocs.active.iter().all(|alloc| alloc.spec_version == spec_version);
        let must_wait = !is_complete && !depends::are_met(state, record, group);
        if must_wait {
            diff.blocked +=
                allocs.active.iter().filter(|alloc| alloc.spec_version != spec_version).count() as u32;
        } else {
            allocs.replace_older(record, group, target, |_| true, &mut diff);
        }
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
                diff.requests.push(SlotRequest {
                    index: *index,
                    avoid: Some(slot.node),
                    prefer: None,
                    only: None,
                });
            }
        }
        // Then use the lowest free indexes.
        let is_free = |index: &u32| {
            !filled.contains(index) && !memory.done.contains(index) && !memory.failed.contains_key(index)
        };
        for index in (0u32..).filter(is_free).take(free) {
            let prefer = memory.restarts.get(&index).map(|one| one.node);
            diff.requests.push(SlotRequest { index, avoid: None, prefer, only: None });
        }
        for request in &mut diff.requests {
            request.only = volumes::node_of(record, group, request.index);
        }
        // Slots that are bound to a node are placed first.
        diff.requests.sort_by_key(|request| request.only.is_none());
        diff.block_new_slots(state, record, group, must_wait);
        migrations::start(state, record, group, &leaving, &allocs, &mut diff);
        diff
    }

    /// If `must_wait` is set, blocks the slots that have never run.
    pub fn block_new_slots(&mut self, state: &State, record: &JobRecord, group: &str, must_wait: bool) {
        if must_wait {
            let before = self.requests.len();
            self.requests.retain(|request| depends::has_run_before(state, record, group, request.index));
            self.blocked += (before - self.requests.len()) as u32;
        }
    }
}

/// Selects the allocation to stop on a scale-down. The order is unhealthy, then outdated or draining, then
/// most allocations on one node, then highest index.
fn scale_down_victim(state: &State, active: &[&Alloc], spec_version: proto::ids::JobVersion) -> AllocId {
    let is_leaving =
        |alloc: &Alloc| alloc.spec_version != spec_version || migrations::drain_of(state, alloc).is_some();
    let is_good = |alloc: &Alloc| alloc.healthy && !is_leaving(alloc);
    let colocated =
        |alloc: &Alloc| active.iter().filter(|other| other.node == alloc.node && is_good(other)).count();
    let stop_rank = |alloc: &Alloc| {
        let excess = if is_good(alloc) { colocated(alloc) } else { 0 };
        (!alloc.healthy, is_leaving(alloc), excess, alloc.index)
    };
    active.iter().max_by_key(|alloc| stop_rank(alloc)).unwrap().id
}
