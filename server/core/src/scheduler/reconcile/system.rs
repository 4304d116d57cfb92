//! Reconciles a system group: one allocation on every eligible node and none elsewhere.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{AllocId, NodeId};
use proto::model::{Desired, StopReason};
use proto::time::Timestamp;

use super::group::GroupView;
use super::{GroupDiff, SlotRequest};
use crate::scheduler::system::SystemGroup;
use crate::state::{Alloc, PlanStop, State};

/// An outdated allocation on an unschedulable node is kept, because no replacement could start there.
fn is_replaceable(state: &State) -> impl Fn(&Alloc) -> bool {
    |alloc| state.nodes.get(&alloc.node).is_some_and(|node| node.is_schedulable())
}

impl GroupView<'_> {
    /// Computes the changes that give each eligible node one allocation.
    pub(super) fn diff_system(
        mut self,
        state: &State,
        system_group: &SystemGroup<'_>,
        now: Timestamp,
    ) -> GroupDiff {
        let mut diff = GroupDiff { group: self.name.to_owned(), ..GroupDiff::default() };
        self.absorb_migrating();
        self.stop_unsuitable(system_group, &mut diff);
        self.stop_node_duplicates(&mut diff);
        let lacking = self.missing_nodes(system_group);
        self.target = self.active.len() + self.stopping.len() + lacking.len();
        let waits_for = match lacking.is_empty() {
            true => self.replace_unless_blocked(state, is_replaceable(state), &mut diff),
            false => self.block_outdated(state, &mut diff),
        };
        // Full nodes must not stall the rolling update, but their number is known only after placement.
        let is_rollout = self.active.iter().any(|alloc| alloc.spec_version != self.spec_version);
        diff.update_deferred = is_rollout && !lacking.is_empty() && waits_for.is_empty();
        self.update_in_place(&mut diff);
        diff.has_no_nodes = self.active.is_empty()
            && self.stopping.is_empty()
            && self.group_state.done.is_empty()
            && lacking.is_empty();
        self.fill_nodes(state, &lacking, &mut diff, now);
        self.block_first_starts(waits_for, &mut diff, state);
        diff
    }

    /// Returns the outdated allocations to stop, given that `unplaced_count` nodes have no capacity for the
    /// group.
    pub(super) fn system_update_stops(
        mut self,
        state: &State,
        system_group: &SystemGroup<'_>,
        unplaced_count: usize,
    ) -> Vec<PlanStop> {
        self.absorb_migrating();
        let mut already_planned = GroupDiff::default();
        self.stop_unsuitable(system_group, &mut already_planned);
        self.stop_node_duplicates(&mut already_planned);
        let filled = self.active.len() + self.stopping.len();
        self.target = (filled + self.missing_nodes(system_group).len()).saturating_sub(unplaced_count);
        let mut diff = GroupDiff::default();
        self.replace_outdated(is_replaceable(state), &mut diff);
        diff.stop
    }

    /// System groups do not migrate. Allocations that were migrating before the job type changed are treated
    /// as normal ones.
    fn absorb_migrating(&mut self) {
        let leaving = std::mem::take(&mut self.migrating);
        let (run, stop): (Vec<&Alloc>, Vec<&Alloc>) =
            leaving.into_iter().partition(|alloc| alloc.desired == Desired::Run);
        self.active.extend(run);
        self.stopping.extend(stop);
    }

    fn stop_unsuitable(&mut self, system_group: &SystemGroup<'_>, diff: &mut GroupDiff) {
        let unsuitable = self.active.iter().filter(|alloc| !system_group.matches(alloc.node));
        let unsuitable: BTreeSet<AllocId> = unsuitable.map(|alloc| alloc.id).collect();
        self.stop_all(&unsuitable, StopReason::NodeUnsuitable, diff);
    }

    /// Stops duplicates on one node, which remain after a change of the job type. Keeps the up-to-date
    /// allocation, or else the older one.
    fn stop_node_duplicates(&mut self, diff: &mut GroupDiff) {
        let mut order: Vec<&Alloc> = self.active.clone();
        order.sort_by_key(|alloc| (alloc.spec_version != self.spec_version, alloc.id));
        let mut nodes = BTreeSet::new();
        let duplicates =
            order.iter().filter(|alloc| !nodes.insert(alloc.node)).map(|alloc| alloc.id).collect();
        self.stop_all(&duplicates, StopReason::ScaledDown, diff);
    }

    /// Returns the eligible nodes that neither run the group nor have completed it.
    fn missing_nodes(&self, system_group: &SystemGroup<'_>) -> Vec<NodeId> {
        let here: BTreeSet<NodeId> =
            self.active.iter().chain(&self.stopping).map(|alloc| alloc.node).collect();
        let slots = &self.group_state.node_slots;
        let is_done = |node| slots.slot_of(node).is_some_and(|slot| self.group_state.done.contains(&slot));
        let open = system_group.eligible_nodes().filter(|node| !here.contains(node) && !is_done(*node));
        open.collect()
    }

    /// Requests each node's previous slot. New nodes get the lowest free slots in name order.
    fn fill_nodes(&self, state: &State, lacking: &[NodeId], diff: &mut GroupDiff, now: Timestamp) {
        let slots = &self.group_state.node_slots;
        let (known, mut new): (Vec<NodeId>, Vec<NodeId>) =
            lacking.iter().partition(|node| slots.slot_of(**node).is_some());
        // Sort by slot, because the row order of the node table is arbitrary.
        let known: BTreeMap<u32, NodeId> =
            known.into_iter().filter_map(|node| Some((slots.slot_of(node)?, node))).collect();
        for (index, node) in known {
            self.fill_slot(index, node, diff, now);
        }
        new.sort_by_cached_key(|id| (state.nodes.get(id).map(|node| node.identity.name.clone()), *id));
        let present = self.active.iter().chain(&self.stopping).map(|alloc| alloc.index);
        let taken: BTreeSet<u32> = present.chain(self.lost.iter().copied()).collect();
        let mut free = (0u32..).filter(|index| slots.node_of(*index).is_none() && !taken.contains(index));
        for node in new {
            let Some(index) = free.next() else { return };
            self.fill_slot(index, node, diff, now);
        }
    }

    fn fill_slot(&self, index: u32, node: NodeId, diff: &mut GroupDiff, now: Timestamp) {
        // After a permanent start failure, the node is retried only after a spec change or a manual restart.
        if self.group_state.avoid.contains(&node) {
            return;
        }
        match self.group_state.failed.get(&index).map(|slot| slot.due) {
            Some(None) => {}
            Some(Some(due)) if due > now => diff.wake_by(due),
            _ => diff.place.push(SlotRequest::only(index, node)),
        }
    }
}
