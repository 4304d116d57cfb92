//! Builds messages to an agent. Every allocation set carries the position of the state that it was built
//! from.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use proto::ids::{ClusterEpoch, NodeId, Revision};
use proto::model::NodeIdentity;
use proto::time::millis;
use proto::wire::v1::{self, server_message::Kind};
use server_core::state::State;

use super::super::Hub;
use super::super::desired::Delta;

/// Bytes of assignments or catalog updates per message. Most sets fit into one message, well below the limit of the agent.
const SESSION_MESSAGE_BYTES: usize = 1 << 20;

pub fn position(state: &State) -> v1::Position {
    v1::Position {
        cluster_epoch: state.epochs.current.map_or(0, |id| id.0),
        leader_epoch: state.leader_epoch.map_or(0, |record| record.epoch.0),
        revision: state.revision.0,
    }
}

/// Builds the response to a registration. If the agent knows an earlier cluster epoch that this one was
/// restored from, the response names it as the predecessor. `earlier` holds the identities that had the ID or
/// the name of `node` before the registration.
pub(super) fn registered(
    state: &State,
    agent_epoch: Option<ClusterEpoch>,
    node: NodeId,
    earlier: &[Arc<NodeIdentity>],
) -> Kind {
    let previous = agent_epoch.filter(|known| state.descends_from(*known)).or(state.epochs.previous);
    let executors = earlier.iter().filter_map(|it| it.attributes.get(NodeIdentity::EXECUTOR));
    Kind::Registered(v1::Registered {
        position: Some(position(state)),
        previous_cluster_epoch: previous.map_or(0, |id| id.0),
        replaced_nodes: earlier.iter().filter(|it| it.id != node).map(|it| it.id.0).collect(),
        earlier_executors: executors.cloned().collect(),
        heartbeat_ms: millis(state.settings.heartbeat),
        node_timeout_ms: millis(state.settings.node_timeout),
    })
}

/// Builds the response to a heartbeat. `state` must be the state that renewed the lease, so that the agent
/// learns of a shorter timeout as soon as it applies.
pub fn heartbeat_ack(hub: &Hub, state: &State, boottime_ms: u64) -> v1::HeartbeatAck {
    v1::HeartbeatAck {
        servers: hub.cluster().raft().members().into_iter().map(|status| status.member.addr).collect(),
        boottime_ms,
        heartbeat_ms: millis(state.settings.heartbeat),
        node_timeout_ms: millis(state.settings.node_timeout),
    }
}

/// Builds a redirect to the leader. The address is empty if there is no leader, or if this server is still
/// establishing leadership.
pub(super) fn redirect(hub: &Hub) -> v1::ServerMessage {
    let leadership = hub.cluster().leadership();
    let now = leadership.borrow();
    let leader = now.leader.clone().filter(|_| !now.is_leader).unwrap_or_default();
    v1::ServerMessage { kind: Some(Kind::Redirect(v1::Redirect { leader })) }
}

/// Builds the complete set, split into as many messages as necessary.
///
/// Each part is a valid set, because omitted allocations keep running. All parts but the last set `more`,
/// because a rebooted agent starts nothing until it has the whole set.
pub fn complete(state: &State, delta: Delta) -> Vec<Kind> {
    let parts = parts(delta);
    let last = parts.len() - 1;
    let set = |(at, part)| v1::CompleteSet { more: at < last, ..complete_part(state, part) };
    parts.into_iter().enumerate().map(|part| Kind::Complete(set(part))).collect()
}

/// Builds an increment to the set at revision `base`. Any overflow follows as sets at the same position,
/// because the agent would treat a second increment to the same revision as a duplicate.
pub fn increment(state: &State, base: Revision, delta: Delta) -> Vec<Kind> {
    let mut parts = parts(delta).into_iter();
    let first = parts.next().map(|part| {
        Kind::Increment(v1::Increment {
            position: Some(position(state)),
            base: base.0,
            assignments: part.assignments,
            released: part.released,
        })
    });
    first.into_iter().chain(parts.map(|part| Kind::Complete(complete_part(state, part)))).collect()
}

