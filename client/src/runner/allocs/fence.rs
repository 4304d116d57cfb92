//! Extends the fences of allocations with confirmed heartbeats.

use client_core::task_machine::Phase;
use proto::time::BootTime;

use super::alloc::{Alloc, Message};
use super::alloc_handle::Handle;
use super::manager::Manager;
use crate::runner::tasks::perform::{self, attempt_id};

impl Manager {
    /// Extends the fences of all allocations except `withheld` from a confirmed heartbeat that was sent at `sent`.
    pub(super) async fn renew_fences(&mut self, sent: BootTime, withheld: &[u64]) {
        if let Some(before) = self.confirmed {
            let elapsed_ms = proto::time::millis(self.shared.clock.boot().since(before));
            tracing::debug!(elapsed_ms, "renewing the fences");
        }
        self.confirmed = self.confirmed.max(Some(sent));
        let fenced = self.allocs.iter().filter(|(id, it)| it.fence().is_some() && !withheld.contains(&id.0));
        for (_, handle) in fenced {
            handle.send(Message::Confirmed(sent)).await;
        }
        self.publish_min_fence();
    }

    pub(super) fn publish_min_fence(&self) {
        let shortest = self.allocs.values().filter_map(Handle::fence).min();
        self.fence.send_if_modified(|current| std::mem::replace(current, shortest) != shortest);
    }
}

impl Alloc {
    /// Extends the deadlines of all live tasks, and resumes the starts that were waiting for a lease.
    pub(super) fn renew_fence(&mut self, sent: BootTime) {
        let Some(deadline) = self.starts.confirm(sent, self.shared.start_inputs(&self.record)) else {
            return;
        };
        for (task, state) in &self.record.tasks {
            let is_live = matches!(state.phase, Phase::Starting | Phase::Running | Phase::Stopping);
            if is_live && !self.starts.is_withheld(task) {
                let id = attempt_id(self.record.id, task, state.attempt);
                self.in_background(perform::renew(self.shared.tasks.clone(), id, deadline));
            }
        }
    }
}
