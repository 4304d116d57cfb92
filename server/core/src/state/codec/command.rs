//! Commands: what the log holds.

use std::time::Duration;

use prost::Message as _;
use proto::ids::{
    AllocId, Generation, Incarnation, JobKey, JobVersion, NodeId, RequestId, Revision, ServerId,
};
use proto::model::{AllocStatus, Eligibility, Liveness, Neighbour, NodeIdentity, Resources};
use proto::time::{Timestamp, millis};
use proto::wire::{BadMessage, agent, job, neighbour, status, v1};

use super::members::{
    authority_from_wire, authority_to_wire, deny_from_wire, deny_to_wire, token_from_wire, token_to_wire,
};
use super::settings::{change_from_wire, change_to_wire, settings_from_wire, settings_to_wire};
use super::stops::{stop_from_wire, stop_to_wire};
use super::{BadRecord, check_version, from_json, health, json_of, need};
use crate::state::images::Digests;
use crate::state::{
    Command, DecidingScore, DrainStep, Gc, Kind, LivenessChange, MAX_CLUSTER_VERSION, PlaceReason, Plan,
    PlanItem, PlanRun, PlanStop, PlanUpdate, PlanWait, RunnerUp,
};

/// Writes a command as bytes for the log.
#[must_use]
pub fn encode_command(command: &Command) -> Vec<u8> {
    v1::Command { kind: Some(kind_to_wire(&command.kind)), ..header(command) }.encode_to_vec()
}

/// All but what is asked for, which is behind it.
pub(super) fn header(command: &Command) -> v1::Command {
    let request =
        if command.request.is_none() { Vec::new() } else { command.request.0.to_be_bytes().to_vec() };
    v1::Command {
        now_ms: command.now.0,
        request_id: request.into(),
        actor: command.actor.clone(),
        kind: None,
    }
}

/// Reads a command from the log.
///
/// # Errors
/// [`BadRecord`] when the bytes are no command that this version knows. A server that meets one must stop: applying
/// the rest without it would make it differ from its peers.
pub fn decode_command(bytes: &[u8]) -> Result<Command, BadRecord> {
    decode_command_up_to(bytes, MAX_CLUSTER_VERSION)
}

/// Decodes a command as a binary would whose maximum cluster version is `supported`.
pub(super) fn decode_command_up_to(bytes: &[u8], supported: u32) -> Result<Command, BadRecord> {
    let command = v1::Command::decode(bytes)?;
    let request = match command.request_id.as_ref() {
        [] => RequestId::default(),
        bytes => RequestId(u128::from_be_bytes(need(bytes.try_into().ok(), "request_id")?)),
    };
    let kind = kind_from_wire(need(command.kind, "kind")?)?;
    if let Kind::RaiseClusterVersion(version) = kind {
        check_version(version, supported)?;
    }
    Ok(Command { now: Timestamp(command.now_ms), request, actor: command.actor, kind })
}

/// What an agent holds: the incarnation it was placed in, what it is, what it takes.
type Held = (Incarnation, AllocStatus, Resources);

fn reign_to_wire(server: ServerId, boot_nonce: u64, incarnation: Incarnation) -> v1::BeginReign {
    v1::BeginReign { server: server.0, boot_nonce, incarnation: incarnation.0 }
}

fn refresh_to_wire(allocs: &[AllocId]) -> v1::RefreshAllocs {
    v1::RefreshAllocs { allocs: allocs.iter().map(|id| id.0).collect() }
}

fn ids(numbers: Vec<u64>) -> Vec<AllocId> {
    numbers.into_iter().map(AllocId).collect()
}

