//! The node list and node status documents.

use proto::ids::NodeId;
use proto::model::MonitoredState;
use proto::names::alloc_name;
use proto::view::{AllocView, DrainState, DrainView, NodeList, NodeStatus, NodeView, SlotView};
use server_core::state::{Drain, NodeRecord, State};

use super::alloc::alloc;
use super::job::TAILS_SHOWN_BYTES;

const EVENTS_OF_NODE: usize = 20;

/// Builds the list of all nodes, sorted by name.
#[must_use]
pub fn node_list(state: &State) -> NodeList {
    let mut items: Vec<NodeView> = state.nodes.values().map(|record| node(state, record)).collect();
    items.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    NodeList { items, next: None, revision: state.revision, warnings: Vec::new() }
}

/// Builds the detailed status of a node, with its allocations and recent events.
#[must_use]
pub fn node_status(state: &State, record: &NodeRecord) -> NodeStatus {
    let here = state.allocs_on(record);
    let mut running: Vec<AllocView> =
        here.filter(|here| !here.is_terminal()).map(|here| alloc(state, here)).collect();
    running.sort_by(|a, b| (&a.namespace, &a.name, a.id).cmp(&(&b.namespace, &b.name, b.id)));
    let mut budget = TAILS_SHOWN_BYTES;
    running = running.into_iter().map(|row| super::job::limit_output(row, &mut budget)).collect();
    let mut events: Vec<_> =
        state.events.of_node(record.identity.id).map(|one| super::event(state, one)).collect();
    events.drain(..events.len().saturating_sub(EVENTS_OF_NODE));
    let waiting = waiting(state, record.identity.id);
    let mut monitored = record.monitored.to_vec();
    monitored.sort_by_key(|one| one.state != MonitoredState::Down);
    let drain_blockers = server_core::health::drain_blockers(state, record);
    let evacuation = state.volumes.evacuation(record.identity.id).map(|_| {
        state
            .evacuation_wait(record.identity.id)
            .unwrap_or_else(|| "moving the volumes to other nodes".to_owned())
    });
    NodeStatus {
        node: node(state, record),
        running,
        waiting,
        drain_blockers,
        evacuation,
        monitored,
        events,
        revision: state.revision,
    }
}

/// Returns the desired slots that are bound to `node` and have no allocation.
fn waiting(state: &State, node: NodeId) -> Vec<SlotView> {
    let mut waiting = Vec::new();
    for (key, record) in state.jobs.iter().filter(|(_, record)| !record.stopped) {
        let bindings = record.volumes.iter();
        let here = bindings.filter(|(group, index, _)| record.bound_node(group, *index) == Some(node));
        let free = here.filter(|(group, index, _)| record.occupant_of(group, *index).is_none());
        let desired = free.filter(|(group, index, _)| record.has_slot(group, *index));
        waiting.extend(desired.map(|(group, index, _)| SlotView {
            namespace: key.namespace.clone(),
            name: alloc_name(&key.name, group, index),
        }));
    }
    waiting
}

#[must_use]
pub fn node(state: &State, record: &NodeRecord) -> NodeView {
    let runs = |id: &&proto::ids::AllocId| state.allocs.get(**id).is_some_and(|alloc| !alloc.is_terminal());
    NodeView {
        id: record.identity.id,
        name: record.identity.name.clone(),
        address: record.identity.address.clone(),
        liveness: record.liveness,
        eligibility: record.eligibility,
        version: record.identity.version.clone(),
        capacity: record.identity.capacity,
        used: record.used,
        usage: None,
        allocs: u32::try_from(record.allocs.iter().filter(runs).count()).unwrap_or(u32::MAX),
        since: record.since,
        awaits_report: state.awaits_report(record),
        attributes: record.identity.attributes.clone(),
        failure_domain: record.identity.failure_domain.clone(),
        drain: record.drain.as_ref().map(|one| drain(record, one)),
    }
}

fn drain(record: &NodeRecord, drain: &Drain) -> DrainView {
    DrainView {
        state: if drain.completed_at.is_some() { DrainState::Drained } else { DrainState::Draining },
        by: drain.actor.clone(),
        message: drain.message.clone(),
        started_at: drain.started_at,
        deadline: drain.deadline,
        overdue: drain.overdue,
        remaining: u32::try_from(record.alloc_count).unwrap_or(u32::MAX),
        complete_at: drain.completed_at,
        maintenance_timeout_ms: proto::time::millis(drain.maintenance_timeout),
        maintenance_until: record.maintenance_until.unwrap_or(drain.started_at),
    }
}
