//! Finds nodes for the missing allocations and the replacements of a group.

use std::collections::BTreeSet;

use proto::ids::{AllocId, NodeId};

use super::capacity::ProposedCapacity;
use super::decision::{NodeScore, PlacementInfo};
use super::explain::{self, volumes};
use super::filter::cache::FeasibilityCache;
use super::filter::{Request, group_allocs};
use super::holds;
use super::reconcile::SlotRequest;
use super::score::load::DepartingLoad;
use super::score::{Candidates, Selection};
use crate::state::{Alloc, JobRecord, PlaceReason, Replacement, Role, SlotRange, Stage, State};

#[derive(Default)]
pub(super) struct PlacementResult {
    /// The placements that fill a slot.
    pub(super) filled: Vec<(NodeId, u32, PlaceReason)>,
    /// The placements that replace an occupant, each with the order that turned out to be possible.
    pub(super) replacing: Vec<(Replacement, (NodeId, u32, PlaceReason))>,
    pub(super) details: Vec<PlacementInfo>,
    pub(super) unplaced: Vec<SlotRequest>,
    pub(super) message: String,
}

/// Places allocations of one group and version, and subtracts their resources from `capacity`.
pub(super) struct Placer<'a, 's> {
    pub(super) state: &'s State,
    pub(super) record: &'s JobRecord,
    pub(super) request: Request,
    pub(super) capacity: &'a mut ProposedCapacity<'s>,
    pub(super) cache: &'a mut FeasibilityCache,
    pub(super) result: PlacementResult,
}