pub(super) fn kind_to_wire(kind: &Kind) -> v1::command::Kind {
    use v1::command::Kind as Wire;
    match kind {
        Kind::BeginReign { server, boot_nonce, incarnation } => {
            Wire::BeginReign(reign_to_wire(*server, *boot_nonce, *incarnation))
        }
        Kind::PutJob { job, expected, message } => Wire::PutJob(v1::PutJob {
            job: Some(job::to_wire(job)),
            expected_version: expected.map(|version| version.0),
            message: message.clone(),
        }),
        Kind::StopJob { key, purge } => Wire::StopJob(stop_job_to_wire(key, *purge)),
        Kind::ScaleJob { key, group, count } => Wire::ScaleJob(scale_to_wire(key, group, *count)),
        Kind::StartJob { key } => Wire::StartJob(start_to_wire(key)),
        Kind::RevertJob { key, to } => Wire::RevertJob(revert_to_wire(key, *to)),
        Kind::RestartJob { key, at_once } => Wire::RestartJob(restart_to_wire(key, *at_once)),
        Kind::RenewImages { key, at_once, digests } => {
            Wire::RenewImages(renew_to_wire(key, *at_once, digests))
        }
        Kind::RestartAlloc { alloc } => Wire::RestartAlloc(v1::RestartAlloc { alloc: alloc.0 }),
        Kind::RefreshAllocs(allocs) => Wire::RefreshAllocs(refresh_to_wire(allocs)),
        Kind::PutNeighbours { node, generation, all } => {
            Wire::PutNeighbours(neighbours_to_wire(*node, *generation, all))
        }
        Kind::NoteHealth(jobs) => Wire::NoteHealth(health::note_to_wire(jobs)),
        Kind::ChangeAlerts(change) => Wire::ChangeAlerts(v1::ChangeAlerts { json: json_of(&**change) }),
        Kind::MoveData { key, group, index, to } => {
            Wire::MoveData(data_to_wire(key, group.as_ref(), *index, *to))
        }
        Kind::DrainNode { node, step } => Wire::DrainNode(drain_to_wire(*node, step)),
        Kind::PurgeNode { node } => Wire::PurgeNode(v1::PurgeNode { node: node.0 }),
        Kind::ApplyPlan(plan) => Wire::ApplyPlan(plan_to_wire(plan)),
        Kind::RegisterNode { identity, held, seen } => {
            Wire::RegisterNode(register_to_wire(identity, held, *seen))
        }
        Kind::NodeLiveness(list) => Wire::NodeLiveness(leases_to_wire(list)),
        Kind::NodeEligibility { node, eligibility } => {
            let eligible = *eligibility == Eligibility::Eligible;
            Wire::NodeEligibility(v1::NodeEligibility { node: node.0, eligible })
        }
        Kind::AllocStatus { node, generation, statuses } => {
            let statuses = statuses.iter().map(status::to_wire).collect();
            Wire::AllocStatus(v1::PutAllocStatus { node: node.0, generation: generation.0, statuses })
        }
        Kind::PutHealth { healthy } => Wire::PutHealth(believed_to_wire(healthy)),
        Kind::PutSettings(settings) => {
            Wire::PutSettings(v1::PutSettings { settings: Some(settings_to_wire(settings)) })
        }
        Kind::RestoreChunk { upload, offset, data } => {
            Wire::RestoreChunk(v1::RestoreChunk { upload: *upload, offset: *offset, data: data.clone() })
        }
        Kind::Restore { upload, bytes, incarnation, force } => {
            Wire::Restore(restore_to_wire(*upload, *bytes, *incarnation, *force))
        }
        Kind::SetSettings(list) => {
            Wire::SetSettings(v1::SetSettings { changes: list.iter().map(change_to_wire).collect() })
        }
        Kind::Gc(gc) => Wire::Gc(v1::Gc { allocs: gc.allocs.iter().map(|id| id.0).collect() }),
        Kind::PutAuthority(authority) => {
            Wire::PutAuthority(v1::PutAuthority { authority: Some(authority_to_wire(authority)) })
        }
        Kind::PutOperatorToken(token) => {
            Wire::PutOperatorToken(v1::PutOperatorToken { token: Some(token_to_wire(token)) })
        }
        Kind::DenyMember { id, denied } => Wire::DenyMember(deny_to_wire(*id, denied.as_ref())),
        Kind::HoldLost(nodes) => {
            Wire::HoldLost(v1::HoldLost { nodes: nodes.iter().map(|node| node.0).collect() })
        }
        Kind::ReleaseLost => Wire::ReleaseLost(v1::ReleaseLost {}),
        Kind::RaiseClusterVersion(version) => {
            Wire::RaiseClusterVersion(v1::RaiseClusterVersion { version: *version })
        }
    }
}

