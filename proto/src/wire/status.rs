//! Conversions between `status.proto` and [`crate::model::AllocStatus`].

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message as _;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::v1::volume_source::Source;
use super::{BadMessage, v1};
use crate::ids::{AllocId, JobKey, JobVersion};
use crate::model::{
    AllocOrigin, AllocState, AllocStatus, CheckResult, CheckStatus, DataId, DataIds, ExitReason, Oom,
    OomKills, ReplicationRole, TaskExit, TaskPhase, TaskStatus, VolumeSource,
};
use crate::names::is_name;
use crate::time::{Timestamp, millis};

/// Maximum size of the output that is replicated with a failed exit.
const TAIL_BYTES: usize = 4096;
/// Maximum number of volume names that are replicated for a task.
const MAX_KEPT_VOLUMES: usize = 100;
/// Maximum size in bytes of a failure message, which is stored in events.
pub const MAX_MESSAGE_BYTES: usize = 1024;

#[must_use]
pub fn to_wire(status: &AllocStatus) -> v1::AllocStatus {
    v1::AllocStatus {
        id: status.id.0,
        seq: status.seq,
        state: state_to_wire(status.state).into(),
        tasks: status.tasks.iter().map(task_to_wire).collect(),
        ports: status.ports.iter().map(|(name, port)| (name.clone(), u32::from(*port))).collect(),
        data: data_to_wire(&status.data),
        replication_role: role_to_wire(status.replication_role).into(),
        origin: status.origin.as_deref().map(origin_to_wire),
    }
}

/// Decodes an allocation status, truncating oversized strings.
///
/// # Errors
/// [`BadMessage`] for the first invalid field.
pub fn from_wire(status: v1::AllocStatus) -> Result<AllocStatus, BadMessage> {
    let port = |(name, port)| Ok((name, u16::try_from(port).map_err(|_| BadMessage { field: "ports" })?));
    Ok(AllocStatus {
        id: AllocId(status.id),
        seq: status.seq,
        state: state_from_wire(status.state)?,
        tasks: status.tasks.into_iter().map(task_from_wire).collect::<Result<_, _>>()?,
        ports: status.ports.into_iter().map(port).collect::<Result<_, BadMessage>>()?,
        data: data_from_wire(status.data),
        replication_role: role_from_wire(status.replication_role),
        origin: status.origin.map(origin_from_wire).transpose()?.map(Box::new),
    })
}

#[must_use]
pub fn data_to_wire(ids: &DataIds) -> BTreeMap<String, v1::DataId> {
    let convert = |id: &DataId| v1::DataId { mark: id.mark, file_system: id.file_system };
    ids.iter().map(|(name, id)| (name.clone(), convert(id))).collect()
}

#[must_use]
pub fn data_from_wire(ids: BTreeMap<String, v1::DataId>) -> DataIds {
    let convert = |id: v1::DataId| DataId { mark: id.mark, file_system: id.file_system };
    ids.into_iter().map(|(name, id)| (name, convert(id))).collect()
}

const fn role_to_wire(role: Option<ReplicationRole>) -> v1::ReplicationRole {
    match role {
        None => v1::ReplicationRole::Unspecified,
        Some(ReplicationRole::Unknown) => v1::ReplicationRole::Unknown,
        Some(ReplicationRole::Replica) => v1::ReplicationRole::Replica,
        Some(ReplicationRole::Unconfirmed) => v1::ReplicationRole::Unconfirmed,
        Some(ReplicationRole::Primary) => v1::ReplicationRole::Primary,
    }
}

fn role_from_wire(role: i32) -> Option<ReplicationRole> {
    match v1::ReplicationRole::try_from(role) {
        Ok(v1::ReplicationRole::Unspecified) => None,
        Ok(v1::ReplicationRole::Unknown) | Err(_) => Some(ReplicationRole::Unknown),
        Ok(v1::ReplicationRole::Replica) => Some(ReplicationRole::Replica),
        Ok(v1::ReplicationRole::Unconfirmed) => Some(ReplicationRole::Unconfirmed),
        Ok(v1::ReplicationRole::Primary) => Some(ReplicationRole::Primary),
    }
}

