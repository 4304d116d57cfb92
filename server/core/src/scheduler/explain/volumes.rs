//! Explains why a slot cannot start on the node that holds its volumes, and suggests a fix.

use std::collections::BTreeSet;

use proto::ids::{JobKey, NodeId};
use proto::names::alloc_name;

use crate::scheduler::capacity::ProposedCapacity;
use crate::scheduler::filter::cache::FeasibilityCache;
use crate::scheduler::filter::{FilterReason, Request};
use crate::scheduler::reconcile::SlotRequest;
use crate::state::{JobRecord, State};

/// The maximum number of nodes named in one message.
const NODES_NAMED: usize = 3;

/// Explains why slots are unplaced. For a slot with bound volumes, it names the problem on the bound node.
pub(crate) fn explain_unplaced_slots(
    request: &Request,
    capacity: &ProposedCapacity<'_>,
    unplaced: &[SlotRequest],
) -> String {
    let bound_nodes: BTreeSet<NodeId> = unplaced.iter().filter_map(|slot| slot.only).collect();
    let bound_causes = bound_nodes.iter().filter_map(|bound_node| {
        let which = describe_misfit(request, capacity, *bound_node)?;
        let has_data = unplaced.iter().any(|slot| slot.has_data);
        let subject = if has_data { "its volumes are" } else { "the job is colocated" };
        Some(format!("{subject} on {which}"))
    });
    let mut causes: Vec<String> = bound_causes.take(NODES_NAMED).collect();
    if bound_nodes.len() > NODES_NAMED {
        causes.push(format!("and {} more nodes", bound_nodes.len() - NODES_NAMED));
    }
    if unplaced.iter().any(|slot| slot.only.is_none()) {
        causes.push(super::explain_unplaced(request, capacity));
    }
    causes.join("; ")
}

/// Names a node and the reason why the request does not fit there, such as `n1, which is down`.
pub(crate) fn describe_misfit(
    request: &Request,
    capacity: &ProposedCapacity<'_>,
    node: NodeId,
) -> Option<String> {
    let (name, reason) = bound_node_problem(request, capacity, node)?;
    let which = match reason {
        FilterReason::Cordoned if capacity.state.nodes.is_draining(node) => "which is draining".to_owned(),
        _ => super::describe_reason(capacity, request, reason, ("which", 1), node),
    };
    Some(format!("{name}, {which}"))
}

/// Suggests a fix for a slot that cannot start on its bound node. Returns `None` if there is no such slot.
pub(crate) fn advice(
    record: &JobRecord,
    request: &Request,
    capacity: &ProposedCapacity<'_>,
) -> Option<String> {
    let is_free = |index: &u32| record.occupant_of(&request.group, *index).is_none();
    let free = (0..request.spec().count).filter(is_free);
    let bound_nodes = free.filter_map(|index| record.bound_node(&request.group, index));
    let occupied = (0..request.spec().count).filter_map(|index| record.bound_node(&request.group, index));
    let blocked = occupied.filter(|node| update_problem(request, capacity, *node).is_some());
    let mut bound_nodes = bound_nodes
        .chain(blocked)
        .chain(record.data_nodes().into_iter().filter(|_| !request.spec().kind.is_per_node()));
    let (bound_node, (name, reason)) =
        bound_nodes.find_map(|node| Some((node, bound_node_problem(request, capacity, node)?)))?;
    let key = &record.key;
    let first = match reason {
        FilterReason::Down => {
            let remedy = remedy_for_loss(capacity.state, record, &request.group, bound_node);
            if is_replaced(capacity.state, bound_node) {
                return Some(format!("another host has replaced {name}; {remedy}"));
            }
            return Some(format!("restart the agent on {name}; if the host will not return, {remedy}"));
        }
        FilterReason::Cordoned if capacity.state.nodes.is_draining(bound_node) => {
            format!("run `minijob node drain {name} --cancel` to let it start there")
        }
        FilterReason::Cordoned => format!("run `minijob node uncordon {name}` to let it start there"),
        FilterReason::Impaired => format!("fix the problem that `minijob node status {name}` shows"),
        FilterReason::Constraint(_) => {
            format!("check the node's attributes with `minijob node status {name}`")
        }
        _ => format!("check the node's resource usage with `minijob node status {name}`"),
    };
    Some(format!("{first}; or move it with its data: `minijob volume move {key} NODE`"))
}

/// Returns the advice for the slot whose data is lost with `node`.
fn remedy_for_loss(state: &State, record: &JobRecord, group: &str, node: NodeId) -> String {
    let key = &record.key;
    let restore = format!("restore a backup with `minijob volume restore {key} --from FILE`");
    let lost = (0..record.count(group)).find(|index| record.bound_node(group, *index) == Some(node));
    let Some(index) = lost else { return restore };

    let slot = JobKey::new(&key.namespace, alloc_name(&key.name, group, index));
    let replace = format!("replace this replica with an empty one: `minijob volume release {slot}`");
    if state.has_working_primary(record, group) {
        return replace;
    }

    // Without a `primary` check, only the user knows whether the copies are replicas or shards.
    let has_healthy_peer = state.active_allocs(record, group).any(|alloc| alloc.is_passing());
    if has_healthy_peer && record.roles(group).is_none() {
        return format!("{restore}; if the copies replicate their data, {replace}");
    }

    // Suggest giving up the data only once the host cannot return.
    if is_replaced(state, node) && record.roles(group).is_none() {
        return format!("{restore}; without a backup, start it empty with `minijob volume release {slot}`");
    }
    restore
}

fn is_replaced(state: &State, node: NodeId) -> bool {
    state.nodes.get(&node).is_some_and(|node| node.is_replaced())
}

/// Returns the name of the bound node and the reason why the request does not fit there.
fn bound_node_problem<'s>(
    request: &Request,
    capacity: &ProposedCapacity<'s>,
    bound_node: NodeId,
) -> Option<(&'s str, FilterReason)> {
    let node = capacity.state.nodes.get(&bound_node)?;
    let row_index = capacity.table.index_of(bound_node)?;
    let reason = request.filter_reason(row_index, &capacity.table.row(row_index), capacity)?;
    Some((node.identity.name.as_str(), update_problem(request, capacity, bound_node).unwrap_or(reason)))
}

/// Returns why the outdated allocation on a node cannot be replaced there, if that allocation hides the reason by
/// excluding its own node.
fn update_problem(request: &Request, capacity: &ProposedCapacity<'_>, node: NodeId) -> Option<FilterReason> {
    let state = capacity.state;
    let record = state.jobs.get(&request.job).filter(|_| request.constraints.is_exclusive())?;
    let mut allocs = state.active_allocs(record, &request.group);
    let old = allocs.find(|alloc| alloc.node == node && !record.current().has_spec_of(alloc))?;

    let request = request.instead_of(state, record, old, &mut FeasibilityCache::default());
    let row_index = capacity.table.index_of(node)?;
    request.filter_reason(row_index, &capacity.table.row(row_index), capacity)
}
