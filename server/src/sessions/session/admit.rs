//! Holds a registration until it is known whether another agent uses the same node ID or name, and refuses purged nodes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use proto::error::Error;
use proto::ids::{ClusterEpoch, NodeId, Revision};
use proto::model::{AllocStatus, NodeIdentity};
use proto::view::{AuditEntry, AuditResult};
use proto::wire::v1::{self, server_message};
use server_core::state::State;
use server_core::state::admission::{self, Admission, Claim, Duplicate, Presence};
use tokio::time::{Instant, sleep};

use super::super::Hub;
use super::super::desired::stops_for_refused;
use super::super::hub::Outgoing;
use super::{SessionEnd, message, superseded};
use crate::cluster::Actor;

/// How long a registration is held before the agent must try again. The agent gives up after 10 s.
const HOLD_MAX: Duration = Duration::from_secs(7);
/// The pause between two decisions about a held registration.
const HOLD_POLL: Duration = Duration::from_millis(100);
/// How long the session of another process may take to respond to one probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a session of the same instance. It was almost always abandoned, and the node's lease is
/// running out. It responds only if the process was cloned with a memory snapshot.
const OWN_PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// The part of a data directory's path that is stored in a message.
const PATH_CHARS_MAX: usize = 300;

/// An agent that wants to register.
pub(super) struct Applicant<'a> {
    pub(super) identity: &'a NodeIdentity,
    /// The revision in the greeting.
    pub(super) seen: Revision,
    pub(super) claim: &'a v1::Claim,
    pub(super) reported: &'a [(ClusterEpoch, AllocStatus)],
    /// The source address of the connection. A clone may advertise the address of its original.
    pub(super) source: Option<IpAddr>,
    pub(super) has_certificate: bool,
}

/// Returns once the agent may register. Neither the session nor the lease of a connected agent is affected.
pub(super) async fn admit(hub: &Hub, applicant: &Applicant<'_>, out: &Outgoing) -> Result<(), SessionEnd> {
    let refused = match applicant.claim.refused() {
        v1::Duplicate::Unspecified => None,
        v1::Duplicate::NodeId => Some(Duplicate::NodeId),
        v1::Duplicate::Name => Some(Duplicate::Name),
    };
    let (claim, until) = (Claim { is_copy: applicant.claim.is_copy, refused }, Instant::now() + HOLD_MAX);
    loop {
        let (state, mut probed) = (hub.cluster().snapshot(), BTreeMap::new());
        let contested = admission::contested(&state, applicant.identity);
        for node in contested.iter().filter(|node| node.is_up()).map(|node| node.identity.id) {
            probed.insert(node, probe(hub, node, applicant.claim.instance).await);
        }
        if out.is_closed() {
            return Err(SessionEnd::Disconnected);
        }
        if hub.cluster().leader_epoch().is_none() {
            return Err(SessionEnd::NotLeader);
        }
        // A delayed registration would otherwise mistake the newer session of its own agent for a duplicate.
        let current = hub.cluster().snapshot().nodes.get(&applicant.identity.id).map(|node| node.registered);
        if current.is_some_and(|registered| applicant.seen < registered) {
            return Err(superseded().into());
        }
        let presence = |node| probed.get(&node).copied().unwrap_or(Presence::Silent);
        match admission::decide(&state, applicant.identity, claim, proto::time::now(), presence) {
            Admission::Accept => return check_enrollment(hub, &state, applicant, out),
            Admission::Wait(_) if Instant::now() < until => sleep(HOLD_POLL).await,
            Admission::Wait(node) => {
                let message = format!("node {node} has the same ID or name and is not responding");
                let hint = "this agent registers when the lease of that node has expired";
                return Err(Error::unavailable(message).hint(hint).into());
            }
            Admission::Refuse { node, duplicate, is_confirmed } => {
                let refused = refusal(&state, applicant, node, duplicate, is_confirmed);
                hub.shared.duplicates.report(hub.cluster(), node, &refused.message).await;
                return Err(refuse(out, refused));
            }
        }
    }
}

