//! Writes task events to the agent's log. The span of the allocation adds its ID and its job.

use client_core::task_machine::{AttemptExit, TaskEvent};

/// Logs a task event. `has_process` means that the driver has reported the start of the current attempt.
pub(super) fn task_event(task: &str, event: &TaskEvent, has_process: bool) {
    match event {
        TaskEvent::Started { attempt, pid, .. } => tracing::info!(task, attempt, pid, "task started"),
        TaskEvent::Requeue => tracing::info!(task, "task will start again after the reboot"),
        TaskEvent::StartFailed { attempt, reason } => {
            tracing::warn!(task, attempt, %reason, "task failed to start");
        }
        TaskEvent::PrepareFailed { reason } => {
            tracing::warn!(task, %reason, "task cannot be prepared")
        }
        TaskEvent::OomKilled { attempt, kills } => {
            tracing::warn!(task, attempt, kills.count, kills.node_exhausted, "OOM kills in a running task");
        }
        TaskEvent::Exited(AttemptExit { attempt, reason, ran, .. }) => {
            tracing::info!(task, attempt, %reason, ?ran, "task exited");
        }
        TaskEvent::Unknown { attempt } if has_process => {
            tracing::warn!(task, attempt, "attempt is unknown to the driver")
        }
        TaskEvent::CheckFailed { attempt, message } => {
            tracing::warn!(task, attempt, reason = message, "restarting task after failed health check");
        }
        TaskEvent::Start => tracing::debug!(task, "task is due to start"),
        TaskEvent::Stop => tracing::debug!(task, "task is due to stop"),
        TaskEvent::Canceled { .. } => tracing::debug!(task, "start canceled"),
        // The driver is not expected to know an attempt whose start was canceled or is requested again.
        TaskEvent::Unknown { .. } | TaskEvent::Timer | TaskEvent::Rendered { .. } => {}
    }
}
