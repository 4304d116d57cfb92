//! `status.proto` to and from [`crate::model::AllocStatus`].

use std::time::Duration;

use super::{BadMessage, need, v1};
use crate::ids::AllocId;
use crate::model::{AllocState, AllocStatus, Checked, EndReason, TaskEnd, TaskPhase, TaskStatus, Verdict};
use crate::time::Timestamp;

/// Maximum size of the output that is replicated with a failed exit.
const TAIL_BYTES: usize = 4096;
/// Maximum size in bytes of a failure message, which is stored in events.
pub const MESSAGE_CHARS: usize = 1024;

/// Writes what an agent saw.
#[must_use]
pub fn to_wire(status: &AllocStatus) -> v1::AllocStatus {
    v1::AllocStatus {
        id: status.id.0,
        seq: status.seq,
        state: state_to_wire(status.state).into(),
        tasks: status.tasks.iter().map(task_to_wire).collect(),
    }
}

/// Reads what an agent saw.
///
/// # Errors
/// [`BadMessage`] names the first field that makes no sense.
pub fn from_wire(status: v1::AllocStatus) -> Result<AllocStatus, BadMessage> {
    Ok(AllocStatus {
        id: AllocId(status.id),
        seq: status.seq,
        state: state_from_wire(status.state)?,
        tasks: status.tasks.into_iter().map(task_from_wire).collect::<Result<_, _>>()?,
    })
}

fn state_to_wire(state: AllocState) -> v1::AllocState {
    match state {
        AllocState::Pending => v1::AllocState::Pending,
        AllocState::Preparing => v1::AllocState::Preparing,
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
        Ok(v1::AllocState::Preparing) => AllocState::Preparing,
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
    v1::TaskStatus {
        name: task.name.clone(),
        phase: phase.into(),
        backoff_until_ms: until,
        attempt: task.attempt,
        window_try: task.window_try,
        window_tries: task.window_tries,
        pid: task.pid,
        started_at_ms: task.started_at.map(|at| at.0),
        last_end: task.last_end.as_ref().map(end_to_wire),
        checked: task.checked.as_ref().map(checked_to_wire),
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
    Ok(TaskStatus {
        name: task.name,
        phase,
        attempt: task.attempt,
        window_try: task.window_try,
        window_tries: task.window_tries,
        pid: task.pid,
        started_at: task.started_at_ms.map(Timestamp),
        last_end: task.last_end.map(end_from_wire).transpose()?,
        checked: task.checked.map(checked_from_wire).transpose()?,
    })
}

fn checked_to_wire(checked: &Checked) -> v1::Checked {
    let verdict = match checked.verdict {
        Verdict::Unknown => v1::checked::Verdict::Unknown,
        Verdict::Starting => v1::checked::Verdict::Starting,
        Verdict::Passing => v1::checked::Verdict::Passing,
        Verdict::Failing => v1::checked::Verdict::Failing,
    };
    v1::Checked { verdict: verdict.into(), since_ms: checked.since.0, why: checked.why.clone() }
}

fn checked_from_wire(checked: v1::Checked) -> Result<Checked, BadMessage> {
    let verdict = match v1::checked::Verdict::try_from(checked.verdict) {
        Ok(v1::checked::Verdict::Unknown) => Verdict::Unknown,
        Ok(v1::checked::Verdict::Starting) => Verdict::Starting,
        Ok(v1::checked::Verdict::Passing) => Verdict::Passing,
        Ok(v1::checked::Verdict::Failing) => Verdict::Failing,
        Err(_) => return Err(BadMessage { field: "verdict" }),
    };
    let why = shortened(checked.why, MESSAGE_CHARS);
    Ok(Checked { verdict, since: Timestamp(checked.since_ms), why })
}

fn end_to_wire(end: &TaskEnd) -> v1::TaskEnd {
    v1::TaskEnd {
        reason: Some(reason_to_wire(&end.reason)),
        at_ms: end.at.0,
        ran_ms: crate::time::millis(end.ran),
        tail: end.tail.clone(),
    }
}

fn end_from_wire(end: v1::TaskEnd) -> Result<TaskEnd, BadMessage> {
    Ok(TaskEnd {
        reason: reason_from_wire(need(end.reason, "reason")?)?,
        at: Timestamp(end.at_ms),
        ran: Duration::from_millis(end.ran_ms),
        tail: shortened(end.tail, TAIL_BYTES),
    })
}

/// Writes why a try ended.
#[must_use]
pub fn reason_to_wire(reason: &EndReason) -> v1::EndReason {
    use v1::end_reason::{CheckFailed, Kind, Nothing, StartFailed};
    let kind = match reason {
        EndReason::Exit(code) => Kind::Exit(*code),
        EndReason::Signal(number) => Kind::Signal(*number),
        EndReason::Oom => Kind::Oom(Nothing {}),
        EndReason::Stopped => Kind::Stopped(Nothing {}),
        EndReason::Timeout => Kind::Timeout(Nothing {}),
        EndReason::StartFailed { step, errno, message } => {
            Kind::StartFailed(StartFailed { step: step.clone(), errno: *errno, message: message.clone() })
        }
        EndReason::CheckFailed { message } => Kind::CheckFailed(CheckFailed { message: message.clone() }),
        EndReason::Lease => Kind::Lease(Nothing {}),
        EndReason::EngineGone => Kind::EngineGone(Nothing {}),
        EndReason::Removed => Kind::Removed(Nothing {}),
    };
    v1::EndReason { kind: Some(kind) }
}

/// Reads why a try ended.
///
/// # Errors
/// [`BadMessage`] when there is no reason that this version knows.
pub fn reason_from_wire(reason: v1::EndReason) -> Result<EndReason, BadMessage> {
    use v1::end_reason::Kind;
    Ok(match need(reason.kind, "reason")? {
        Kind::Exit(code) => EndReason::Exit(code),
        Kind::Signal(number) => EndReason::Signal(number),
        Kind::Oom(_) => EndReason::Oom,
        Kind::Stopped(_) => EndReason::Stopped,
        Kind::Timeout(_) => EndReason::Timeout,
        Kind::StartFailed(failed) => EndReason::StartFailed {
            step: shortened(failed.step, MESSAGE_CHARS),
            errno: failed.errno,
            message: shortened(failed.message, MESSAGE_CHARS),
        },
        Kind::CheckFailed(failed) => {
            EndReason::CheckFailed { message: shortened(failed.message, MESSAGE_CHARS) }
        }
        Kind::Lease(_) => EndReason::Lease,
        Kind::EngineGone(_) => EndReason::EngineGone,
        Kind::Removed(_) => EndReason::Removed,
    })
}

/// Cuts a text that is longer than any well-behaved agent sends: what is read here is replicated and kept.
fn shortened(mut text: String, most: usize) -> String {
    if text.len() > most {
        let end = (0..=most).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_agent_says_is_bounded() {
        let reason = EndReason::StartFailed { step: "exec".into(), errno: 2, message: "é".repeat(4000) };
        let end = TaskEnd { reason, at: Timestamp(1), ran: Duration::ZERO, tail: "x".repeat(100_000) };
        let read = end_from_wire(end_to_wire(&end)).expect("reads");
        assert_eq!(read.tail.len(), TAIL_BYTES);
        let EndReason::StartFailed { message, .. } = read.reason else { panic!("{:?}", read.reason) };
        assert!(message.len() <= MESSAGE_CHARS && message.ends_with('é'));
    }
}