pub(super) fn complete_part(state: &State, part: Delta) -> v1::CompleteSet {
    let Delta { assignments, released } = part;
    v1::CompleteSet { position: Some(position(state)), assignments, released, more: false }
}

/// Builds the messages for a batch of catalog updates. Returns none for an empty batch.
pub(super) fn catalog(position: v1::Position, updates: Vec<Bytes>) -> Vec<Kind> {
    let (mut parts, mut open, mut bytes) = (Vec::new(), Vec::new(), 0);
    let mut updates = updates.into_iter().peekable();
    while let Some(update) = updates.next() {
        bytes += update.len();
        open.push(update);
        let more = updates.peek().is_some();
        if bytes >= SESSION_MESSAGE_BYTES || !more {
            let updates = std::mem::take(&mut open);
            parts.push(Kind::Catalog(v1::CatalogPart { position: Some(position), updates, more }));
            bytes = 0;
        }
    }
    parts
}

/// Splits a delta into message-sized parts. Always returns at least one.
fn parts(delta: Delta) -> Vec<Delta> {
    let mut parts = Vec::new();
    let mut open = Delta { assignments: Vec::new(), released: delta.released };
    let mut bytes = 0;
    for assignment in delta.assignments {
        let size = assignment.encoded_len();
        if bytes + size > SESSION_MESSAGE_BYTES && !open.assignments.is_empty() {
            parts.push(std::mem::take(&mut open));
            bytes = 0;
        }
        bytes += size;
        open.assignments.push(assignment);
    }
    parts.push(open);
    parts
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn large(id: u64) -> v1::Assignment {
        let meta = BTreeMap::from([("text".to_owned(), "x".repeat(SESSION_MESSAGE_BYTES * 2 / 3))]);
        let spec = v1::AllocSpec { meta, ..Default::default() };
        v1::Assignment {
            alloc_id: id,
            desired_status: v1::DesiredStatus::Run.into(),
            spec: Some(spec),
            ..Default::default()
        }
    }

    #[test]
    fn large_increment_overflows_into_sets_at_same_position() {
        let delta = Delta { assignments: (1..4).map(large).collect(), released: vec![9] };
        let state = State { revision: Revision(7), ..State::default() };
        let sent = increment(&state, Revision(5), delta);
        let [Kind::Increment(first), Kind::Complete(second), Kind::Complete(third)] = &sent[..] else {
            panic!("{} messages of other kinds", sent.len())
        };
        assert_eq!((first.base, first.released.as_slice()), (5, [9].as_slice()));
        assert!([&first.position, &second.position, &third.position].iter().all(|at| **at == first.position));
        let ids: Vec<u64> = [&first.assignments, &second.assignments, &third.assignments]
            .iter()
            .flat_map(|list| list.iter().map(|one| one.alloc_id))
            .collect();
        assert_eq!(ids, [1, 2, 3]);
    }

    #[test]
    fn only_the_last_part_clears_the_more_flag() {
        let delta = Delta { assignments: (1..4).map(large).collect(), released: Vec::new() };
        let parts = complete(&State::default(), delta);
        let more: Vec<bool> =
            parts.iter().map(|part| matches!(part, Kind::Complete(set) if set.more)).collect();
        assert_eq!(more, [true, true, false]);
    }

    #[test]
    fn large_catalog_is_split_and_an_empty_batch_is_not_sent() {
        let row = Bytes::from(vec![0; SESSION_MESSAGE_BYTES / 2]);
        let parts = catalog(v1::Position::default(), vec![row; 5]).into_iter().map(|part| match part {
            Kind::Catalog(part) => (part.updates.len(), part.more),
            other => panic!("{other:?}"),
        });
        assert_eq!(parts.collect::<Vec<_>>(), [(2, true), (2, true), (1, false)]);
        assert_eq!(catalog(v1::Position::default(), Vec::new()), []);
    }

    #[test]
    fn empty_set_is_still_sent() {
        assert_eq!(complete(&State::default(), Delta::default()).len(), 1);
    }
}
