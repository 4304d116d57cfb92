//! Reconciles a group that has a count.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use proto::ids::{AllocId, NodeId};
use proto::model::StopReason;

use super::group::GroupView;
use super::{GroupDiff, SlotRequest};
use crate::scheduler::filter::cache::FeasibilityCache;
use crate::state::{Alloc, RolloutReason};

type FilledSlot = (u32, AllocId);

impl GroupView<'_> {
    /// Computes the changes that bring the group to its count.
    pub(super) fn diff(mut self, cache: &mut FeasibilityCache) -> GroupDiff {
        let mut diff = GroupDiff { group: self.name.to_owned(), ..GroupDiff::default() };
        self.stop_done(&mut diff);
        self.stop_stranded(&mut diff);
        self.scale_down(&mut diff);
        self.surplus = self.find_surplus();
        let waits_for = self.update_directly(&mut diff);
        self.missing = self.find_missing(cache);
        self.advance_replacements(&mut diff);
        self.fill(&mut diff);
        let may_deploy = waits_for.is_empty();
        self.filter_fills(waits_for, &mut diff);
        self.begin_replacements(may_deploy, cache, &mut diff);
        self.apply_volume_bindings(&mut diff);
        let kept = self.active.iter().filter(|alloc| !self.surplus.contains(&alloc.index)).count();
        let missing = self.required(RolloutReason::Deployment).min(self.final_target()).saturating_sub(kept);
        self.report_progress(missing, &mut diff);
        diff
    }

    /// Stops an allocation whose slot has already completed. This happens when a rollback skips a step.
    fn stop_done(&mut self, diff: &mut GroupDiff) {
        if self.group_state.done.is_empty() {
            return;
        }
        let done = self.active.iter().filter(|alloc| self.group_state.done.contains(&alloc.index));
        let done: BTreeSet<AllocId> = done.map(|alloc| alloc.id).collect();
        self.stop_all(&done, StopReason::ScaledDown, diff);
    }

    /// Stops the allocations that were placed just before their node reported that it cannot start them. Their
    /// slots are refilled without waiting for the restart attempts to run out.
    pub(super) fn stop_stranded(&mut self, diff: &mut GroupDiff) {
        let mut stranded = BTreeSet::new();
        for node in self.state.nodes.impaired().filter(|node| node.start_blocker(self.group).is_some()) {
            let here = self.active.iter().filter(|alloc| alloc.node == node.identity.id);
            stranded.extend(here.filter(|it| !it.has_started() && self.is_current(it)).map(|alloc| alloc.id));
        }
        self.stop_all(&stranded, StopReason::NodeUnsuitable, diff);
    }

    /// Stops surplus allocations: unhealthy ones first, then outdated or draining ones, then those on the
    /// node with the most. Ties go to the highest index.
    fn scale_down(&mut self, diff: &mut GroupDiff) {
        let surplus = self.active.len().saturating_sub(self.target);
        if surplus == 0 {
            return;
        }
        // While the new version is on trial, its allocations are not worth more than the old ones.
        let is_settled = !self.deployment.keeps_fallback();
        let is_outdated = |alloc: &Alloc| {
            (is_settled && !self.is_current(alloc)) || self.state.nodes.is_draining(alloc.node)
        };
        let mut first: Vec<&Alloc> =
            self.active.iter().copied().filter(|alloc| !alloc.healthy || is_outdated(alloc)).collect();
        first.sort_by_key(|alloc| (alloc.healthy, Reverse(is_outdated(alloc)), Reverse(alloc.index)));
        first.truncate(surplus);
        // Repeatedly take the highest index from the node with the most allocations.
        let mut nodes: BTreeMap<NodeId, Vec<FilledSlot>> = BTreeMap::new();
        for alloc in self.active.iter().filter(|alloc| alloc.healthy && !is_outdated(alloc)) {
            nodes.entry(alloc.node).or_default().push((alloc.index, alloc.id));
        }
        nodes.values_mut().for_each(|slots| slots.sort_unstable());
        let mut fullest: BinaryHeap<(usize, Option<FilledSlot>, NodeId)> =
            nodes.iter().map(|(node, slots)| (slots.len(), slots.last().copied(), *node)).collect();
        let mut victims: BTreeSet<AllocId> = first.into_iter().map(|alloc| alloc.id).collect();
        while victims.len() < surplus
            && let Some((_, Some((_, highest)), node)) = fullest.pop()
        {
            victims.insert(highest);
            let Some(slots) = nodes.get_mut(&node) else { continue };
            slots.pop();
            fullest.push((slots.len(), slots.last().copied(), node));
        }

        self.spare_primary(&mut victims);
        self.stop_all(&victims, StopReason::ScaledDown, diff);
    }

    /// Returns the target once a lower count applies.
    fn final_target(&self) -> usize {
        (self.group.count as usize).saturating_sub(self.final_done())
    }

    /// Returns the number of completed slots that remain once a lower count applies.
    pub(super) fn final_done(&self) -> usize {
        let done = &self.group_state.done;
        let is_shrinking = !self.group.kind.is_per_node() && self.group.count < self.record.count(self.name);
        if is_shrinking { done.range(..self.group.count).count() } else { done.len() }
    }

    /// Returns the highest slots, which a lower count removes once it applies.
    fn find_surplus(&self) -> BTreeSet<u32> {
        if self.final_target() >= self.target {
            return BTreeSet::new();
        }
        self.occupied_slots().into_iter().skip(self.final_target()).collect()
    }

    /// Ties each slot with bound volumes to its node, even after a failure there. These slots are placed
    /// first, so that other slots do not use up that node's capacity.
    fn apply_volume_bindings(&self, diff: &mut GroupDiff) {
        for slot in &mut diff.place {
            let version = slot.fallback.and_then(|version| self.record.version(version));
            let spec = version.and_then(|it| it.job.groups.get(self.name)).map_or(self.group, |spec| spec);
            if let Some(node) = self.record.volumes.node_for(spec, self.name, slot.index) {
                *slot = slot.bound_to(node);
            }
        }
        diff.place.sort_by_key(|slot| slot.only.is_none());
    }

    /// Requests placements for the missing allocations: failed slots when they are due, then the lowest free
    /// indexes.
    pub(super) fn fill(&self, diff: &mut GroupDiff) {
        let mut missing = self.target.saturating_sub(self.active.len() + self.stopping.len());
        let mut used = self.occupied_slots();
        used.extend(self.group_state.done.iter());
        missing -= self.wait_for_lost(&mut used, missing, diff);
        for (index, slot) in &self.group_state.failed {
            if missing == 0 {
                break;
            }
            if !used.insert(*index) {
                continue;
            }
            missing -= 1;
            match slot.due {
                Some(due) if due <= self.now => {
                    diff.place.push(SlotRequest { avoid: Some(slot.node), ..SlotRequest::new(*index) });
                }
                Some(due) => diff.wake_by(due),
                None => {}
            }
        }
        // A slot that has a replacement is refilled first, so that the rollout can continue there.
        let rolling: BTreeSet<u32> = self.replacements.iter().map(|new| new.index).collect();
        let others = (0u32..).filter(|index| !rolling.contains(index));
        let free = rolling.iter().copied().chain(others).filter(|index| !used.contains(index)).take(missing);
        let restarts = &self.group_state.restarts;
        let prefer = |index: &u32| restarts.get(index).map(|item| item.node);
        diff.place
            .extend(free.map(|index| SlotRequest { prefer: prefer(&index), ..SlotRequest::new(index) }));
        self.wait_for_unknown(diff);
    }
}
