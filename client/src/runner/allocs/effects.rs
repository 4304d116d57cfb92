//! Performs the effects that the task state machine returns.
//!
//! Effects that depend on the record wait until it is on disk; only stops proceed without it.
//! [`client_core::starts`] decides when a start reaches the driver.

use std::time::Duration;

use client_core::lifecycle::has_ended;
use client_core::retention::Leftovers;
use client_core::starts::{Step, Stop};
use client_core::task_machine::{Effect, TaskEvent};
use futures::FutureExt as _;
use proto::model::{AllocState, ExitReason};
use proto::time::BootTime;
use tokio_util::sync::CancellationToken;

use super::alloc::{Alloc, Message};
use crate::node::problems::Problem;
use crate::runner::tasks::artifacts;
use crate::runner::tasks::perform::{self, attempt_id};
use crate::store::file::FileError;

/// Retry interval after a record or the position could not be written.
pub(crate) const SAVE_RETRY: Duration = Duration::from_secs(1);

impl Alloc {
    /// Performs one effect of a task. Effects take place in call order.
    pub(super) async fn perform(&mut self, task: &str, effect: Effect) {
        match effect {
            Effect::Save => self.save().await,
            // The driver never saw this attempt. Do not queue the effect, or an unlimited restart policy
            // would grow the queue without bound.
            Effect::Forget(attempt) if self.starts.has_timed_out(task, attempt) => {}
            Effect::Forget(attempt) if !self.is_saved() => {
                self.unsaved_exits.push((task.to_owned(), attempt))
            }
            Effect::Forget(attempt) => self.begin_collect(task, attempt),
            Effect::Start(attempt) => {
                self.starts.add(task, attempt, self.is_saved(), self.shared.clock.boot())
            }
            Effect::Stop(attempt) => self.begin_stop(task, attempt),
            Effect::Timer(at) => {
                self.timers.insert(task.to_owned(), at);
            }
            Effect::Report => self.report(),
        }
    }

    pub(super) const fn is_saved(&self) -> bool {
        self.retry_save_at.is_none()
    }

    /// Saves the record, then performs the effects that were waiting for it. A failed save is retried every
    /// second.
    pub(super) async fn save(&mut self) {
        if self.record.flags.node_shutdown {
            // After a reboot, the allocation must resume from the state before the halt.
            self.lifecycle_dirty = false;
            return;
        }
        let store = self.shared.tasks.store.clone();
        let record = self.record.clone();
        let saved = self.shared.tasks.run_for(self.spec.job_key(), move || store.save(&record)).await;
        let now = self.shared.clock.boot();
        match saved {
            Ok(Ok(())) => {
                self.note_save(None);
                self.retry_save_at = None;
                self.lifecycle_dirty = false;
                self.starts.saved();
                for (task, attempt) in std::mem::take(&mut self.unsaved_exits) {
                    self.begin_collect(&task, attempt);
                }
            }
            Ok(Err(error)) => {
                self.note_save(Some(error.with_cause()));
                self.retry_save_at = Some(now.plus(SAVE_RETRY));
                self.fail_unsaved_starts(&error, now);
            }
            Err(error) => {
                self.note_save(Some(format!("internal error: {error}")));
                self.retry_save_at = Some(now.plus(SAVE_RETRY));
            }
        }
    }

    /// Fails the starts that have waited too long for a save.
    fn fail_unsaved_starts(&mut self, error: &FileError, now: BootTime) {
        let cause = std::error::Error::source(error);
        let errno =
            cause.and_then(|cause| cause.downcast_ref::<std::io::Error>()?.raw_os_error()).unwrap_or(0);
        let message = cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"));
        let reason = ExitReason::StartFailed { step: "save".into(), errno, message, job_fault: false };
        for (task, attempt) in self.starts.save_failed(now) {
            self.queue_event(task, TaskEvent::StartFailed { attempt, reason: reason.clone() });
        }
    }

