//! Reconciles a system group: one allocation on every eligible node and none elsewhere.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{AllocId, NodeId};
use proto::model::StopReason;

use super::group::GroupView;
use super::{GroupDiff, SlotRequest};
use crate::scheduler::filter::cache::FeasibilityCache;
use crate::scheduler::system::SystemGroup;
use crate::state::Alloc;

impl GroupView<'_> {
    /// Computes the changes that give each eligible node one allocation.
    pub(super) fn diff_system(
        mut self,
        system_group: &SystemGroup<'_>,
        cache: &mut FeasibilityCache,
    ) -> GroupDiff {
        let mut diff = GroupDiff { group: self.name.to_owned(), ..GroupDiff::default() };
        let spared = self.stop_unsuitable(system_group, &mut diff);
        self.stop_node_duplicates(&mut diff);
        // A node that has no capacity for the group must not stall its rollout.
        let slots = &self.group_state.node_slots;
        let lacking = self.missing_nodes(system_group);
        let has_failed = |node: &&NodeId| {
            slots.slot_of(**node).is_some_and(|it| self.group_state.failed.contains_key(&it))
        };
        let failed = lacking.iter().filter(has_failed).count();
        let occupied = self.active.len() + self.stopping.len();
        self.target = occupied + lacking.len();
        let waits_for = self.update_directly(&mut diff);
        self.target = occupied + failed;
        self.advance_replacements(&mut diff);
        let lacking = if diff.steps.is_empty() { lacking } else { self.missing_nodes(system_group) };
        diff.has_no_nodes = self.active.is_empty()
            && self.stopping.is_empty()
            && self.group_state.done.is_empty()
            && lacking.is_empty();
        self.fill_nodes(&lacking, &mut diff);
        self.wait_for_unknown(&mut diff);
        let may_deploy = waits_for.is_empty();
        self.filter_fills(waits_for, &mut diff);
        self.begin_replacements(may_deploy, cache, &mut diff);
        let unplaceable =
            self.group_state.wait.as_ref().filter(|_| may_deploy).map_or(0, |it| it.count as usize);
        let missing = match self.active.is_empty() && !self.group.kind.is_batch() {
            true => lacking.len() + spared,
            false => lacking.len().saturating_sub(unplaceable).max(failed),
        };
        self.report_progress(missing + self.stopping.len().min(1), &mut diff);
        diff
    }

    /// Stops the allocations on nodes that do not meet the constraints. Outdated ones are spared until the
    /// deployment has succeeded, because the new constraints may be a mistake. Returns their number.
    fn stop_unsuitable(&mut self, system_group: &SystemGroup<'_>, diff: &mut GroupDiff) -> usize {
        let is_spared = |alloc: &Alloc| self.deployment.keeps_fallback() && !self.is_current(alloc);
        let unsuitable = self.active.iter().filter(|alloc| !system_group.keeps(alloc));
        let (spared, unsuitable): (Vec<&Alloc>, Vec<&Alloc>) = unsuitable.partition(|alloc| is_spared(alloc));
        let ids = |allocs: &[&Alloc]| allocs.iter().map(|alloc| alloc.id).collect::<BTreeSet<AllocId>>();
        self.stop_all(&ids(&unsuitable), StopReason::NodeUnsuitable, diff);
        let spared_ids = ids(&spared);
        self.active.retain(|alloc| !spared_ids.contains(&alloc.id));
        self.lost.extend(&spared);
        spared.len()
    }

    /// Stops duplicates on one node, which remain after a change of the job type. Keeps the up-to-date
    /// allocation, or else the older one.
    fn stop_node_duplicates(&mut self, diff: &mut GroupDiff) {
        let mut order: Vec<&Alloc> = self.active.clone();
        order.sort_by_key(|alloc| (!self.is_current(alloc), alloc.id));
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
        system_group.eligible_nodes().filter(|node| !here.contains(node) && !is_done(*node)).collect()
    }

    /// Requests each node's previous slot. New nodes get the lowest free slots in name order.
    fn fill_nodes(&self, lacking: &[NodeId], diff: &mut GroupDiff) {
        let slots = &self.group_state.node_slots;
        let (known, mut new): (Vec<NodeId>, Vec<NodeId>) =
            lacking.iter().partition(|node| slots.slot_of(**node).is_some());
        // Sort by slot, because the row order of the node table is arbitrary.
        let known: BTreeMap<u32, NodeId> =
            known.into_iter().filter_map(|node| Some((slots.slot_of(node)?, node))).collect();
        for (index, node) in known {
            self.fill_slot(index, node, diff);
        }
        new.sort_by_cached_key(|id| (self.state.nodes.get(id).map(|node| node.identity.name.clone()), *id));
        let mut taken = self.occupied_slots();
        taken.extend(self.lost.iter().map(|alloc| alloc.index));
        let free = (0u32..).filter(|index| slots.node_of(*index).is_none() && !taken.contains(index));
        for (node, index) in new.into_iter().zip(free) {
            self.fill_slot(index, node, diff);
        }
    }

    fn fill_slot(&self, index: u32, node: NodeId, diff: &mut GroupDiff) {
        match self.group_state.failed.get(&index).map(|slot| slot.due) {
            Some(None) => {}
            Some(Some(due)) if due > self.now => diff.wake_by(due),
            _ => diff.place.push(SlotRequest { only: Some(node), ..SlotRequest::new(index) }),
        }
    }
}
