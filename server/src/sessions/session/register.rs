//! Starts a session: the agent registers with the allocations it has and receives the complete desired set.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pki::{CertificateInfo, Member};
use prost::Message as _;
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{ClusterEpoch, Generation, LeaderEpoch, Revision};
use proto::model::{AllocStatus, NodeIdentity, Resources};
use proto::wire::v1::{self, agent_message, server_message};
use proto::wire::{BadMessage, agent, job, status};
use server_core::state::{Kind, Outcome, State, admission};
use tokio::time::{sleep, timeout};
use tonic::Streaming;

use super::super::Hub;
use super::super::desired::DesiredSet;
use super::super::hub::Outgoing;
use super::super::inbox::{self, Inbox};
use super::super::node_time::{FUTURE_MAX, NodeClock};
use super::admit::{Applicant, admit};
use super::fence_renewal::FenceRenewal;
use super::{Session, SessionEnd, check_key, message, superseded};
use crate::sessions::FIRST_MESSAGE_TIMEOUT;
use crate::sessions::inbox::STATUS_BYTES_MAX;

/// The oldest supported wire version of agents.
const WIRE_OLDEST: u32 = 1;
/// How long a connecting agent waits for this server to start a leader epoch before it is redirected.
const LEADER_EPOCH_TIMEOUT: Duration = Duration::from_secs(1);

/// The largest resources that an agent may report. Their sum over all nodes cannot overflow.
const RESOURCES_MAX: Resources = Resources { cpu_millis: 1 << 30, memory_bytes: 1 << 50 };

/// The most unknown allocations of a node whose jobs the servers learn.
const MAX_ORIGINS: usize = 300;
/// The total length of the volume names that the servers learn with them.
const ORIGIN_VOLUME_BYTES: usize = 16 << 10;

struct Registration {
    identity: NodeIdentity,
    allocs: Vec<(ClusterEpoch, AllocStatus, Resources)>,
}

/// Registers an agent and sends it the complete set.
pub(super) async fn open(
    hub: &Hub,
    certified: Option<CertificateInfo>,
    source: Option<IpAddr>,
    mut inbound: Streaming<v1::AgentMessage>,
    out: &Outgoing,
) -> Result<Session, SessionEnd> {
    let leader_epoch = wait_for_leader_epoch(hub).await.ok_or(SessionEnd::NotLeader)?;
    let hello = v1::Hello { revision: hub.cluster().snapshot().revision.0, leader_epoch: leader_epoch.0 };
    if out.try_send(Ok(v1::ServerMessage { kind: Some(server_message::Kind::Hello(hello)) })).is_err() {
        return Err(SessionEnd::Disconnected);
    }
    let first = timeout(FIRST_MESSAGE_TIMEOUT, inbound.message()).await;
    let first = first.map_err(|_| Error::invalid("an agent must register first, within 5s"))?;
    let Ok(Some(v1::AgentMessage { kind: Some(agent_message::Kind::Register(register)), wall_ms })) = first
    else {
        return Err(Error::invalid("an agent must register first").into());
    };
    let (position, seen) = (register.position, Revision(register.hello_revision));
    let claim = register.claim.clone().unwrap_or_default();
    let mut registration = read(register)?;
    tracing::Span::current().record("node", tracing::field::display(&registration.identity.name));
    let clock = NodeClock::new(wall_ms, hub.cluster().now());
    registration.allocs.iter_mut().for_each(|(_, status, _)| clock.convert_status(status));
    if let Some(certified) = &certified {
        check_identity(&registration.identity, &certified.member)?;
    }
    let agent_epoch = position.map(|at| ClusterEpoch(at.cluster_epoch)).filter(|id| id.0 != 0);
    check_cluster(&hub.cluster().snapshot(), agent_epoch)?;
    let (node, key) = (registration.identity.id, certified.map(|it| it.key));
    check_key(&hub.cluster().snapshot(), node, key)?;
    let reported: Vec<(ClusterEpoch, AllocStatus)> =
        registration.allocs.iter().map(|(of, status, _)| (*of, status.clone())).collect();
    let (identity, has_certificate) = (&registration.identity, key.is_some());
    if hub.instance_of(node) == Some(claim.instance) && claim.refused() == v1::Duplicate::Unspecified {
        // The probe of the abandoned session takes time.
        keep_lease(hub, identity);
    }
    let applicant = Applicant { identity, seen, claim: &claim, reported: &reported, source, has_certificate };
    admit(hub, &applicant, out).await?;
    keep_lease(hub, identity);
    let earlier = earlier_identities(&hub.cluster().snapshot(), identity);
    let generation = register_node(hub, registration, seen).await?;
    let entry = hub.insert_session(node, generation, claim.instance).ok_or_else(superseded)?;
    let state = hub.cluster().snapshot();
    hub.shared.leases.renew(&state, node, generation);
    let reported = reported.iter().map(|(of, status)| (*of, status));
    let mut session = Session {
        hub: hub.clone(),
        inbound,
        out: out.clone(),
        node,
        key,
        generation,
        leader_epoch,
        entry,
        desired: DesiredSet::new(node, state.epochs.current, reported),
        inbox: Inbox::new(hub.cluster().clone(), node, generation),
        base: state.revision,
        catalog: Default::default(),
        ingress: None,
        is_catalog_deferred: false,
        checked: Revision(0),
        fences: FenceRenewal::default(),
    };
    session.send(message::registered(&state, agent_epoch, node, &earlier))?;
    session.send_complete_set()?;
    hub.mark_registered(node, generation, out.clone());
    Ok(session)
}