fn origin_to_wire(origin: &AllocOrigin) -> v1::AllocOrigin {
    v1::AllocOrigin {
        namespace: origin.job.namespace.clone(),
        job: origin.job.name.clone(),
        group: origin.group.clone(),
        index: origin.index,
        version: origin.version.0,
        fence_ms: origin.fence.map_or(0, millis),
        volumes: origin.volumes.iter().cloned().map(volume_to_wire).collect(),
    }
}

fn volume_to_wire(volume: VolumeSource) -> v1::VolumeSource {
    let source = match volume {
        VolumeSource::Host(name) => Source::Host(name),
        VolumeSource::Path(path) => Source::Path(path),
        VolumeSource::Docker(name) => Source::Docker(name),
        VolumeSource::Of { .. } => return v1::VolumeSource { source: None },
    };
    v1::VolumeSource { source: Some(source) }
}

/// Returns `None` for a kind of volume that a newer agent has added.
fn volume_from_wire(volume: v1::VolumeSource) -> Option<VolumeSource> {
    Some(match volume.source? {
        Source::Host(name) => VolumeSource::Host(name),
        Source::Path(path) => VolumeSource::Path(path),
        Source::Docker(name) => VolumeSource::Docker(name),
    })
}

fn origin_from_wire(origin: v1::AllocOrigin) -> Result<AllocOrigin, BadMessage> {
    if ![&origin.namespace, &origin.job, &origin.group].into_iter().all(|name| is_name(name)) {
        return Err(BadMessage { field: "origin" });
    }
    Ok(AllocOrigin {
        job: JobKey::new(origin.namespace, origin.job),
        group: origin.group,
        index: origin.index,
        version: JobVersion(origin.version),
        fence: Some(Duration::from_millis(origin.fence_ms)).filter(|fence| !fence.is_zero()),
        volumes: origin.volumes.into_iter().filter_map(volume_from_wire).collect(),
    })
}

/// A command holds a report as the agent's message. Field names would triple its size, and the reports of a full
/// node would no longer fit in the one command that registers it.
impl Serialize for AllocStatus {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&to_wire(self).encode_to_vec())
    }
}

impl<'de> Deserialize<'de> for AllocStatus {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = crate::encoding::binary::deserialize(deserializer)?;
        from_wire(v1::AllocStatus::decode(bytes).map_err(D::Error::custom)?).map_err(D::Error::custom)
    }
}

fn state_to_wire(state: AllocState) -> v1::AllocState {
    match state {
        AllocState::Pending => v1::AllocState::Pending,
        AllocState::Prepared => v1::AllocState::Prepared,
        AllocState::Starting => v1::AllocState::Starting,
        AllocState::Running => v1::AllocState::Running,
        AllocState::Stopping => v1::AllocState::Stopping,
        AllocState::Complete => v1::AllocState::Complete,
        AllocState::Failed => v1::AllocState::Failed,
        AllocState::Stopped => v1::AllocState::Stopped,
    }
}

fn state_from_wire(state: i32) -> Result<AllocState, BadMessage> {
    Ok(match v1::AllocState::try_from(state) {
        Ok(v1::AllocState::Pending) => AllocState::Pending,
        Ok(v1::AllocState::Prepared) => AllocState::Prepared,
        Ok(v1::AllocState::Starting) => AllocState::Starting,
        Ok(v1::AllocState::Running) => AllocState::Running,
        Ok(v1::AllocState::Stopping) => AllocState::Stopping,
        Ok(v1::AllocState::Complete) => AllocState::Complete,
        Ok(v1::AllocState::Failed) => AllocState::Failed,
        Ok(v1::AllocState::Stopped) => AllocState::Stopped,
        _ => return Err(BadMessage { field: "state" }),
    })
}