    fn queue_event(&self, task: String, event: TaskEvent) {
        self.operations.push(Box::pin(async move { Some((task, event)) }));
    }

    /// Runs an operation that produces no event beside the main loop.
    pub(super) fn in_background(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.operations.push(work.map(|()| None).boxed());
    }

    /// Takes all steps that the pending starts can take now.
    pub(super) async fn advance_starts(&mut self) {
        while let Some((task, attempt, step)) = self.starts.next(self.shared.start_inputs(&self.record)) {
            match step {
                Step::Wait => {}
                // A poststop task could save the stale data as the newest backup.
                _ if self.is_superseded => {
                    self.starts.abandon(&task);
                    self.queue_event(task, TaskEvent::StartFailed { attempt, reason: ExitReason::Stopped });
                }
                Step::CheckPorts => match self.check_ports(&task).await {
                    Ok(()) => self.starts.ports_checked(&task, self.is_saved(), self.shared.clock.boot()),
                    Err(reason) => {
                        self.starts.abandon(&task);
                        self.queue_event(task, TaskEvent::StartFailed { attempt, reason });
                    }
                },
                Step::Request { deadline, request } => self.request_start(task, attempt, deadline, request),
                Step::Refuse => {
                    self.queue_event(task, TaskEvent::StartFailed { attempt, reason: ExitReason::Lease });
                }
            }
        }
    }

    fn request_start(
        &self,
        task: String,
        attempt: u32,
        deadline: Option<BootTime>,
        token: CancellationToken,
    ) {
        let id = attempt_id(self.record.id, &task, attempt);
        // `pull: always` applies until the task has run, so a restart does not depend on the registry. A reboot
        // clears the start time, but not the allocation's state.
        let has_run = self.record.tasks[&task].has_started()
            || (attempt > 1 && self.record.state == AllocState::Running);
        let (tasks, is_pulled) = (self.shared.tasks.clone(), self.record.flags.images_pulled || has_run);
        let conditions = tasks.conditions.clone();
        let start = perform::start(tasks, self.spec.clone(), id, deadline, is_pulled, token);
        self.operations.push(Box::pin(async move {
            let event = start.await;
            if matches!(event, TaskEvent::StartFailed { .. }) {
                conditions.request_disk_check();
            }
            Some((task, event))
        }));
    }

    /// Copies the kept volumes from the driver to the record, because the driver forgets a collected attempt.
    pub(super) fn note_kept_volumes(&mut self) {
        let is_container =
            |name: &str| self.spec.group.tasks.get(name).is_some_and(|it| it.container().is_some());
        for (name, task) in self.record.tasks.iter_mut().filter(|(name, _)| is_container(name)) {
            let kept = self.shared.tasks.driver.containers().kept_volumes(self.record.id, name);
            if !kept.is_empty() {
                task.kept_volumes = kept;
            }
        }
    }

    fn begin_collect(&mut self, task: &str, attempt: u32) {
        let id = attempt_id(self.record.id, task, attempt);
        self.in_background(perform::collect(self.shared.tasks.clone(), id));
    }

    /// Frees the allocation's container names. This precedes the save and the report of its end, so that another
    /// program can use the names after `stop --wait`.
    pub(super) async fn free_names_if_ended(&mut self) {
        let record = &self.record;
        let has_name =
            self.spec.group.tasks.values().filter_map(|it| it.container()).any(|it| it.name.is_some());
        if has_name && has_ended(&record.tasks) && !record.state.is_terminal() && !record.flags.node_shutdown
        {
            self.shared.tasks.driver.containers().free_names(record.id).await;
        }
    }