fn kind_from_wire(kind: v1::command::Kind) -> Result<Kind, BadMessage> {
    use v1::command::Kind as Wire;
    Ok(match kind {
        Wire::BeginReign(begin) => Kind::BeginReign {
            server: ServerId(begin.server),
            boot_nonce: begin.boot_nonce,
            incarnation: Incarnation(begin.incarnation),
        },
        Wire::PutJob(put) => Kind::PutJob {
            job: Box::new(job::from_wire(need(put.job, "job")?)?),
            expected: put.expected_version.map(JobVersion),
            message: put.message,
        },
        Wire::StopJob(stop) => {
            Kind::StopJob { key: JobKey::new(stop.namespace, stop.name), purge: stop.purge }
        }
        Wire::ScaleJob(scale) => Kind::ScaleJob {
            key: JobKey::new(scale.namespace, scale.name),
            group: scale.group,
            count: scale.count,
        },
        Wire::StartJob(start) => Kind::StartJob { key: JobKey::new(start.namespace, start.name) },
        Wire::RevertJob(revert) => {
            Kind::RevertJob { key: JobKey::new(revert.namespace, revert.name), to: JobVersion(revert.to) }
        }
        Wire::RestartJob(restart) => restart_from_wire(restart),
        Wire::RenewImages(renew) => renew_from_wire(renew),
        Wire::RestartAlloc(restart) => Kind::RestartAlloc { alloc: AllocId(restart.alloc) },
        Wire::RefreshAllocs(refresh) => Kind::RefreshAllocs(ids(refresh.allocs)),
        Wire::PutNeighbours(put) => neighbours_from_wire(put)?,
        Wire::NoteHealth(note) => Kind::NoteHealth(health::note_from_wire(note)?),
        Wire::ChangeAlerts(change) => Kind::ChangeAlerts(Box::new(from_json(&change.json, "change_alerts")?)),
        Wire::MoveData(moved) => data_from_wire(moved),
        Wire::DrainNode(drain) => {
            Kind::DrainNode { node: NodeId(drain.node), step: drain_from_wire(need(drain.step, "step")?) }
        }
        Wire::HoldLost(hold) => Kind::HoldLost(hold.nodes.into_iter().map(NodeId).collect()),
        Wire::ReleaseLost(v1::ReleaseLost {}) => Kind::ReleaseLost,
        Wire::RaiseClusterVersion(raise) => Kind::RaiseClusterVersion(raise.version),
        Wire::PurgeNode(purge) => Kind::PurgeNode { node: NodeId(purge.node) },
        Wire::ApplyPlan(plan) => Kind::ApplyPlan(plan_from_wire(plan)?),
        Wire::RegisterNode(register) => Kind::RegisterNode {
            identity: agent::identity_from_wire(need(register.identity, "identity")?)?,
            held: register.held.into_iter().map(held_from_wire).collect::<Result<_, _>>()?,
            seen: register.seen.map(Revision),
        },
        Wire::NodeLiveness(list) => {
            Kind::NodeLiveness(list.changes.into_iter().map(|change| liveness_from_wire(&change)).collect())
        }
        Wire::NodeEligibility(node) => Kind::NodeEligibility {
            node: NodeId(node.node),
            eligibility: if node.eligible { Eligibility::Eligible } else { Eligibility::Cordoned },
        },
        Wire::AllocStatus(put) => statuses_from_wire(put)?,
        Wire::PutHealth(put) => Kind::PutHealth { healthy: put.healthy.into_iter().map(AllocId).collect() },
        Wire::PutSettings(put) => Kind::PutSettings(settings_from_wire(&need(put.settings, "settings")?)),
        Wire::SetSettings(set) => {
            Kind::SetSettings(set.changes.iter().map(change_from_wire).collect::<Result<_, _>>()?)
        }
        Wire::PutAuthority(put) => Kind::PutAuthority(authority_from_wire(need(put.authority, "authority")?)),
        Wire::DenyMember(deny) => deny_from_wire(deny),
        Wire::PutOperatorToken(put) => Kind::PutOperatorToken(token_from_wire(&need(put.token, "token")?)?),
        Wire::RestoreChunk(chunk) => {
            Kind::RestoreChunk { upload: chunk.upload, offset: chunk.offset, data: chunk.data }
        }
        Wire::Restore(restore) => restore_from_wire(&restore),
        Wire::Gc(gc) => Kind::Gc(Gc { allocs: gc.allocs.into_iter().map(AllocId).collect() }),
    })
}