/// Refuses an agent whose enrollment has ended. It still gets the stops for its removed allocations, which would
/// otherwise keep running beside their replacements.
fn check_enrollment(
    hub: &Hub,
    state: &State,
    applicant: &Applicant<'_>,
    out: &Outgoing,
) -> Result<(), SessionEnd> {
    let NodeIdentity { id, name, .. } = applicant.identity;
    let Some(rejection) = state.reject_ended_enrollment(*id, name) else { return Ok(()) };
    let message = format!("{}; {}", rejection.message, rejection.hint);
    let actor = Actor::new(format!("agent `{name}`"), applicant.source.map(|source| source.to_canonical()));
    let entry = actor.entry("agent register", format!("{name} ({id})"));
    let entry = AuditEntry { result: AuditResult::Denied, message: rejection.message, ..entry };
    hub.cluster().audit_later(entry);
    let stops = Some(stops(state, applicant, false));
    Err(refuse(out, v1::Refused { message, stops, must_enroll: true, ..v1::Refused::default() }))
}

fn refuse(out: &Outgoing, refused: v1::Refused) -> SessionEnd {
    out.try_send(Ok(v1::ServerMessage { kind: Some(server_message::Kind::Refused(refused)) })).ok();
    SessionEnd::Disconnected
}

fn stops(state: &State, applicant: &Applicant<'_>, is_clone: bool) -> v1::CompleteSet {
    let stops = stops_for_refused(state, applicant.identity.id, applicant.reported, is_clone);
    v1::CompleteSet { more: true, ..message::complete_part(state, stops) }
}

async fn probe(hub: &Hub, node: NodeId, instance: u64) -> Presence {
    let Some(connected) = hub.instance_of(node) else { return Presence::Absent };
    let is_own = connected == instance;
    if hub.ping(node, if is_own { OWN_PROBE_TIMEOUT } else { PROBE_TIMEOUT }).await {
        return Presence::Responding;
    }
    match hub.instance_of(node) {
        Some(connected) if connected != instance => Presence::Silent,
        _ => Presence::Absent,
    }
}

fn refusal(
    state: &State,
    applicant: &Applicant<'_>,
    node: NodeId,
    duplicate: Duplicate,
    is_confirmed: bool,
) -> v1::Refused {
    let is_clone = duplicate == Duplicate::NodeId && is_confirmed;
    let stored = match duplicate {
        _ if !is_confirmed => v1::Duplicate::Unspecified,
        Duplicate::NodeId => v1::Duplicate::NodeId,
        Duplicate::Name => v1::Duplicate::Name,
    };
    let original = state.nodes.get(&node).map_or(applicant.identity, |record| &record.identity);
    v1::Refused {
        duplicate: stored.into(),
        message: explain(applicant, original, duplicate),
        stops: Some(stops(state, applicant, is_clone)),
        must_enroll: false,
    }
}

/// Describes the cause and the remedy. The text is the same for every attempt of one duplicate.
fn explain(applicant: &Applicant<'_>, original: &NodeIdentity, duplicate: Duplicate) -> String {
    let NodeIdentity { name, address, .. } = applicant.identity;
    let source = applicant.source.map(|source| source.to_canonical().to_string()).filter(|it| it != address);
    let source = source.map(|source| format!(", connecting from {source}")).unwrap_or_default();
    let dir: String =
        applicant.claim.data_dir.chars().filter(|c| !c.is_control()).take(PATH_CHARS_MAX).collect();
    let (node, at) = (&original.name, &original.address);
    let key = if applicant.has_certificate { ", and with a join token so that it can enroll" } else { "" };
    let token = format!(". A replacement needs a token from `minijob join-token create --node {node}`");
    let token = if applicant.has_certificate { token.as_str() } else { "" };
    let agent = format!("the agent {name} at {address} (data directory {dir}{source}) was refused");
    match duplicate {
        Duplicate::NodeId => format!(
            "{agent}: it has the node ID of node {node} at {at}, as a cloned VM or a copied data directory does. To \
             make it a new node, delete {dir}/node_id and restart it with a --name of its own{key}. To let it \
             replace {node}, shut that node down; if it is still refused a minute later, delete that file and \
             restart it with --name {node}{token}"
        ),
        Duplicate::Name => format!(
            "{agent}: its name is taken by the node at {at}. Restart it with another --name{key}. To let it replace \
             {node}, shut that node down{token}"
        ),
    }
}