    /// Removes the allocation's containers and artifacts once its end is saved. They are kept across a host shutdown.
    pub(super) fn release_if_ended(&mut self) {
        let is_saved = self.is_saved() && !self.record.flags.node_shutdown;
        if is_saved && self.record.released_at.is_none() {
            self.remove_containers();
        }
        if self.leftovers.is_none() {
            self.measure(false);
        }
        let has_artifacts = self.spec.group.tasks.values().any(|task| !task.artifacts.is_empty());
        if is_saved && has_artifacts && has_ended(&self.record.tasks) {
            let (tasks, spec, id) = (self.shared.tasks.clone(), self.spec.clone(), self.record.id);
            self.in_background(async move { artifacts::remove(&tasks, &spec, id).await });
        }
    }

    pub(super) fn remove_containers(&mut self) {
        if self.spec.group.has_containers() && self.is_finished() {
            let (driver, id) = (self.shared.tasks.driver.clone(), self.record.id);
            self.in_background(async move { driver.containers().release(id).await });
        }
    }

    /// Tasks that a host shutdown has stopped continue after the reboot.
    fn is_finished(&self) -> bool {
        has_ended(&self.record.tasks) && !self.record.flags.node_shutdown
    }

    /// Measures the files of an ended allocation, after removing its working directories if `removes` is set. It
    /// does not wait for a save, which fails while those directories fill the disk.
    pub(super) fn measure(&mut self, removes: bool) {
        if !self.is_finished() || std::mem::replace(&mut self.is_measuring, true) {
            return;
        }
        let (tasks, id, inbox) = (self.shared.tasks.clone(), self.record.id, self.sender.clone());
        let (store, conditions) = (tasks.store.clone(), tasks.conditions.of(id));
        tasks.cleanups.send_if_modified(|pending| pending.insert(id));
        let measure = move || {
            if removes && let Err(error) = store.remove_work_dirs(id) {
                let message =
                    format!("cannot remove the working directories of an ended allocation: {error}");
                conditions.raise("cleanup", Problem::one_time(message));
            }
            let found = store.leftovers(id);
            // A failed removal is repeated only when the logs expire.
            Leftovers { work_dirs: found.work_dirs.filter(|_| !removes), ..found }
        };
        let job = self.spec.job_key();
        self.operations.push(Box::pin(async move {
            inbox.send(Message::Measured(tasks.run_for(job, measure).await.ok()?)).await;
            None
        }));
    }

    fn begin_stop(&mut self, task: &str, attempt: u32) {
        match self.starts.stop(task) {
            Stop::NeverRequested => {
                return self.queue_event(task.to_owned(), TaskEvent::Canceled { attempt });
            }
            Stop::Cancel(request) => return request.cancel(),
            Stop::AskDriver => {}
        }
        let id = attempt_id(self.record.id, task, attempt);
        let Some(spec) = self.spec.group.tasks.get(task) else { return };
        let stop = perform::stop(self.shared.tasks.clone(), id, spec.stop_signal, spec.stop_timeout);
        let (dependents_exited, deregistered) = (self.dependents_exited(), self.deregister(task));
        let before_stop = self.before_stop(task);
        let (drained, task) = (self.drained(task), task.to_owned());
        self.operations.push(Box::pin(async move {
            tokio::join!(dependents_exited, deregistered, drained);
            if let Some(command) = before_stop {
                command.await;
            }
            stop.await.map(|event| (task, event))
        }));
    }

    /// Deletes the allocation's files. Anything that remains is found again when the agent restarts.
    pub(super) async fn remove(self) {
        let store = self.shared.tasks.store.clone();
        let id = self.record.id;
        self.shared.tasks.conditions.forget(id);
        self.shared.tasks.local_allocs.remove(id);
        self.shared.tasks.driver.containers().set_logins(id, Default::default());
        self.shared.views.lock().remove(&id);
        match self.shared.tasks.run_for(self.spec.job_key(), move || store.remove(id)).await {
            Ok(Ok(())) => tracing::debug!("allocation removed"),
            Ok(Err(error)) => tracing::warn!(%error, "cannot remove allocation directory"),
            Err(error) => tracing::error!(%error, "internal error while removing allocation"),
        }
        self.shared.tasks.cleanups.send_if_modified(|pending| pending.remove(&id));
    }
}