fn neighbours_to_wire(node: NodeId, generation: Generation, all: &[Neighbour]) -> v1::PutNeighbours {
    let all = all.iter().map(neighbour::to_wire).collect();
    v1::PutNeighbours { node: node.0, generation: generation.0, all }
}

fn neighbours_from_wire(put: v1::PutNeighbours) -> Result<Kind, BadMessage> {
    let all = put.all.into_iter().map(neighbour::from_wire).collect::<Result<_, _>>()?;
    Ok(Kind::PutNeighbours { node: NodeId(put.node), generation: Generation(put.generation), all })
}

fn statuses_from_wire(put: v1::PutAllocStatus) -> Result<Kind, BadMessage> {
    let statuses = put.statuses.into_iter().map(status::from_wire).collect::<Result<_, _>>()?;
    Ok(Kind::AllocStatus { node: NodeId(put.node), generation: Generation(put.generation), statuses })
}

fn leases_to_wire(changes: &[LivenessChange]) -> v1::NodeLiveness {
    v1::NodeLiveness { changes: changes.iter().map(liveness_to_wire).collect() }
}

fn believed_to_wire(healthy: &[AllocId]) -> v1::PutHealth {
    v1::PutHealth { healthy: healthy.iter().map(|id| id.0).collect() }
}

fn start_to_wire(key: &JobKey) -> v1::StartJob {
    v1::StartJob { namespace: key.namespace.clone(), name: key.name.clone() }
}

fn data_to_wire(
    key: &JobKey,
    group: Option<&String>,
    index: Option<u32>,
    to: Option<NodeId>,
) -> v1::MoveData {
    let (namespace, name) = (key.namespace.clone(), key.name.clone());
    v1::MoveData { namespace, name, group: group.cloned(), index, to: to.map(|node| node.0) }
}

fn data_from_wire(moved: v1::MoveData) -> Kind {
    let v1::MoveData { namespace, name, group, index, to } = moved;
    Kind::MoveData { key: JobKey::new(namespace, name), group, index, to: to.map(NodeId) }
}

fn restore_from_wire(restore: &v1::Restore) -> Kind {
    let v1::Restore { upload, bytes, incarnation, force } = *restore;
    Kind::Restore { upload, bytes, incarnation: Incarnation(incarnation), force }
}

fn drain_to_wire(node: NodeId, step: &DrainStep) -> v1::DrainNode {
    use v1::drain_node::{Advance, Begin, Cancel, Step};
    let step = match step {
        DrainStep::Begin { deadline, message } => {
            Step::Begin(Begin { deadline_ms: deadline.map(millis), message: message.clone() })
        }
        DrainStep::Cancel => Step::Cancel(Cancel {}),
        DrainStep::Advance => Step::Advance(Advance {}),
    };
    v1::DrainNode { node: node.0, step: Some(step) }
}

fn drain_from_wire(step: v1::drain_node::Step) -> DrainStep {
    use v1::drain_node::Step;
    match step {
        Step::Begin(begin) => DrainStep::Begin {
            deadline: begin.deadline_ms.map(Duration::from_millis),
            message: begin.message,
        },
        Step::Cancel(_) => DrainStep::Cancel,
        Step::Advance(_) => DrainStep::Advance,
    }
}

fn stop_job_to_wire(key: &JobKey, purge: bool) -> v1::StopJob {
    v1::StopJob { namespace: key.namespace.clone(), name: key.name.clone(), purge }
}

fn revert_to_wire(key: &JobKey, to: JobVersion) -> v1::RevertJob {
    v1::RevertJob { namespace: key.namespace.clone(), name: key.name.clone(), to: to.0 }
}

