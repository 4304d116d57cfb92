//! Encodes jobs, nodes, allocations and events as snapshot records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::{AllocId, Generation, JobKey, JobVersion, NodeId, Revision};
use proto::model::{
    AllocStatus, Desired, Eligibility, Event, EventKind, Liveness, Resources, Severity, Subject, SubjectJob,
};
use proto::time::{Timestamp, millis};
use proto::wire::{BadMessage, agent, job, monitored, status, v1};

use super::stops::{stop_from_wire, stop_to_wire};
use super::{from_msgpack, health, require, to_msgpack};
use crate::state::{
    Alloc, DecidingScore, Drain, FailedSlot, GroupState, JobRecord, NodeRecord, PlaceReason, Restarting,
    Role, RunnerUp, VersionRecord, Wait,
};

pub(super) fn job_to_wire(record: &JobRecord) -> v1::JobRecord {
    let version = |version: &Arc<VersionRecord>| v1::JobVersionRecord {
        version: version.version.0,
        job: Some(job::to_wire(&version.job)),
        at_ms: version.at.0,
        actor: version.actor.clone(),
        message: version.message.clone(),
        revision: version.revision.0,
        spec_versions: version
            .spec_version
            .iter()
            .map(|(name, spec_version)| (name.clone(), spec_version.0))
            .collect(),
        at_once: version.at_once,
        deployment: to_msgpack(&version.deployment),
    };
    v1::JobRecord {
        namespace: record.key.namespace.clone(),
        name: record.key.name.clone(),
        stopped: record.stopped,
        purge: record.purge,
        created_ms: record.created_at.0,
        created_revision: record.created.0,
        modified_revision: record.modified.0,
        versions: record.versions.iter().map(version).collect(),
        groups: record.groups.iter().map(|(name, group)| (name.clone(), group_to_wire(group))).collect(),
        completion_announced: record.completion_recorded,
        setback_revision: record.setback.0,
        node: record.node.map(|node| node.0),
        runs: if record.runs == Default::default() { Default::default() } else { to_msgpack(&record.runs) },
        failed_version: record.failed_version.map_or(0, |version| version.0),
        volume_bindings: volume_bindings_to_wire(&record.volume_bindings),
        health: record.health.iter().map(health::to_wire).collect(),
    }
}

fn volume_bindings_to_wire(bindings: &crate::state::VolumeBindings) -> Vec<v1::VolumeBindingRecord> {
    let to_wire = |(group, index, node): (&str, u32, NodeId)| {
        let kept_volumes = bindings.kept(group, index).cloned().collect();
        v1::VolumeBindingRecord { group: group.to_owned(), index, node: node.0, kept_volumes }
    };
    bindings.iter().map(to_wire).collect()
}

/// Decodes a job. Its allocation indexes and events are filled in from later records.
pub(super) fn job_from_wire(record: v1::JobRecord) -> Result<JobRecord, BadMessage> {
    let version = |version: v1::JobVersionRecord| {
        Ok(Arc::new(VersionRecord {
            version: JobVersion(version.version),
            job: Arc::new(job::from_wire(require(version.job, "job")?)?),
            at: Timestamp(version.at_ms),
            actor: version.actor,
            message: version.message,
            revision: Revision(version.revision),
            spec_version: version
                .spec_versions
                .into_iter()
                .map(|(name, spec_version)| (name, JobVersion(spec_version)))
                .collect(),
            at_once: version.at_once,
            deployment: from_msgpack(&version.deployment, "deployment")?,
        }))
    };
    let versions: Vec<_> = record.versions.into_iter().map(version).collect::<Result<_, BadMessage>>()?;
    require((!versions.is_empty()).then_some(()), "versions")?;
    let health: Vec<_> = record.health.into_iter().map(health::from_wire).collect::<Result<_, _>>()?;
    Ok(JobRecord {
        key: Arc::new(JobKey::new(record.namespace, record.name)),
        stopped: record.stopped,
        purge: record.purge,
        created_at: Timestamp(record.created_ms),
        created: Revision(record.created_revision),
        modified: Revision(record.modified_revision),
        versions,
        live: Default::default(),
        terminal: Default::default(),
        filled: Default::default(),
        replacements: Default::default(),
        setback: Revision(record.setback_revision),
        node: record.node.map(NodeId),
        runs: if record.runs.is_empty() { Default::default() } else { from_msgpack(&record.runs, "runs")? },
        failed_version: Some(JobVersion(record.failed_version)).filter(|version| version.0 != 0),
        lost: Default::default(),
        groups: record
            .groups
            .into_iter()
            .map(|(name, group)| Ok((name, Box::new(group_from_wire(group)?))))
            .collect::<Result<_, BadMessage>>()?,
        completion_recorded: record.completion_announced,
        volume_bindings: record
            .volume_bindings
            .iter()
            .map(|it| (it.group.as_str(), it.index, NodeId(it.node), it.kept_volumes.as_slice()))
            .collect(),
        health: health.into(),
        events: Default::default(),
    })
}

