//! Runs the preparation of an allocation that is on hold, as [`client_core::hold`] decides.

use client_core::hold::{self, PrepareFailure};
use proto::model::ExitReason;
use tracing::Instrument as _;

use super::alloc::{Alloc, Message};
use crate::runner::tasks::{preflight, secrets};

impl Alloc {
    /// Starts the preparation if it is needed, and cancels it when the allocation stops. A release does not
    /// cancel it, so that the starts can join its image pulls.
    pub(super) fn sync_preparation(&mut self) {
        let record = &self.record;
        if record.flags.stop_requested || record.flags.node_shutdown || record.state.is_terminal() {
            self.preparation = None;
        }
        if self.preparation.is_some() || !hold::needs_preparation(record.flags, &record.tasks) {
            return;
        }
        let (shared, spec, id, inbox) =
            (self.shared.clone(), self.spec.clone(), record.id, self.sender.clone());
        let is_pulled = record.flags.images_pulled;
        let prepare = async move {
            // After a reboot, the allocation may no longer be wanted, and Docker and Consul may still be
            // starting.
            if shared.may_start.clone().wait_for(|may| *may).await.is_ok() {
                secrets::wait_until_received(&shared.tasks, &spec, id, "").await;
                let mut result = preflight::run(&shared.tasks, &spec, id, is_pulled).await;
                if result.is_ok() {
                    result = super::ports::check_on_hold(&shared, id, &spec).await;
                }
                let result = result.and_then(|()| super::services::check_on_hold(&shared, &spec.group));
                inbox.send(Message::Prepared(result)).await;
            }
        };
        let cancel = self.shared.token.child_token();
        self.shared.tracker.spawn(cancel.clone().run_until_cancelled_owned(prepare).in_current_span());
        self.preparation = Some(cancel.drop_guard());
    }

    pub(super) async fn finish_preparation(&mut self, mut result: Result<(), PrepareFailure>) {
        let before = self.record.flags;
        if result.is_ok() && hold::needs_preparation(before, &self.record.tasks) {
            // No task starts without a saved record, so a full disk must fail the preparation.
            self.save().await;
            if !self.is_saved() {
                let message = "cannot save the allocation record; the agent's log has the cause".to_owned();
                let reason =
                    ExitReason::StartFailed { step: "save".into(), errno: 0, message, job_fault: false };
                let task = self.record.tasks.keys().next().cloned().unwrap_or_default();
                result = Err(PrepareFailure { task, reason });
            }
        }
        let event = hold::finish(&mut self.record.flags, &self.record.tasks, result);
        self.lifecycle_dirty |= self.record.flags != before;
        self.apply_events(Vec::from_iter(event)).await;
    }
}
