//! Applies an allocation's fence: tasks start only with a deadline, and confirmed heartbeats extend it.

use client_core::fence;
use client_core::task_machine::{Phase, TaskState};
use proto::model::ExitReason;
use proto::time::BootTime;

use super::alloc::{Alloc, Handle, Message};
use super::manager::Manager;
use crate::runner::tasks::perform::{self, attempt_id};

/// Whether the fence allows a task to start.
pub(super) enum StartPermit {
    /// Start with this deadline, or with none if there is no fence.
    Now(Option<BootTime>),
    /// Wait for a confirmed heartbeat.
    Later,
    /// The allocation was fenced, and its replacement may be running.
    Never,
}

impl Manager {
    /// Extends the fences of all allocations except `withheld` from a confirmed heartbeat that was sent at `sent`.
    pub(super) async fn renew_fences(&mut self, sent: BootTime, withheld: &[u64]) {
        if let Some(before) = self.confirmed {
            let elapsed_ms = proto::time::millis(self.shared.clock.boot().since(before));
            tracing::debug!(elapsed_ms, "renewing the fences");
        }
        self.confirmed = self.confirmed.max(Some(sent));
        for (_, handle) in
            self.allocs.iter().filter(|(id, it)| it.fence().is_some() && !withheld.contains(&id.0))
        {
            handle.send(Message::Confirmed(sent)).await;
        }
        self.publish_min_fence();
    }

    /// Publishes the shortest fence duration.
    pub(super) fn publish_min_fence(&self) {
        let shortest = self.allocs.values().filter_map(Handle::fence).min();
        self.fence.send_if_modified(|current| std::mem::replace(current, shortest) != shortest);
    }
}

impl Alloc {
    /// Decides whether a task may start now. If it must wait, the start is queued.
    pub(super) fn start_permit(&mut self, task: &str, attempt: u32) -> StartPermit {
        let Some(fence) = self.spec.fence else { return StartPermit::Now(None) };
        let was_fenced =
            |state: &TaskState| state.last_exit.as_ref().is_some_and(|exit| exit.reason == ExitReason::Lease);
        if self.may_be_replaced || self.record.tasks.values().any(was_fenced) {
            return StartPermit::Never;
        }
        match fence::start_deadline(self.confirmed, fence.after, self.shared.clock.boot()) {
            Some(deadline) => StartPermit::Now(Some(deadline)),
            None => {
                self.awaiting_lease.insert(task.to_owned(), attempt);
                StartPermit::Later
            }
        }
    }

    /// Extends the deadlines of all live tasks, and starts the tasks that were waiting for a lease.
    pub(super) fn renew_fence(&mut self, sent: BootTime) {
        let Some(fence) = self.spec.fence.filter(|_| Some(sent) > self.confirmed) else { return };
        let is_running = |state: &TaskState| matches!(state.phase, Phase::Running | Phase::Stopping);
        self.may_be_replaced |= self.record.flags.stop_requested
            && !self.record.tasks.values().any(is_running)
            && fence::may_have_expired(self.confirmed, fence.after, sent);
        self.confirmed = Some(sent);
        let deadline = fence::deadline(sent, fence.after);
        let is_live =
            |state: &&TaskState| matches!(state.phase, Phase::Starting | Phase::Running | Phase::Stopping);
        for (task, state) in &self.record.tasks {
            if !self.awaiting_lease.contains_key(task) && is_live(&state) {
                let id = attempt_id(self.record.id, task, state.attempt);
                let renew = perform::renew(self.shared.tasks.clone(), id, deadline);
                self.operations.push(Box::pin(async move {
                    renew.await;
                    None
                }));
            }
        }
        for (task, attempt) in std::mem::take(&mut self.awaiting_lease) {
            self.begin_start(task, attempt);
        }
    }
}