fn task_to_wire(task: &TaskStatus) -> v1::TaskStatus {
    let (phase, until) = match task.phase {
        TaskPhase::Waiting => (v1::TaskPhase::Waiting, 0),
        TaskPhase::Starting => (v1::TaskPhase::Starting, 0),
        TaskPhase::Running => (v1::TaskPhase::Running, 0),
        TaskPhase::Backoff(until) => (v1::TaskPhase::Backoff, until.0),
        TaskPhase::Stopping => (v1::TaskPhase::Stopping, 0),
        TaskPhase::Ended => (v1::TaskPhase::Ended, 0),
    };
    let kills_to_wire = |it: OomKills| v1::OomKills { count: it.count, last: Some(oom_to_wire(it.last)) };
    v1::TaskStatus {
        name: task.name.clone(),
        phase: phase.into(),
        backoff_until_ms: until,
        attempt: task.attempt,
        restart_attempt: task.restart_attempt,
        max_attempts: task.max_attempts,
        pid: task.pid,
        started_at_ms: task.started_at.map(|at| at.0),
        last_exit: task.last_exit.as_ref().map(exit_to_wire),
        health: task.health.as_ref().map(check_result_to_wire),
        templates_changed: task.templates_changed,
        kept_volumes: task.kept_volumes.clone(),
        oom_kills: task.oom_kills.map(kills_to_wire),
    }
}

fn task_from_wire(task: v1::TaskStatus) -> Result<TaskStatus, BadMessage> {
    let phase = match v1::TaskPhase::try_from(task.phase) {
        Ok(v1::TaskPhase::Waiting) => TaskPhase::Waiting,
        Ok(v1::TaskPhase::Starting) => TaskPhase::Starting,
        Ok(v1::TaskPhase::Running) => TaskPhase::Running,
        Ok(v1::TaskPhase::Backoff) => TaskPhase::Backoff(Timestamp(task.backoff_until_ms)),
        Ok(v1::TaskPhase::Stopping) => TaskPhase::Stopping,
        Ok(v1::TaskPhase::Ended) => TaskPhase::Ended,
        _ => return Err(BadMessage { field: "phase" }),
    };
    let kept_volumes = task.kept_volumes.into_iter().take(MAX_KEPT_VOLUMES);
    Ok(TaskStatus {
        name: task.name,
        phase,
        attempt: task.attempt,
        restart_attempt: task.restart_attempt,
        max_attempts: task.max_attempts,
        pid: task.pid,
        started_at: task.started_at_ms.map(Timestamp),
        last_exit: task.last_exit.map(exit_from_wire).transpose()?,
        health: task.health.map(check_result_from_wire).transpose()?,
        templates_changed: task.templates_changed,
        kept_volumes: kept_volumes.map(|name| truncated(name, MAX_MESSAGE_BYTES)).collect(),
        oom_kills: task
            .oom_kills
            .map(|it| OomKills { count: it.count, last: oom_from_wire(it.last.unwrap_or_default()) }),
    })
}

const fn oom_to_wire(oom: Oom) -> v1::Oom {
    v1::Oom { limit_bytes: oom.limit_bytes, node_exhausted: oom.node_exhausted }
}

const fn oom_from_wire(oom: v1::Oom) -> Oom {
    Oom { limit_bytes: oom.limit_bytes, node_exhausted: oom.node_exhausted }
}

fn check_result_to_wire(result: &CheckResult) -> v1::CheckResult {
    let outcome = match result.status {
        CheckStatus::Unknown => v1::check_result::Status::Unknown,
        CheckStatus::Starting => v1::check_result::Status::Starting,
        CheckStatus::Passing => v1::check_result::Status::Passing,
        CheckStatus::Failing => v1::check_result::Status::Failing,
    };
    v1::CheckResult { status: outcome.into(), since_ms: result.since.0, message: result.message.clone() }
}

fn check_result_from_wire(result: v1::CheckResult) -> Result<CheckResult, BadMessage> {
    let status = match v1::check_result::Status::try_from(result.status) {
        Ok(v1::check_result::Status::Unknown) => CheckStatus::Unknown,
        Ok(v1::check_result::Status::Starting) => CheckStatus::Starting,
        Ok(v1::check_result::Status::Passing) => CheckStatus::Passing,
        Ok(v1::check_result::Status::Failing) => CheckStatus::Failing,
        Err(_) => return Err(BadMessage { field: "status" }),
    };
    let message = truncated(result.message, MAX_MESSAGE_BYTES);
    Ok(CheckResult { status, since: Timestamp(result.since_ms), message })
}

fn exit_to_wire(exit: &TaskExit) -> v1::TaskExit {
    let reason = Some(reason_to_wire(&exit.reason));
    v1::TaskExit { reason, at_ms: exit.at.0, ran_ms: millis(exit.ran), tail: exit.tail.clone() }
}

