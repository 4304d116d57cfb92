//! Writes task events to the agent's log.

use client_core::task_machine::{AttemptEnd, TaskEvent};
use proto::ids::AllocId;

/// Logs what happens to a task.
pub(super) fn happened(alloc: AllocId, task: &str, event: &TaskEvent) {
    match event {
        TaskEvent::Started { attempt, pid, .. } => tracing::info!(%alloc, task, attempt, pid, "runs"),
        TaskEvent::StartFailed { attempt, reason, .. } => {
            tracing::warn!(%alloc, task, attempt, %reason, "did not start");
        }
        TaskEvent::Ended(AttemptEnd { attempt, reason, ran, .. }) => {
            tracing::info!(%alloc, task, attempt, %reason, ?ran, "ended");
        }
        TaskEvent::Unknown { attempt } => {
            tracing::warn!(%alloc, task, attempt, "the driver does not know it")
        }
        TaskEvent::CheckFailed { attempt, why } => {
            tracing::warn!(%alloc, task, attempt, why, "is to be restarted for a check");
        }
        TaskEvent::Start | TaskEvent::Stop | TaskEvent::Timer => {}
    }
}