fn restart_to_wire(key: &JobKey, at_once: bool) -> v1::RestartJob {
    v1::RestartJob { namespace: key.namespace.clone(), name: key.name.clone(), at_once }
}

fn restart_from_wire(restart: v1::RestartJob) -> Kind {
    Kind::RestartJob { key: JobKey::new(restart.namespace, restart.name), at_once: restart.at_once }
}

fn renew_to_wire(key: &JobKey, at_once: bool, digests: &Digests) -> v1::RenewImages {
    let (namespace, name) = (key.namespace.clone(), key.name.clone());
    v1::RenewImages { namespace, name, digests: digests.clone(), at_once }
}

fn renew_from_wire(renew: v1::RenewImages) -> Kind {
    let v1::RenewImages { namespace, name, digests, at_once } = renew;
    Kind::RenewImages { key: JobKey::new(namespace, name), at_once, digests }
}

const fn restore_to_wire(upload: u64, bytes: u64, incarnation: Incarnation, force: bool) -> v1::Restore {
    v1::Restore { upload, bytes, incarnation: incarnation.0, force }
}

fn scale_to_wire(key: &JobKey, group: &str, count: u32) -> v1::ScaleJob {
    let (namespace, name) = (key.namespace.clone(), key.name.clone());
    v1::ScaleJob { namespace, name, group: group.to_owned(), count }
}

fn register_to_wire(identity: &NodeIdentity, held: &[Held], seen: Option<Revision>) -> v1::RegisterNode {
    v1::RegisterNode {
        identity: Some(agent::identity_to_wire(identity)),
        seen: seen.map(|revision| revision.0),
        held: held.iter().map(held_to_wire).collect(),
    }
}

fn held_to_wire((incarnation, report, resources): &Held) -> v1::Held {
    v1::Held {
        incarnation: incarnation.0,
        status: Some(status::to_wire(report)),
        resources: Some(job::resources_to_wire(*resources)),
    }
}

fn held_from_wire(held: v1::Held) -> Result<Held, BadMessage> {
    let resources = held.resources.map(job::resources_from_wire).unwrap_or_default();
    Ok((Incarnation(held.incarnation), status::from_wire(need(held.status, "status")?)?, resources))
}

fn liveness_to_wire(change: &LivenessChange) -> v1::node_liveness::Change {
    v1::node_liveness::Change {
        node: change.node.0,
        generation: change.generation.0,
        up: change.liveness == Liveness::Up,
    }
}

fn liveness_from_wire(change: &v1::node_liveness::Change) -> LivenessChange {
    LivenessChange {
        node: NodeId(change.node),
        generation: Generation(change.generation),
        liveness: if change.up { Liveness::Up } else { Liveness::Down },
    }
}

fn plan_to_wire(plan: &Plan) -> v1::ApplyPlan {
    let run = |run: &PlanRun| v1::PlanRun {
        node: run.node.0,
        generation: run.generation.0,
        first_index: run.first_index,
        count: run.count,
        reason: reason_to_wire(run.reason),
    };
    let item = |item: &PlanItem| v1::PlanItem {
        namespace: item.job.namespace.clone(),
        job: item.job.name.clone(),
        version: item.version.0,
        group: item.group.clone(),
        runs: item.runs.iter().map(run).collect(),
    };
    let wait = |wait: &PlanWait| v1::PlanWait {
        namespace: wait.job.namespace.clone(),
        job: wait.job.name.clone(),
        version: wait.version.0,
        group: wait.group.clone(),
        why: wait.why.clone(),
        count: wait.count,
    };
    let stop =
        |stop: &PlanStop| v1::PlanStop { alloc: stop.alloc.0, reason: stop_to_wire(stop.reason).into() };
    let update = |update: &PlanUpdate| v1::PlanUpdate { alloc: update.alloc.0, version: update.version.0 };
    v1::ApplyPlan {
        reign: plan.reign.0,
        seq: plan.seq,
        items: plan.items.iter().map(item).collect(),
        stops: plan.stops.iter().map(stop).collect(),
        waits: plan.waits.iter().map(wait).collect(),
        updates: plan.updates.iter().map(update).collect(),
    }
}