/// Returns the stored identities that have the ID or the name of `identity`.
fn earlier_identities(state: &State, identity: &NodeIdentity) -> Vec<Arc<NodeIdentity>> {
    admission::contested(state, identity).into_iter().map(|node| node.identity.clone()).collect()
}

/// Rejects an agent whose node id or name differs from its certificate.
fn check_identity(claimed: &NodeIdentity, certified: &Member) -> Result<(), Error> {
    if (certified.id, &certified.name) == (claimed.id.0, &claimed.name) {
        return Ok(());
    }
    let message =
        format!("node {} ({}) does not match the certificate of {certified}", claimed.name, claimed.id);
    let hint = "start the agent with a new join token, so that it enrolls under its own name";
    Err(Error::forbidden(message).hint(hint))
}

/// Rejects an agent of another cluster before anything is written to the log. Such an agent would reject
/// these servers and keep registering. An agent that has never joined a cluster is accepted.
fn check_cluster(state: &State, agent_epoch: Option<ClusterEpoch>) -> Result<(), Error> {
    let Some(theirs) = agent_epoch else { return Ok(()) };
    if state.epochs.current == Some(theirs) || state.descends_from(theirs) {
        return Ok(());
    }
    let ours = state.epochs.current.unwrap_or(ClusterEpoch(0));
    let message = format!("this agent belongs to cluster {theirs}, these servers are cluster {ours}");
    let hint = "if a snapshot is about to be restored onto these servers, leave the agent running: it reconnects \
                after the restore. Otherwise, point it at its own cluster's servers. Only if that cluster will never be \
                restored, stop the agent and its tasks, and start it with an empty data directory";
    Err(Error::refused(message).hint(hint))
}

/// Returns this server's leader epoch, waiting briefly for one to start. Returns `None` immediately if
/// another server is the leader, because the node's lease is expiring there.
async fn wait_for_leader_epoch(hub: &Hub) -> Option<LeaderEpoch> {
    let (mut epochs, mut leadership) = (hub.cluster().leader_epochs(), hub.cluster().leadership());
    tokio::select! {
        _ = epochs.wait_for(Option::is_some) => {}
        _ = leadership.wait_for(|now| !now.is_leader && now.leader.is_some()) => return None,
        () = sleep(LEADER_EPOCH_TIMEOUT) => return None,
    }
    hub.cluster().leader_epoch()
}