fn group_to_wire(group: &GroupState) -> v1::GroupRecord {
    let slot = |slot: &FailedSlot| v1::SlotRecord {
        last: slot.last.0,
        node: slot.node.0,
        replacements: slot.replacements,
        failed_ms: slot.failed_at.0,
        due_ms: slot.due.map(|due| due.0),
    };
    let restart = |restart_state: &Restarting| v1::RestartRecord {
        last: restart_state.last.0,
        node: restart_state.node.0,
    };
    let wait = group.wait.as_ref();
    v1::GroupRecord {
        restarts: group
            .restarts
            .iter()
            .map(|(index, restart_state)| (*index, restart(restart_state)))
            .collect(),
        done: group.done.iter().copied().collect(),
        failed: group.failed.iter().map(|(index, failed)| (*index, slot(failed))).collect(),
        node_slots: group.node_slots.iter().map(|(node, slot)| (node.0, slot)).collect(),
        halts: group.halts.iter().map(to_msgpack).collect(),
        waiting_count: wait.map_or(0, |wait| wait.count),
        waiting_message: wait.map_or(String::new(), |wait| wait.message.clone()),
        waiting_since_ms: wait.map_or(0, |wait| wait.since.0),
    }
}

fn group_from_wire(group: v1::GroupRecord) -> Result<GroupState, BadMessage> {
    let slot = |slot: v1::SlotRecord| FailedSlot {
        last: AllocId(slot.last),
        node: NodeId(slot.node),
        replacements: slot.replacements,
        failed_at: Timestamp(slot.failed_ms),
        due: slot.due_ms.map(Timestamp),
    };
    let restart = |restart_state: v1::RestartRecord| Restarting {
        last: AllocId(restart_state.last),
        node: NodeId(restart_state.node),
    };
    let since = Timestamp(group.waiting_since_ms);
    let wait = Wait { count: group.waiting_count, message: group.waiting_message, since };
    Ok(GroupState {
        halts: group.halts.iter().map(|halt| from_msgpack(halt, "halts")).collect::<Result<_, _>>()?,
        done: group.done.into_iter().collect(),
        failed: group.failed.into_iter().map(|(index, failed)| (index, slot(failed))).collect(),
        restarts: group
            .restarts
            .into_iter()
            .map(|(index, restart_state)| (index, restart(restart_state)))
            .collect(),
        node_slots: group.node_slots.into_iter().map(|(node, slot)| (NodeId(node), slot)).collect(),
        wait: Some(wait).filter(|wait| !wait.message.is_empty()),
    })
}

