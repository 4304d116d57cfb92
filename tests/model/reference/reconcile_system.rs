//! Reconciliation of system groups, which run once on every matching node.

use std::collections::BTreeSet;

use proto::ids::{AllocId, NodeId};
use server_core::state::{Alloc, JobRecord, State};

use super::depends;
use super::reconcile::{GroupAllocs, GroupDiff, SlotRequest};
use super::rules::Rules;

pub fn of(state: &State, record: &JobRecord, group: &str, rules: &Rules) -> GroupDiff {
    let mut diff = GroupDiff::default();
    let (mut allocs, lacking) = survey(state, record, group, rules, &mut diff);
    let memory = record.group(group).cloned().unwrap_or_default();
    let slot_of = |node: NodeId| memory.node_slots.slot_of(node);
    let spec_version = record.current().spec_version[group];
    let is_complete = lacking.is_empty()
        && allocs.stopping.is_empty()
        && allocs.active.iter().all(|alloc| alloc.spec_version == spec_version);
    let must_wait = !is_complete && !depends::are_met(state, record, group);
    if must_wait {
        diff.blocked +=
            allocs.active.iter().filter(|alloc| alloc.spec_version != spec_version).count() as u32;
    } else if lacking.is_empty() {
        replace_older(state, record, group, &mut allocs, 0, &mut diff);
    } else {
        diff.update_deferred = true;
    }
    let mut taken: BTreeSet<u32> = memory.node_slots.iter().map(|(_, slot)| slot).collect();
    let all = state.allocs.iter().map(|(_, alloc)| alloc);
    let of_group =
        all.filter(|alloc| *alloc.job == *record.key && *alloc.group == *group && !alloc.is_terminal());
    taken.extend(of_group.map(|alloc| alloc.index));
    for (_, node) in lacking {
        // Use the node's own slot, or the lowest free one.
        let index = slot_of(node).unwrap_or_else(|| (0u32..).find(|index| !taken.contains(index)).unwrap());
        taken.insert(index);
        let may_begin =
            memory.failed.get(&index).is_none_or(|slot| slot.due.is_some_and(|due| due <= state.now));
        // Skip nodes where this version failed to start permanently.
        if may_begin && !memory.avoid.contains(&node) {
            diff.requests.push(SlotRequest { index, avoid: None, prefer: None, only: Some(node) });
        }
    }
    diff.block_new_slots(state, record, group, must_wait);
    diff
}

/// Returns the allocations that the rolling update stops, given that `full_nodes` of the nodes without the
/// group have no capacity for it.
pub fn continue_update(
    state: &State,
    record: &JobRecord,
    group: &str,
    rules: &Rules,
    full_nodes: usize,
) -> BTreeSet<AllocId> {
    let (mut allocs, lacking) = survey(state, record, group, rules, &mut GroupDiff::default());
    let mut diff = GroupDiff::default();
    // A full node does not block the update on other nodes.
    replace_older(state, record, group, &mut allocs, lacking.len() - full_nodes, &mut diff);
    diff.stops
}

fn replace_older(
    state: &State,
    record: &JobRecord,
    group: &str,
    allocs: &mut GroupAllocs<'_>,
    coming: usize,
    diff: &mut GroupDiff,
) {
    // An ineligible node keeps its allocation.
    let may_stop = |alloc: &Alloc| state.nodes.get(&alloc.node).is_some_and(|node| node.is_schedulable());
    let target = allocs.active.len() + allocs.stopping.len() + coming;
    allocs.replace_older(record, group, target, may_stop, diff);
}

/// Stops the allocations on nodes that no longer match. Returns the group's allocations, and the nodes that
/// need one, sorted by name.
fn survey<'s>(
    state: &'s State,
    record: &'s JobRecord,
    group: &'s str,
    rules: &Rules,
    diff: &mut GroupDiff,
) -> (GroupAllocs<'s>, Vec<(String, NodeId)>) {
    let mut allocs = GroupAllocs::of(state, record, group);
    let memory = record.group(group).cloned().unwrap_or_default();
    let is_match = |node: NodeId| state.nodes.get(&node).is_some_and(|node| rules.allow(&node.identity));
    let mismatched: Vec<AllocId> =
        allocs.active.iter().filter(|alloc| !is_match(alloc.node)).map(|alloc| alloc.id).collect();
    mismatched.into_iter().for_each(|id| allocs.stop(id, diff));
    let here: BTreeSet<NodeId> =
        allocs.active.iter().chain(&allocs.stopping).map(|alloc| alloc.node).collect();
    let slot_of = |node: NodeId| memory.node_slots.slot_of(node);
    let is_done = |node: NodeId| slot_of(node).is_some_and(|slot| memory.done.contains(&slot));
    let nodes = state
        .nodes
        .iter()
        .filter(|(id, node)| node.is_schedulable() && is_match(**id) && !here.contains(id) && !is_done(**id));
    let mut lacking: Vec<(String, NodeId)> =
        nodes.map(|(id, node)| (node.identity.name.clone(), *id)).collect();
    lacking.sort();
    (allocs, lacking)
}