/// Renews the lease of the node's previous session, so that it does not expire while the registration is
/// being committed.
fn keep_lease(hub: &Hub, identity: &NodeIdentity) {
    let state = hub.cluster().snapshot();
    let known = state.nodes.get(&identity.id).filter(|node| node.identity.machine_id == identity.machine_id);
    if let Some(node) = known {
        hub.shared.leases.renew(&state, identity.id, node.generation);
    }
}

async fn register_node(
    hub: &Hub,
    registration: Registration,
    seen: Revision,
) -> Result<Generation, SessionEnd> {
    let Registration { identity, mut allocs } = registration;
    drop_known_origins(&hub.cluster().snapshot(), &mut allocs);
    match hub.cluster().propose(Kind::RegisterNode { identity, reported: allocs, seen: Some(seen) }).await {
        Ok(Outcome::Registered { generation }) => Ok(generation),
        Ok(Outcome::Rejected(refusal)) => Err(Error::from(refusal).into()),
        Ok(_) => Err(Error::internal("the registration returned no session generation").into()),
        Err(error) if error.kind == ErrorKind::NotLeader => Err(SessionEnd::NotLeader),
        Err(error) => Err(error.into()),
    }
}

/// Keeps the origins of the unknown allocations only, so that the registration fits into one command.
fn drop_known_origins(state: &State, allocs: &mut [(ClusterEpoch, AllocStatus, Resources)]) {
    let (mut kept, mut volume_bytes) = (0, 0);
    for (_, status, _) in allocs {
        if status.state.is_terminal() || state.allocs.get(status.id).is_some() || kept == MAX_ORIGINS {
            status.origin = None;
        } else if let Some(origin) = &mut status.origin {
            kept += 1;
            origin.volumes.retain(|volume| {
                volume_bytes += volume.name().len();
                volume_bytes <= ORIGIN_VOLUME_BYTES
            });
        }
    }
}

fn read(register: v1::Register) -> Result<Registration, Error> {
    if register.wire < WIRE_OLDEST {
        let message = format!(
            "this agent speaks wire version {}, these servers understand {WIRE_OLDEST} and newer: update the agent",
            register.wire
        );
        return Err(Error::refused(message));
    }
    let v1::Register { identity, mut allocs, .. } = register;
    shorten_all(&mut allocs);
    let bad = |bad: BadMessage| Error::invalid(bad.to_string());
    let identity = identity.ok_or_else(|| Error::invalid("the registration has no node identity"))?;
    let identity = agent::identity_from_wire(identity).map_err(bad)?;
    let allocs: Vec<_> =
        allocs.into_iter().map(reported_alloc_from_wire).collect::<Result<_, _>>().map_err(bad)?;
    let is_plausible = |resources: Resources| RESOURCES_MAX.minus(resources).is_some();
    if !is_plausible(identity.capacity) || !allocs.iter().all(|(_, _, resources)| is_plausible(*resources)) {
        return Err(Error::invalid("the node reports more than a million cores or 1 PiB of memory"));
    }
    let leaving = identity.leaving.map(|deadline| deadline.min(FUTURE_MAX));
    Ok(Registration { identity: NodeIdentity { leaving, ..identity }, allocs })
}

/// Drops task output if the reported allocations might not fit into one command. They cannot be split across
/// commands, because an allocation that is missing from a registration counts as gone.
fn shorten_all(held: &mut [v1::ReportedAlloc]) {
    let bytes: usize = held.iter().map(v1::ReportedAlloc::encoded_len).sum();
    if bytes > STATUS_BYTES_MAX / 2 {
        held.iter_mut().filter_map(|held| held.status.as_mut()).for_each(inbox::shorten);
    }
}

fn reported_alloc_from_wire(
    held: v1::ReportedAlloc,
) -> Result<(ClusterEpoch, AllocStatus, Resources), BadMessage> {
    let report = held.status.ok_or(BadMessage { field: "status" })?;
    let resources = held.resources.map(job::resources_from_wire).unwrap_or_default();
    Ok((ClusterEpoch(held.cluster_epoch), status::from_wire(report)?, resources))
}