fn plan_from_wire(plan: v1::ApplyPlan) -> Result<Plan, BadMessage> {
    let run = |run: v1::PlanRun| PlanRun {
        node: NodeId(run.node),
        generation: Generation(run.generation),
        first_index: run.first_index,
        count: run.count,
        reason: reason_from_wire(run.reason),
    };
    let item = |item: v1::PlanItem| PlanItem {
        job: JobKey::new(item.namespace, item.job),
        version: JobVersion(item.version),
        group: item.group,
        runs: item.runs.into_iter().map(run).collect(),
    };
    let wait = |wait: v1::PlanWait| PlanWait {
        job: JobKey::new(wait.namespace, wait.job),
        version: JobVersion(wait.version),
        group: wait.group,
        count: wait.count,
        why: wait.why,
    };
    let stop = |stop: v1::PlanStop| {
        Ok(PlanStop { alloc: AllocId(stop.alloc), reason: stop_from_wire(stop.reason)? })
    };
    Ok(Plan {
        reign: Revision(plan.reign),
        seq: plan.seq,
        items: plan.items.into_iter().map(item).collect(),
        stops: plan.stops.into_iter().map(stop).collect::<Result<_, BadMessage>>()?,
        updates: plan
            .updates
            .into_iter()
            .map(|update| PlanUpdate { alloc: AllocId(update.alloc), version: JobVersion(update.version) })
            .collect(),
        waits: plan.waits.into_iter().map(wait).collect(),
    })
}

pub(super) fn reason_to_wire(reason: PlaceReason) -> Option<v1::PlaceReason> {
    let PlaceReason { nodes, feasible, copies, preferred, same_node, has_data, runner_up } = reason;
    (reason != PlaceReason::default()).then_some(v1::PlaceReason {
        nodes,
        feasible,
        copies,
        preferred,
        same_node,
        has_data,
        runner_up: runner_up.map_or(0, |next| next.node.0),
        edge: runner_up.map_or(v1::PlaceEdge::Unspecified, |next| edge_to_wire(next.edge)).into(),
    })
}

pub(super) fn reason_from_wire(reason: Option<v1::PlaceReason>) -> PlaceReason {
    reason.map_or(PlaceReason::default(), |reason| PlaceReason {
        nodes: reason.nodes,
        feasible: reason.feasible,
        copies: reason.copies,
        preferred: reason.preferred,
        same_node: reason.same_node,
        has_data: reason.has_data,
        runner_up: runner_up_from_wire(reason.runner_up, reason.edge),
    })
}

const fn edge_to_wire(edge: DecidingScore) -> v1::PlaceEdge {
    match edge {
        DecidingScore::Affinity => v1::PlaceEdge::Liking,
        DecidingScore::Spread => v1::PlaceEdge::Spread,
        DecidingScore::Domain => v1::PlaceEdge::Domain,
        DecidingScore::AntiAffinity => v1::PlaceEdge::Copies,
        DecidingScore::BinPack => v1::PlaceEdge::Fit,
        DecidingScore::Id => v1::PlaceEdge::Id,
    }
}

/// Reads the next best node. One whose edge is not known here is not told: nothing goes by it.
fn runner_up_from_wire(node: u64, edge: i32) -> Option<RunnerUp> {
    let edge = match v1::PlaceEdge::try_from(edge) {
        Ok(v1::PlaceEdge::Liking) => DecidingScore::Affinity,
        Ok(v1::PlaceEdge::Spread) => DecidingScore::Spread,
        Ok(v1::PlaceEdge::Domain) => DecidingScore::Domain,
        Ok(v1::PlaceEdge::Copies) => DecidingScore::AntiAffinity,
        Ok(v1::PlaceEdge::Fit) => DecidingScore::BinPack,
        Ok(v1::PlaceEdge::Id) => DecidingScore::Id,
        _ => return None,
    };
    Some(RunnerUp { node: NodeId(node), edge }).filter(|next| next.node.0 != 0)
}
