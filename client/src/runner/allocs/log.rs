//! Writes task events to the agent's log.

use client_core::task_machine::{AttemptExit, TaskEvent};
use proto::ids::AllocId;

/// Logs a task event. `has_process` means that the driver has reported the start of the current attempt.
pub(super) fn task_event(alloc: AllocId, task: &str, event: &TaskEvent, has_process: bool) {
    match event {
        TaskEvent::Started { attempt, pid, .. } => tracing::info!(%alloc, task, attempt, pid, "task started"),
        TaskEvent::Requeue => tracing::info!(%alloc, task, "task will start again after the reboot"),
        TaskEvent::StartFailed { attempt, reason } => {
            tracing::warn!(%alloc, task, attempt, %reason, "task failed to start");
        }
        TaskEvent::PrepareFailed { reason } => {
            tracing::warn!(%alloc, task, %reason, "task cannot be prepared")
        }
        TaskEvent::OomKilled { attempt, kills } => {
            tracing::warn!(%alloc, task, attempt, kills.count, kills.node_exhausted, "OOM kills in a running task");
        }
        TaskEvent::Exited(AttemptExit { attempt, reason, ran, .. }) => {
            tracing::info!(%alloc, task, attempt, %reason, ?ran, "task exited");
        }
        TaskEvent::Unknown { attempt } if has_process => {
            tracing::warn!(%alloc, task, attempt, "attempt is unknown to the driver")
        }
        TaskEvent::CheckFailed { attempt, message } => {
            tracing::warn!(%alloc, task, attempt, reason = message, "restarting task after failed health check");
        }
        // The driver is not expected to know an attempt whose start was canceled or is requested again.
        TaskEvent::Unknown { .. }
        | TaskEvent::Canceled { .. }
        | TaskEvent::Start
        | TaskEvent::Stop
        | TaskEvent::Timer
        | TaskEvent::Rendered { .. } => {}
    }
}
