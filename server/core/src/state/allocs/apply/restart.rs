//! Restarts single allocations, and the slots that have ended.

use proto::ids::{AllocId, JobKey};
use proto::model::{Desired, EventKind, Reason, StopReason, Subject};

use super::plans::subject_of;
use crate::state::apply::ApplyResult;
use crate::state::history::events::EventDraft;
use crate::state::jobs::apply::versions::{job_has_runs, job_stopped};
use crate::state::secrets::{pins, reruns_for};
use crate::state::table::retain;
use crate::state::{Alloc, Changes, GroupState, JobRecord, Rejection, Restarting, State, steps};

impl State {
    /// Restarts an allocation. An active allocation is asked to stop, and a lost one is given up. For a terminal one the slot is
    /// reopened, even if it completed or exhausted its attempts. A restart that is already in progress
    /// changes nothing.
    pub(in crate::state) fn restart_alloc(
        &mut self,
        id: AllocId,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let alloc = self.allocs.get(id).cloned();
        let alloc = alloc.ok_or_else(|| Rejection::not_found(format!("allocation {id} not found")))?;
        self.check_restart(&alloc)?;
        let changed = if alloc.is_active() {
            self.request_stop(id, StopReason::Restarted, changes);
            true
        } else {
            self.stop_awaiting(&alloc, changes) || self.reopen_slot(&alloc, actor, changes)
        };
        if changed {
            self.retry_ungated(&alloc.job, changes);
        }
        Ok(self.job_written(&alloc.job, changed))
    }

    /// Rejects a restart if the job is stopped, the slot was removed, or another allocation occupies the
    /// slot.
    fn check_restart(&self, alloc: &Alloc) -> Result<(), Rejection> {
        let name = alloc.name();
        let Alloc { job: key, group, .. } = alloc;
        let Some(record) = self.jobs.get(key) else {
            return Err(Rejection::refused(format!("the job of {name} no longer exists")));
        };
        if record.stopped {
            return Err(job_stopped(key, "restart"));
        }
        if record.current().job.has_runs() && !alloc.is_active() {
            return Err(job_has_runs(key, "restart an ended run of"));
        }
        if record.spec(group).is_none() {
            return Err(Rejection::refused(format!("job `{key}` no longer has a group `{group}`")));
        }
        if alloc.replacement().is_some() && alloc.is_active() {
            let message = format!("this allocation is about to replace {name} and cannot be restarted");
            return Err(Rejection::refused(message).hint(format!("see `minijob status {key}`")));
        }
        if let Some(current) = record.occupant_of(group, alloc.index).filter(|current| *current != alloc.id) {
            let error = Rejection::refused(format!("{name} was replaced by {current}"));
            return Err(error.hint(format!("restart the replacement with `minijob restart {name}`")));
        }
        if !alloc.is_active() && !record.has_slot(group, alloc.index) {
            let count = record.count(group);
            let error =
                Rejection::refused(format!("job `{key}` has a count of only {count} for group {group}"));
            return Err(error.hint(format!("change the count with `minijob scale {key}/{group} N`")));
        }
        Ok(())
    }

    /// Clears the completed or failed state of a terminal allocation's slot. Returns whether there was such a
    /// state.
    fn reopen_slot(&mut self, alloc: &Alloc, actor: &str, changes: &mut Changes) -> bool {
        let Some(record) = self.jobs.get_mut(alloc.job.as_ref()) else { return false };
        let Some(state) = record.groups.get_mut(alloc.group.as_ref()) else { return false };
        let has_failed = state.failed.remove(&alloc.index).is_some();
        let is_done = state.done.remove(&alloc.index).is_some();
        if !has_failed && !is_done {
            return false;
        }
        state.restarts.insert(alloc.index, Restarting { last: alloc.id, node: alloc.node });
        record.completion_recorded = false;
        changes.jobs.insert(alloc.job.as_ref().clone());
        let text = format!("restarting {} as requested by {actor}", alloc.name());
        self.record(changes, EventDraft::info(EventKind::AllocRestarted, subject_of(alloc), text));
        true
    }