pub(super) fn node_to_wire(node: &NodeRecord) -> v1::NodeRecord {
    let orphans = node.orphans.iter().map(|(id, taken)| (id.0, job::resources_to_wire(*taken)));
    v1::NodeRecord {
        identity: Some(agent::identity_to_wire(&node.identity)),
        generation: node.generation.0,
        up: node.liveness == Liveness::Up,
        cordoned: node.eligibility == Eligibility::Cordoned,
        since_ms: node.since.0,
        orphans: orphans.collect(),
        orphans_to_stop: node.orphans_to_stop.iter().map(|id| id.0).collect(),
        inherited: node.inherited.iter().map(|id| id.0).collect(),
        registered_ms: node.registered_at.0,
        registered: node.registered.0,
        drain: node.drain.as_ref().map(drain_to_wire),
        monitored: node.monitored.iter().map(monitored::to_wire).collect(),
        usage_at_register: (node.usage_at_register != Resources::default())
            .then(|| job::resources_to_wire(node.usage_at_register)),
    }
}

/// Decodes a node. The usage of its allocations is added when they are loaded.
pub(super) fn node_from_wire(node: v1::NodeRecord) -> Result<NodeRecord, BadMessage> {
    let orphans: BTreeMap<_, _> =
        node.orphans.into_iter().map(|(id, taken)| (AllocId(id), job::resources_from_wire(taken))).collect();
    Ok(NodeRecord {
        identity: Arc::new(agent::identity_from_wire(require(node.identity, "identity")?)?),
        generation: Generation(node.generation),
        liveness: if node.up { Liveness::Up } else { Liveness::Down },
        eligibility: if node.cordoned { Eligibility::Cordoned } else { Eligibility::Eligible },
        since: Timestamp(node.since_ms),
        registered_at: Timestamp(node.registered_ms),
        used: orphans.values().fold(Default::default(), |sum: proto::model::Resources, part| sum.plus(*part)),
        alloc_count: 0,
        ports: Default::default(),
        allocs: Default::default(),
        orphans,
        orphans_to_stop: node.orphans_to_stop.into_iter().map(AllocId).collect(),
        inherited: node.inherited.into_iter().map(AllocId).collect(),
        registered: Revision(node.registered),
        usage_at_register: node.usage_at_register.map(job::resources_from_wire).unwrap_or_default(),
        drain: node.drain.map(drain_from_wire),
        monitored: node
            .monitored
            .into_iter()
            .map(monitored::from_wire)
            .collect::<Result<Vec<_>, _>>()?
            .into(),
    })
}

fn drain_to_wire(drain: &Drain) -> v1::DrainRecord {
    v1::DrainRecord {
        started_ms: drain.started_at.0,
        deadline_ms: drain.deadline.map(|at| at.0),
        actor: drain.actor.clone(),
        message: drain.message.clone(),
        was_cordoned: drain.was_cordoned,
        until_return: drain.until_return,
        complete_ms: drain.completed_at.map(|at| at.0),
        overdue: drain.overdue,
    }
}

fn drain_from_wire(drain: v1::DrainRecord) -> Drain {
    Drain {
        started_at: Timestamp(drain.started_ms),
        deadline: drain.deadline_ms.map(Timestamp),
        actor: drain.actor,
        message: drain.message,
        was_cordoned: drain.was_cordoned,
        until_return: drain.until_return,
        completed_at: drain.complete_ms.map(Timestamp),
        overdue: drain.overdue,
    }
}