fn exit_from_wire(exit: v1::TaskExit) -> Result<TaskExit, BadMessage> {
    Ok(TaskExit {
        reason: reason_from_wire(exit.reason.ok_or(BadMessage { field: "reason" })?)?,
        at: Timestamp(exit.at_ms),
        ran: Duration::from_millis(exit.ran_ms),
        tail: truncated(exit.tail, TAIL_BYTES),
    })
}

#[must_use]
pub fn reason_to_wire(reason: &ExitReason) -> v1::ExitReason {
    use v1::exit_reason::{CheckFailed, Empty, Kind, StartFailed};
    let kind = match reason {
        ExitReason::Exit(code) => Kind::Exit(*code),
        ExitReason::Signal(number) => Kind::Signal(*number),
        ExitReason::Oom(oom) => Kind::Oom(oom_to_wire(*oom)),
        ExitReason::Stopped => Kind::Stopped(Empty {}),
        ExitReason::Timeout => Kind::Timeout(Empty {}),
        ExitReason::StartFailed { step, errno, message, job_fault } => Kind::StartFailed(StartFailed {
            step: step.clone(),
            errno: *errno,
            message: message.clone(),
            job_fault: *job_fault,
        }),
        ExitReason::CheckFailed { message } => Kind::CheckFailed(CheckFailed { message: message.clone() }),
        ExitReason::Lease => Kind::Lease(Empty {}),
        ExitReason::Unknown => Kind::Unknown(Empty {}),
        ExitReason::Removed => Kind::Removed(Empty {}),
        ExitReason::NodeRebooted => Kind::NodeRebooted(Empty {}),
        ExitReason::DockerRestarted => Kind::DockerRestarted(Empty {}),
    };
    v1::ExitReason { kind: Some(kind) }
}

/// # Errors
/// [`BadMessage`] if the reason is missing or unknown to this version.
pub fn reason_from_wire(reason: v1::ExitReason) -> Result<ExitReason, BadMessage> {
    use v1::exit_reason::Kind;
    Ok(match reason.kind.ok_or(BadMessage { field: "reason" })? {
        Kind::Exit(code) => ExitReason::Exit(code),
        Kind::Signal(number) => ExitReason::Signal(number),
        Kind::Oom(oom) => ExitReason::Oom(oom_from_wire(oom)),
        Kind::Stopped(_) => ExitReason::Stopped,
        Kind::Timeout(_) => ExitReason::Timeout,
        Kind::StartFailed(failed) => ExitReason::StartFailed {
            step: truncated(failed.step, MAX_MESSAGE_BYTES),
            errno: failed.errno,
            job_fault: failed.job_fault,
            message: truncated(failed.message, MAX_MESSAGE_BYTES),
        },
        Kind::CheckFailed(failed) => {
            ExitReason::CheckFailed { message: truncated(failed.message, MAX_MESSAGE_BYTES) }
        }
        Kind::Lease(_) => ExitReason::Lease,
        Kind::Unknown(_) => ExitReason::Unknown,
        Kind::Removed(_) => ExitReason::Removed,
        Kind::NodeRebooted(_) => ExitReason::NodeRebooted,
        Kind::DockerRestarted(_) => ExitReason::DockerRestarted,
    })
}

/// Truncates a string from an agent to `max_bytes`, because it will be replicated and stored.
fn truncated(mut text: String, max_bytes: usize) -> String {
    text.truncate(text.floor_char_boundary(max_bytes));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_strings_from_agents_are_truncated() {
        let reason = ExitReason::StartFailed {
            step: "exec".into(),
            errno: 2,
            message: "é".repeat(4000),
            job_fault: true,
        };
        let end = TaskExit { reason, at: Timestamp(1), ran: Duration::ZERO, tail: "x".repeat(100_000) };
        let read = exit_from_wire(exit_to_wire(&end)).expect("reads");
        assert_eq!(read.tail.len(), TAIL_BYTES);
        let ExitReason::StartFailed { message, .. } = read.reason else { panic!("{:?}", read.reason) };
        assert!(message.len() <= MAX_MESSAGE_BYTES && message.ends_with('é'));
    }
}