    /// Lets the slots that would never run again start like new ones, after their dependencies: all of a service
    /// or of a group with `rerun`, and the failed ones of a step. Records one event for each such group.
    pub(in crate::state) fn reopen_ended_slots(&mut self, key: &JobKey, changes: &mut Changes) {
        let Some(job) = self.jobs.get(key).map(|record| record.current().job.clone()) else { return };
        let steps = steps(&job);
        for (name, spec) in &job.groups {
            let reopens_done = !spec.kind.is_batch() || spec.rerun;
            let reopens_failed = reopens_done || (steps.contains(name.as_str()) && !spec.runs_at_most_once());
            if reopens_failed && self.reopen_group(key, name, reopens_done, changes) {
                let event = restart_event(key, name, "the job was submitted");
                self.record(changes, event.reason(Reason::Submitted));
            }
        }
    }

    /// Runs the ended `rerun` groups of a job again if they use a secret that has a new value. A service that depends on
    /// such a group then gets the value only after the group has succeeded with it.
    ///
    /// If the value is not new, only the failed groups run again. Returns whether any group does.
    pub(in crate::state) fn rerun_for_secret(
        &mut self,
        record: &JobRecord,
        secret: &str,
        is_new: bool,
        changes: &mut Changes,
    ) -> bool {
        let mut has_reopened = false;
        for (name, spec) in &record.current().job.groups {
            if !record.stopped
                && reruns_for(spec, secret)
                && self.reopen_group(&record.key, name, is_new, changes)
            {
                self.record(changes, restart_event(&record.key, name, &format!("secret {secret} was set")));
                has_reopened = true;
            }
        }
        has_reopened
    }

    /// Returns whether an allocation of a `rerun` group may have started before one of its secrets got its current value.
    pub(super) fn has_missed_secret(&self, alloc: &Alloc) -> bool {
        let Some(spec) = self.spec_of(alloc).filter(|spec| spec.rerun) else { return false };
        let set_at = |name| Some(self.secrets.get(&alloc.job.namespace, name)?.versions.last()?.at);
        pins(spec).into_keys().filter_map(set_at).any(|at| at > alloc.created_at)
    }

    /// Reopens the slots that have failed permanently, and with `reopens_done` the completed ones. Returns whether there
    /// were any.
    fn reopen_group(&mut self, key: &JobKey, name: &str, reopens_done: bool, changes: &mut Changes) -> bool {
        let has_ended = |group: &GroupState| {
            (reopens_done && !group.done.is_empty()) || group.failed.values().any(|slot| slot.due.is_none())
        };
        if !self.jobs.get(key).and_then(|record| record.group(name)).is_some_and(has_ended) {
            return false;
        }

        let Some(record) = self.jobs.get_mut(key) else { return false };
        record.completion_recorded = false;
        let group = record.groups.entry(name.to_owned()).or_default();
        retain(&mut group.failed, |_, slot| slot.due.is_some());
        if reopens_done {
            group.done.clear();
        }

        self.invalidate_steps(key);
        changes.jobs.insert(key.clone());
        true
    }

    /// Marks the slot for a restart if the allocation stopped for a user or template restart. Returns whether
    /// the slot was marked.
    pub(super) fn record_restart(&mut self, alloc: &Alloc) -> bool {
        let is_restart =
            matches!(alloc.desired, Desired::Stop(StopReason::Restarted | StopReason::TemplateChanged));
        if !is_restart || alloc.lost {
            return false;
        }
        let Some(record) = self.jobs.get_mut(alloc.job.as_ref()) else { return false };
        if record.stopped || !record.has_slot(&alloc.group, alloc.index) || !record.matches_slot(alloc) {
            return false;
        }
        let state = record.groups.entry(alloc.group.to_string()).or_default();
        state.restarts.insert(alloc.index, Restarting { last: alloc.id, node: alloc.node });
        true
    }
}

fn restart_event(key: &JobKey, group: &str, cause: &str) -> EventDraft {
    let text = format!("starting {} again because {cause}", proto::names::group_name(&key.name, group));
    let subject = Subject { group: Some(group.to_owned()), ..Subject::job(key) };
    EventDraft::info(EventKind::AllocRestarted, subject, text)
}