pub(super) fn alloc_to_wire(alloc: &Alloc) -> v1::AllocRecord {
    let observed = AllocStatus::new(alloc.id, alloc.reported.1, alloc.state, alloc.tasks.to_vec());
    let reason = match alloc.desired {
        Desired::Run => None,
        Desired::Stop(reason) => Some(reason),
    };
    let port = |(name, port): &(String, u16)| v1::AllocPort { name: name.clone(), port: u32::from(*port) };
    v1::AllocRecord {
        id: alloc.id.0,
        namespace: alloc.job.namespace.clone(),
        job: alloc.job.name.clone(),
        version: alloc.version.0,
        group: alloc.group.to_string(),
        index: alloc.index,
        node: alloc.node.0,
        stop: reason.is_some(),
        stop_reason: reason.map_or(0, |reason| stop_to_wire(reason).into()),
        observed: Some(status::to_wire(&observed)),
        status_generation: alloc.reported.0.0,
        lost: alloc.lost,
        ports: alloc.ports.iter().map(port).collect(),
        created_ms: alloc.created_at.0,
        created_revision: alloc.created.0,
        modified_revision: alloc.modified.0,
        ended_ms: alloc.ended_at.map_or(0, |at| at.0),
        previous: alloc.previous.map_or(0, |id| id.0),
        replacements: alloc.replacements,
        resources: Some(job::resources_to_wire(alloc.resources)),
        running_since_ms: alloc.running_since.map_or(0, |at| at.0),
        passing_since_ms: alloc.passing_since.map_or(0, |at| at.0),
        healthy: alloc.healthy,
        lost_ms: alloc.lost_at.map_or(0, |at| at.0),
        spec_version: alloc.spec_version.0,
        holds_resources: alloc.holds_resources,
        reason: reason_to_wire(alloc.reason),
        fence_ms: alloc.fence.map_or(0, millis),
        role: if alloc.is_occupant() { Default::default() } else { to_msgpack(&alloc.role) },
        awaited_since_ms: alloc.awaited_since.0,
        run: alloc.run,
    }
}

pub(super) fn alloc_from_wire(record: v1::AllocRecord) -> Result<Alloc, BadMessage> {
    let observed = status::from_wire(require(record.observed, "observed")?)?;
    let some = |ms: u64| Some(Timestamp(ms)).filter(|at| at.0 != 0);
    let port = |port: v1::AllocPort| Ok((port.name, require(u16::try_from(port.port).ok(), "port")?));
    Ok(Alloc {
        id: AllocId(record.id),
        job: Arc::new(JobKey::new(record.namespace, record.job)),
        version: JobVersion(record.version),
        spec_version: JobVersion(record.spec_version),
        group: Arc::from(record.group),
        index: record.index,
        node: NodeId(record.node),
        desired: if record.stop { Desired::Stop(stop_from_wire(record.stop_reason)?) } else { Desired::Run },
        state: observed.state,
        tasks: observed.tasks.into(),
        reported: (Generation(record.status_generation), observed.seq),
        lost: record.lost,
        lost_at: some(record.lost_ms),
        healthy: record.healthy,
        running_since: some(record.running_since_ms),
        passing_since: some(record.passing_since_ms),
        holds_resources: record.holds_resources,
        role: if record.role.is_empty() { Role::Occupant } else { from_msgpack(&record.role, "role")? },
        awaited_since: Timestamp(record.awaited_since_ms),
        resources: job::resources_from_wire(require(record.resources, "resources")?),
        ports: record.ports.into_iter().map(port).collect::<Result<Vec<_>, BadMessage>>()?.into(),
        created_at: Timestamp(record.created_ms),
        created: Revision(record.created_revision),
        modified: Revision(record.modified_revision),
        ended_at: some(record.ended_ms),
        reason: reason_from_wire(record.reason),
        previous: Some(AllocId(record.previous)).filter(|id| id.0 != 0),
        replacements: record.replacements,
        run: record.run,
        fence: Some(Duration::from_millis(record.fence_ms)).filter(|fence| !fence.is_zero()),
    })
}

fn reason_to_wire(reason: PlaceReason) -> Option<v1::PlacementReason> {
    let PlaceReason { nodes, feasible, anti_affinity, preferred, same_node, has_data, runner_up } = reason;
    (reason != PlaceReason::default()).then_some(v1::PlacementReason {
        nodes,
        feasible,
        anti_affinity,
        preferred,
        same_node,
        has_data,
        runner_up: runner_up.map_or(0, |next| next.node.0),
        deciding_score: runner_up
            .map_or(v1::DecidingScore::Unspecified, |next| deciding_score_to_wire(next.deciding_score))
            .into(),
    })
}