impl<'s> Placer<'_, 's> {
    /// Chooses a node for each slot, and records the scores of the first `scores` choices.
    pub(super) fn place(mut self, mut slots: Vec<SlotRequest>, scores: usize) -> PlacementResult {
        slots.retain(|slot| !(self.prefers_own_node(slot) && self.place_over_occupant(slot)));
        let mut unplaced = match self.request.spec().kind.is_per_node() {
            true => slots.into_iter().filter(|slot| !self.place_on_fixed_node(slot)).collect(),
            false => self.place_around_data(slots, scores),
        };
        unplaced.retain(|slot| !self.place_on_reserved_node(slot));
        unplaced.retain(|slot| !self.place_over_occupant(slot) && !self.place_near_drained_occupant(slot));
        if !unplaced.is_empty() {
            let (request, capacity) = (&self.request, &*self.capacity);
            let nodes: BTreeSet<NodeId> = unplaced.iter().filter_map(|slot| slot.only).collect();
            self.result.message = match request.spec().kind.is_per_node() {
                true => explain::explain_unplaced_on(request, capacity, |node| nodes.contains(&node)),
                false => volumes::explain_unplaced_slots(request, capacity, &unplaced),
            };
        }
        PlacementResult { unplaced, ..self.result }
    }

    /// Places the slots that are tied to a node, and then the others where they find no data of another slot.
    fn place_around_data(&mut self, slots: Vec<SlotRequest>, scores: usize) -> Vec<SlotRequest> {
        if slots.iter().all(|slot| slot.only.is_some()) {
            return self.place_by_score(slots, scores);
        }
        let taken = self.state.nodes_with_foreign_data(self.record, &self.request.group, self.request.spec());
        if taken.is_empty() {
            return self.place_by_score(slots, scores);
        }

        let (tied, free) = slots.into_iter().partition(|slot| slot.only.is_some());
        let mut unplaced = self.place_by_score(tied, scores);
        self.request.constraints.exclude_foreign_data(taken);
        unplaced.extend(self.place_by_score(free, scores));
        unplaced
    }

    /// Returns the slots for which no node was found.
    fn place_by_score(&mut self, mut slots: Vec<SlotRequest>, scores: usize) -> Vec<SlotRequest> {
        if slots.is_empty() {
            return slots;
        }
        // Rank the nodes by the allocations that remain after the rollout, or it would unbalance the group.
        let (state, record, group) = (self.state, self.record, self.request.group.clone());
        let replaced: BTreeSet<AllocId> = slots.iter().filter_map(|slot| Some(slot.replaces?.old)).collect();
        let is_shrinking = record.count(&group) > self.request.spec().count
            && self.request.version.version == record.current().version;
        let remains = |alloc: &&Alloc| match alloc.role {
            Role::Occupant if is_shrinking && !record.current().has_spec_of(alloc) => false,
            Role::Occupant => {
                !replaced.contains(&alloc.id) && record.replacement_of(&group, alloc.index).is_none()
            }
            Role::Replacement(_) => true,
            Role::Leaving => false,
        };
        let others = group_allocs(state, record, &group).filter(remains);
        let departing =
            DepartingLoad::of(state, group_allocs(state, record, &group).filter(|it| !remains(it)));
        let mut candidates =
            Candidates::collect(state, &self.request, self.capacity, others, departing, slots.len());
        slots.retain(|slot| {
            let scores = match self.result.details.len() < scores {
                true => candidates.scores(&self.request, self.capacity, slot),
                false => Vec::new(),
            };
            let Some(taken) = candidates.take_best(&mut self.request, self.capacity, slot) else {
                return true;
            };
            self.record(slot, &taken, candidates.feasible, scores);
            false
        });
        slots
    }

    /// Places a system allocation on its node. Returns whether it fits.
    fn place_on_fixed_node(&mut self, slot: &SlotRequest) -> bool {
        let Some(node) = slot.only else { return false };
        let shared = slot.shared_on(self.state, node);
        let taken = take_node(&self.request, self.capacity, node, shared);
        taken.map(|taken| self.record(slot, &taken, 1, Vec::new())).is_some()
    }

    /// Places a slot in the capacity that is held for it, although its node is reserved. Returns whether it fits.
    fn place_on_reserved_node(&mut self, slot: &SlotRequest) -> bool {
        let node = slot.only.filter(|_| holds::is_held(self.record, &self.request.group, slot));
        let Some(node) = node else { return false };
        let Some(taken) = take_node(&self.request.for_held_slot(), self.capacity, node, None) else {
            return false;
        };

        self.request.constraints.record_placement(self.state, node);
        self.record(slot, &taken, 1, Vec::new());
        true
    }

    /// Returns whether a replacement that stops first should stay on its node, which keeps its address and its
    /// cached images.
    fn prefers_own_node(&self, slot: &SlotRequest) -> bool {
        let Some(replace) = slot.replaces else { return false };
        let Some(old) = self.state.allocs.get(replace.old) else { return false };
        let placement = &self.request.spec().placement;
        replace.replacement.stage == Stage::Held
            && slot.avoid != Some(old.node)
            && self.record.spec_of(old).is_some_and(|spec| spec.placement == *placement)
    }

    /// Places a replacement on hold on the node of the occupant, whose resources and ports it takes over. Returns
    /// whether that is allowed and fits.
    fn place_over_occupant(&mut self, slot: &SlotRequest) -> bool {
        let Some(mut replace) = slot.may_replace_in_place() else { return false };
        let old = self.state.allocs.get(replace.old);
        let Some(old) = old.filter(|old| slot.only.is_none_or(|only| only == old.node)) else { return false };
        let request = self.request.instead_of(self.state, self.record, old, self.cache);
        let Some(taken) = take_node(&request, self.capacity, old.node, Some(old)) else {
            return false;
        };
        replace.replacement.stage = Stage::Held;
        let slot = SlotRequest { replaces: Some(replace), prefer: Some(old.node), ..*slot };
        self.record(&slot, &taken, 1, Vec::new());
        true
    }

    /// Lets the replacement of a drained allocation share its `distinct` value, such as its rack. Returns whether it fits.
    fn place_near_drained_occupant(&mut self, slot: &SlotRequest) -> bool {
        let old = slot.replaces.and_then(|replace| self.state.allocs.get(replace.old));
        let Some(old) = old.filter(|old| !old.lost && self.state.nodes.is_draining(old.node)) else {
            return false;
        };
        let Some(count) = self.request.constraints.distinct_count(self.state, old.node) else { return false };

        *count = count.saturating_sub(1);
        let unplaced = self.place_around_data(vec![*slot], 0);
        self.request.constraints.record_placement(self.state, old.node);
        unplaced.is_empty()
    }

    fn record(&mut self, slot: &SlotRequest, taken: &Selection, feasible: usize, scores: Vec<NodeScore>) {
        let (request, choice) = (&self.request, taken.choice);
        let row = self.capacity.table.row(choice.row_index);
        let item = PlacementInfo {
            job: request.job.as_ref().clone(),
            group: request.group.clone(),
            index: slot.index,
            node: choice.node,
            feasible,
            anti_affinity: choice.anti_affinity,
            cpu_permille: row.cpu_millis.used_permille(0),
            memory_permille: row.memory_bytes.used_permille(0),
            same_node: slot.avoid == Some(choice.node) && slot.only.is_none(),
            preferred: slot.prefer == Some(choice.node),
            has_data: slot.has_data,
            runner_up: taken.runner_up,
            scores,
        };
        let placed = (choice.node, slot.index, item.reason(self.state.nodes.len()));
        match slot.replaces {
            Some(replace) => self.result.replacing.push((replace.replacement, placed)),
            None => self.result.filled.push(placed),
        }
        self.result.details.push(item);
    }
}

/// Subtracts the request from a node if it fits there.
fn take_node(
    request: &Request,
    capacity: &mut ProposedCapacity<'_>,
    node: NodeId,
    shared: Option<&Alloc>,
) -> Option<Selection> {
    let row_index = capacity.table.index_of(node).filter(|row| request.fits(*row, capacity))?;
    capacity.take(row_index, node, request, shared);
    Some(Selection::only(node, row_index))
}

/// Returns whether `reason` continues the range, which means that it differs only by the range's own allocations
/// on the node.
fn is_next(range: &SlotRange, reason: &PlaceReason) -> bool {
    *reason == PlaceReason { anti_affinity: range.reason.anti_affinity + range.count, ..range.reason }
}

/// Merges placements of consecutive slots on the same node into ranges.
pub(super) fn ranges_of(state: &State, mut placed: Vec<(NodeId, u32, PlaceReason)>) -> Vec<SlotRange> {
    placed.sort_unstable_by_key(|(node, index, _)| (*node, *index));
    let mut ranges: Vec<SlotRange> = Vec::new();
    for (node, index, reason) in placed {
        if let Some(range) = ranges.last_mut()
            && range.node == node
            && range.first_index + range.count == index
            && is_next(range, &reason)
        {
            range.count += 1;
        } else {
            let generation = state.nodes.get(&node).map(|record| record.generation).unwrap_or_default();
            ranges.push(SlotRange { node, generation, first_index: index, count: 1, reason });
        }
    }
    ranges
}
