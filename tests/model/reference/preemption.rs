//! Preemption for groups that cannot be placed.

use std::cmp::Reverse;

use proto::ids::NodeId;
use proto::model::{Dependency, Group};
use server_core::state::{Alloc, JobRecord, State};

use super::Planner;
use super::capacity::NodeCapacity;
use super::reservations::Reservations;
use super::rules::Rules;

/// The minimum priority difference between a job and an allocation that it preempts.
const MIN_PRIORITY_GAP: u8 = 10;
/// The most allocations of one group that a decision preempts for.
const MAX_PER_DECISION: usize = 64;

/// The victims on one node. The cost is their highest priority, then their number, then the node ID.
struct Candidate<'s> {
    cost: (u8, usize, NodeId),
    allocs: Vec<&'s Alloc>,
}

/// Preempts allocations for `unplaced` allocations of a group. `only` restricts the nodes. `taken` lists the
/// nodes of the group's allocations.
pub fn preempt_for<'s>(
    state: &'s State,
    record: &JobRecord,
    group: &str,
    only: Option<&[NodeId]>,
    unplaced: usize,
    taken: &[NodeId],
    planner: &mut Planner<'s>,
) {
    let spec = &record.current().job.groups[group];
    let rules = Rules::of(record, group);
    let mut taken = taken.to_vec();
    let mut left = unplaced.min(MAX_PER_DECISION);
    let is_candidate = |node: &NodeId, reservations: &Reservations| {
        let is_free = reservations.allow(*node, record, group)
            && !reservations.is_preempted_by_other(*node, record, group);
        is_free && only.is_none_or(|only| only.contains(node))
    };
    // First use nodes where stopping allocations already free enough. Nodes reserved for this group come
    // first, then the lowest ID.
    let mut nodes = rules.eligible_nodes(state, &taken);
    nodes
        .retain(|node| is_candidate(node, &planner.reservations) && !planner.capacity.node(*node).fits(spec));
    nodes.sort_by_key(|node| (!planner.reservations.is_for(*node, record, group), *node));
    let (coming, lacking): (Vec<_>, Vec<_>) =
        nodes.into_iter().partition(|node| planner.future_capacity.node(*node).fits(spec));
    for node in coming {
        if left > 0 && rules.eligible_nodes(state, &taken).contains(&node) {
            planner.reservations.reserve(node, record, group);
            left = left.saturating_sub(fit_count(planner.future_capacity.node(node), spec, &rules));
            taken.push(node);
        }
    }
    // Then preempt on the cheapest nodes, at most once per node.
    let mut candidates: Vec<Candidate> =
        lacking.into_iter().filter_map(|node| select_victims(state, record, spec, node, planner)).collect();
    candidates.sort_by_key(|candidate| candidate.cost);
    for Candidate { cost: (.., node), allocs } in candidates {
        if left > 0 && rules.eligible_nodes(state, &taken).contains(&node) {
            for alloc in allocs {
                planner.future_capacity.release(alloc);
                planner.stopping.insert(alloc.id);
                planner.summary.preempted.insert(alloc.id);
            }
            planner.reservations.reserve(node, record, group);
            left = left.saturating_sub(fit_count(planner.future_capacity.node(node), spec, &rules));
            taken.push(node);
        }
    }
}

/// Returns how many allocations of the group fit a node. The limit is one for system groups and groups with
/// `distinct`.
fn fit_count(capacity: &NodeCapacity, spec: &Group, rules: &Rules) -> usize {
    let mut capacity = capacity.clone();
    let mut count = 0;
    while capacity.fits(spec) && (count == 0 || !(rules.has_distinct() || spec.kind.is_per_node())) {
        capacity.take(spec);
        count += 1;
    }
    count
}

/// Returns whether a dependency refers to the allocation's group.
fn refers_to(on: &Dependency, record: &JobRecord, alloc: &Alloc) -> bool {
    let job = on.job.as_ref().unwrap_or(&record.key.name);
    let is_job = alloc.job.namespace == record.key.namespace && alloc.job.name == *job;
    is_job && on.group.as_ref().is_none_or(|group| *alloc.group == **group)
}

/// Selects victims by lowest priority, newest first, until one allocation fits. Then spares every victim that
/// is not needed, highest priority first.
fn select_victims<'s>(
    state: &'s State,
    record: &JobRecord,
    spec: &Group,
    node: NodeId,
    planner: &Planner<'s>,
) -> Option<Candidate<'s>> {
    let priority = |alloc: &Alloc| state.jobs.get(alloc.job.as_ref()).unwrap().current().job.priority;
    let is_preemptible = |alloc: &&Alloc| {
        alloc.node == node
            && alloc.holds_resources
            && !planner.stopping.contains(&alloc.id)
            && !spec.depends_on.iter().any(|on| refers_to(on, record, alloc))
            && priority(alloc) + MIN_PRIORITY_GAP <= record.current().job.priority
    };
    let mut preemptible: Vec<&Alloc> =
        state.allocs.iter().map(|(_, alloc)| alloc).filter(is_preemptible).collect();
    preemptible.sort_by_key(|alloc| (priority(alloc), Reverse(alloc.id)));
    let without = |allocs: &[&Alloc]| {
        let mut capacity = planner.future_capacity.node(node).clone();
        // Preemption never frees a port.
        allocs.iter().for_each(|alloc| capacity.release_except_ports(alloc));
        capacity.fits(spec)
    };
    let enough = (1..=preemptible.len()).find(|count| without(&preemptible[..*count]))?;
    let mut allocs = preemptible[..enough].to_vec();
    for number in (0..allocs.len()).rev() {
        let mut fewer = allocs.clone();
        fewer.remove(number);
        if without(&fewer) {
            allocs = fewer;
        }
    }
    let highest = allocs.iter().map(|alloc| priority(alloc)).max()?;
    Some(Candidate { cost: (highest, allocs.len(), node), allocs })
}
