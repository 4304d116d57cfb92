//! Reconciliation of system groups, which run once on every matching node.

use std::collections::BTreeSet;

use proto::ids::NodeId;
use server_core::state::{Alloc, JobRecord, State};

use super::reconcile::{GroupAllocs, GroupDiff, SlotRequest};
use super::rules::Rules;

pub fn of(state: &State, record: &JobRecord, group: &str) -> GroupDiff {
    let mut diff = GroupDiff::default();
    let rules = Rules::of(record, group);
    let mut allocs = GroupAllocs::of(state, record, group);
    let is_unsuitable = |alloc: &Alloc| !rules.allow(&state.nodes.get(&alloc.node).unwrap().identity);
    allocs.stop(is_unsuitable, &mut diff);
    let memory = record.group(group).cloned().unwrap_or_default();
    let occupied = allocs.active.len() + allocs.stopping.len();
    let lacking = lacking_nodes(state, record, group, &allocs);
    let may_deploy = allocs.stop_outdated(state, record, group, occupied + lacking.len(), &mut diff);
    for (node, index) in empty_slots(state, record, group) {
        let may_begin =
            memory.failed.get(&index).is_none_or(|slot| slot.due.is_some_and(|due| due <= state.now));
        if may_begin {
            diff.requests.push(SlotRequest { only: Some(node), ..SlotRequest::new(index) });
        }
    }
    if !may_deploy {
        diff.block_first_starts(state, record, group);
    }
    diff
}

/// Returns the nodes that need an occupant, each with its own slot or else the lowest free one.
pub fn empty_slots(state: &State, record: &JobRecord, group: &str) -> Vec<(NodeId, u32)> {
    let memory = record.group(group).cloned().unwrap_or_default();
    let mut taken: BTreeSet<u32> = memory.node_slots.iter().map(|(_, slot)| slot).collect();
    let all = state.allocs.iter().map(|(_, alloc)| alloc);
    let of_group =
        all.filter(|alloc| *alloc.job == *record.key && *alloc.group == *group && !alloc.is_terminal());
    taken.extend(of_group.map(|alloc| alloc.index));

    let mut slots = Vec::new();
    for node in lacking_nodes(state, record, group, &GroupAllocs::of(state, record, group)) {
        let lowest_free = (0u32..).find(|index| !taken.contains(index)).unwrap();
        let index = memory.node_slots.slot_of(node).unwrap_or(lowest_free);
        taken.insert(index);
        slots.push((node, index));
    }
    slots
}

/// Returns the nodes that need an occupant, sorted by name.
fn lacking_nodes(state: &State, record: &JobRecord, group: &str, allocs: &GroupAllocs<'_>) -> Vec<NodeId> {
    let rules = Rules::of(record, group);
    let memory = record.group(group).cloned().unwrap_or_default();
    let here: BTreeSet<NodeId> =
        allocs.active.iter().chain(&allocs.stopping).map(|alloc| alloc.node).collect();
    let is_done =
        |node: NodeId| memory.node_slots.slot_of(node).is_some_and(|slot| memory.done.contains(&slot));
    let nodes = state.nodes.iter().filter(|(id, node)| {
        node.is_schedulable() && rules.allow(&node.identity) && !here.contains(id) && !is_done(**id)
    });
    let mut lacking: Vec<(&String, NodeId)> = nodes.map(|(id, node)| (&node.identity.name, *id)).collect();
    lacking.sort();
    lacking.into_iter().map(|(_, node)| node).collect()
}