fn reason_from_wire(reason: Option<v1::PlacementReason>) -> PlaceReason {
    reason.map_or(PlaceReason::default(), |reason| PlaceReason {
        nodes: reason.nodes,
        feasible: reason.feasible,
        anti_affinity: reason.anti_affinity,
        preferred: reason.preferred,
        same_node: reason.same_node,
        has_data: reason.has_data,
        runner_up: runner_up_from_wire(reason.runner_up, reason.deciding_score),
    })
}

const fn deciding_score_to_wire(score: DecidingScore) -> v1::DecidingScore {
    match score {
        DecidingScore::Affinity => v1::DecidingScore::Affinity,
        DecidingScore::Spread => v1::DecidingScore::Spread,
        DecidingScore::StartFailure => v1::DecidingScore::StartFailure,
        DecidingScore::Domain => v1::DecidingScore::Domain,
        DecidingScore::AntiAffinity => v1::DecidingScore::AntiAffinity,
        DecidingScore::BinPack => v1::DecidingScore::Fit,
        DecidingScore::Id => v1::DecidingScore::Id,
    }
}

/// Decodes the runner-up node. It is dropped if its score is unknown to this version, because it is only
/// informational.
fn runner_up_from_wire(node: u64, score: i32) -> Option<RunnerUp> {
    let score = match v1::DecidingScore::try_from(score) {
        Ok(v1::DecidingScore::Affinity) => DecidingScore::Affinity,
        Ok(v1::DecidingScore::Spread) => DecidingScore::Spread,
        Ok(v1::DecidingScore::StartFailure) => DecidingScore::StartFailure,
        Ok(v1::DecidingScore::Domain) => DecidingScore::Domain,
        Ok(v1::DecidingScore::AntiAffinity) => DecidingScore::AntiAffinity,
        Ok(v1::DecidingScore::Fit) => DecidingScore::BinPack,
        Ok(v1::DecidingScore::Id) => DecidingScore::Id,
        _ => return None,
    };
    Some(RunnerUp { node: NodeId(node), deciding_score: score }).filter(|next| next.node.0 != 0)
}

pub(super) fn event_to_wire(event: &Event) -> v1::EventRecord {
    let subject = &event.subject;
    let job = subject.job.as_ref();
    v1::EventRecord {
        revision: event.revision.0,
        ordinal: event.ordinal,
        time_ms: event.time.0,
        kind: event.kind as u32,
        severity: event.severity as u32,
        namespace: job.map_or(String::new(), |job| job.namespace.clone()),
        job: job.map_or(String::new(), |job| job.job.clone()),
        group: subject.group.clone().unwrap_or_default(),
        index: subject.index,
        alloc: subject.alloc.map_or(0, |id| id.0),
        task: subject.task.clone().unwrap_or_default(),
        node: subject.node.map_or(0, |id| id.0),
        reason: event.reason.clone(),
        message: event.message.clone(),
        tail: event.tail.clone(),
    }
}

pub(super) fn event_from_wire(record: v1::EventRecord) -> Result<Event, BadMessage> {
    let some = |text: String| Some(text).filter(|text| !text.is_empty());
    let severity = match record.severity {
        0 => Severity::Info,
        1 => Severity::Warning,
        2 => Severity::Critical,
        _ => return Err(BadMessage { field: "severity" }),
    };
    Ok(Event {
        revision: Revision(record.revision),
        ordinal: record.ordinal,
        time: Timestamp(record.time_ms),
        kind: require(EventKind::from_number(record.kind), "kind")?,
        severity,
        subject: Subject {
            job: some(record.job).map(|job| SubjectJob { namespace: record.namespace, job }),
            group: some(record.group),
            index: record.index,
            alloc: Some(AllocId(record.alloc)).filter(|id| id.0 != 0),
            task: some(record.task),
            node: Some(NodeId(record.node)).filter(|id| id.0 != 0),
            node_name: None,
        },
        reason: record.reason,
        message: record.message,
        tail: record.tail,
    })
}
