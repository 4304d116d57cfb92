//! Fails a deployment, and rolls it back or pauses it.

use std::collections::BTreeSet;

use proto::ids::{AllocId, JobKey};
use proto::model::{
    AllocState, Desired, EventKind, ExitReason, Group, OnExhausted, Reason, RolloutFailure, StopReason,
    Subject, TaskExit, TaskPhase, TaskStatus,
};

use super::Origin;
use crate::state::allocs::apply::statuses::{failed_task, last_exit};
use crate::state::deployment::{OnFailure, Transition, crash_tolerance, steps};
use crate::state::history::events::EventDraft;
use crate::state::secrets::without_pins;
use crate::state::volumes::has_run;
use crate::state::{Alloc, Changes, JobRecord, RolloutReason, State};

impl State {
    /// Updates the deployment after a status report. A new crash of the new version fails it, unless
    /// `on_crash` leaves the crash to the restart policy.
    pub(in crate::state) fn check_report(&mut self, before: &Alloc, after: &Alloc, changes: &mut Changes) {
        if after.has_failed_by_itself() {
            self.fail_start(after);
        }

        let Some(record) = self.jobs.get(&after.job) else { return };
        let deployment = &record.current().deployment;
        if deployment.is_successful() {
            return;
        }
        let is_gating = record.current().is_gated_by(after) && after.desired == Desired::Run && !after.lost;
        let is_batch = record.spec_of(after).is_some_and(|spec| spec.kind.is_batch());
        // The scheduler watches the deadline of a service. A step may run for any time, but not crash forever.
        let began = after.created_at.max(deployment.resumed_at);
        let tolerance = crash_tolerance(&record.current().job, &after.group);
        let is_tolerant = tolerance.is_some_and(|time| !is_batch || self.now < began.plus(time));
        // A slot that is never refilled would only stay empty until the progress deadline, whatever the cause.
        let is_final = after.state == AllocState::Failed
            && after.is_occupant()
            && record.spec_of(after).is_some_and(|spec| spec.restart.on_exhausted == OnExhausted::Fail);
        let has_count = record.spec_of(after).is_some_and(|spec| !spec.kind.is_per_node());
        if !deployment.has_written_data
            && has_run_on_volume(record, after)
            && let Some(record) = self.jobs.get_mut(&after.job)
        {
            record.deployment_mut().has_written_data = true;
        }
        if !is_gating {
            return;
        }
        let is_new = |task: &&TaskStatus| {
            before.tasks.iter().all(|old| old.name != task.name || old.last_exit != task.last_exit)
        };
        let crashes = after.tasks.iter().filter(is_new);
        let crashes = crashes.filter_map(|task| Some((task, crash_of(task, is_tolerant)?)));
        // Exit code 0 is a failure if the restart attempts are exhausted, or if the allocation must keep running.
        let must_run = after.state == AllocState::Failed || (after.is_terminal() && !after.is_occupant());
        let last = last_exit(after).filter(|_| !is_batch && must_run && failed_task(after).is_none());
        let last = last
            .or(failed_task(after)
                .filter(|(_, exit)| is_final && !is_batch && exit.reason != ExitReason::Lease));
        let last = last.and_then(|(name, exit)| Some((after.tasks.iter().find(|it| it.name == name)?, exit)));
        match crashes.min_by_key(|(_, exit)| exit.at).or(last) {
            Some((task, exit)) => {
                let mut failure = self.exit_failure(after, task, exit);
                if exit.reason.is_success() && after.is_terminal() && task.attempt <= 1 && has_count {
                    let (key, group) = (&after.job, &after.group);
                    failure.message += &format!(
                        "; if it is meant to exit, submit it with `count: 1` after `minijob scale {key}/{group} 0`"
                    );
                }
                if is_batch {
                    // A step that has failed halfway must not be retried without an operator.
                    self.request_stop(after.id, StopReason::Abandoned, changes);
                }
                self.fail_deployment(&after.job, failure, changes);
            }
            None if is_batch && after.is_terminal() => self.record_progress(&after.job),
            None => {}
        }
    }

    /// Fails the deployment if a step has failed without a crash, for example because its image cannot be pulled, and is not
    /// rescheduled again. The services that wait for a step have no deadline.
    pub(in crate::state) fn check_step_attempts(&mut self, id: AllocId, changes: &mut Changes) {
        let has_failed = |alloc: &&Alloc| alloc.state == AllocState::Failed && !alloc.is_fenced_off();
        let Some(alloc) = self.allocs.get(id).filter(has_failed) else { return };
        let Some(record) = self.jobs.get(&alloc.job) else { return };
        let is_step = record.current().is_gated_by(alloc)
            && record.spec_of(alloc).is_some_and(|spec| spec.kind.is_batch());
        let slot = record.group(&alloc.group).and_then(|group| group.failed.get(&alloc.index));
        if is_step
            && slot.is_some_and(|slot| slot.last == id && slot.due.is_none())
            && let Some((name, exit)) = failed_task(alloc)
            && let Some(task) = alloc.tasks.iter().find(|task| task.name == name)
        {
            let (key, failure) = (alloc.job.clone(), self.exit_failure(alloc, task, exit));
            self.fail_deployment(&key, failure, changes);
        }
    }

    /// Returns whether even a successful exit of `alloc` is a failure now, because it replaces a working service
    /// and is not available yet. A program that prints its usage or daemonizes would otherwise end the service.
    pub(in crate::state) fn must_keep_running(&self, alloc: &Alloc) -> bool {
        let Some(current) = self.jobs.get(&alloc.job).map(|record| record.current()) else { return false };
        let Some(spec) = current.job.groups.get(&*alloc.group) else { return false };
        let was_serving =
            current.deployment.groups.get(&*alloc.group).is_some_and(|it| it.healthy_at_start > 0);
        let is_available =
            self.available_at(alloc, spec.update.min_healthy_time).is_some_and(|at| at <= self.now);
        was_serving
            && alloc.previous.is_some()
            && alloc.is_active()
            && current.is_gated_by(alloc)
            && !is_available
    }

    pub(super) fn exit_failure(&self, alloc: &Alloc, task: &TaskStatus, exit: &TaskExit) -> RolloutFailure {
        let task = if alloc.tasks.len() > 1 { format!("task {}: ", task.name) } else { String::new() };
        let remark = if exit.reason.is_success() { ", but a service must keep running" } else { "" };
        let node = self.node_name(alloc.node);
        let message = format!("{} on {node}: {task}{}{remark}", alloc.name(), exit.reason);
        RolloutFailure { message, tail: exit.tail.clone() }
    }

    /// Returns whether a version newer than the fallback has run on a writable volume, or may have without
    /// reporting it yet.
    pub(super) fn has_written_data(&self, record: &JobRecord) -> bool {
        let may_have_run = |alloc: &Alloc| {
            let mut exits = alloc.tasks.iter().filter_map(|task| task.last_exit.as_ref());
            let is_silent = exits.all(|exit| exit.reason.is_success());
            alloc.is_occupant() && is_silent && may_upgrade_data(record, alloc)
        };
        let deployment = &record.current().deployment;
        let mut live = self.live_allocs(record);
        !deployment.is_successful() && (deployment.has_written_data || live.any(may_have_run))
    }

    /// Fails the current deployment. Rolls it back if that is allowed and safe, and pauses it if it is not safe.
    pub(in crate::state) fn fail_deployment(
        &mut self,
        key: &JobKey,
        failure: RolloutFailure,
        changes: &mut Changes,
    ) {
        let Some(record) = self.jobs.get(key).cloned() else { return };
        let (current, has_written_data) = (record.current(), self.has_written_data(&record));
        let response = response_to_failure(&record, has_written_data);
        let outcome = match (response, current.deployment.fallback) {
            (OnFailure::RollBack, Some(fallback)) => format!("is rolled back to version {fallback}"),
            (OnFailure::Pause, _) => "is paused, because it may have changed its volumes".to_owned(),
            _ => "is halted".to_owned(),
        };
        let text =
            format!("version {} of job `{key}` failed and {outcome}: {}", current.version, failure.message);
        let event = EventDraft::critical(EventKind::DeploymentFailed, Subject::job(key), text);
        self.record(changes, event.tail(failure.tail.clone()));

        let is_deployed =
            |alloc: &Alloc| alloc.replacement().is_some_and(|it| it.cause == RolloutReason::Deployment);
        let replacements = record.replacements.values().flat_map(imbl::OrdMap::values).copied();
        let abandoned: Vec<AllocId> =
            replacements.filter(|id| self.allocs.get(*id).is_some_and(is_deployed)).collect();
        for alloc in abandoned {
            self.request_stop(alloc, StopReason::Abandoned, changes);
        }
        self.invalidate_steps(key);
        changes.jobs.insert(key.clone());
        let Some(failed) = self.jobs.get_mut(key) else { return };
        failed.failed_version = Some(current.version);
        for group in failed.groups.values_mut() {
            group.halts.retain(|it| it.cause != RolloutReason::Deployment);
        }
        failed.deployment_mut().has_written_data = has_written_data;
        // The rollback continues the periods of downtime that the transition ends.
        let failed = failed.clone();
        self.transition(key, Transition::Fail(failure, response));
        match response {
            OnFailure::RollBack => self.roll_back(&failed, changes),
            OnFailure::Halt => self.refill_with_fallback(key),
            OnFailure::Pause => {}
        }
    }

    /// Lets the fallback replace an updated allocation of a halted deployment that is lost later, unless the data
    /// may have been upgraded.
    fn refill_with_fallback(&mut self, key: &JobKey) {
        let Some(record) = self.jobs.get(key).cloned() else { return };
        let (current, deployment) = (record.current(), &record.current().deployment);
        let fallback = deployment.fallback.and_then(|version| record.version(version));
        let Some(fallback) = fallback.filter(|_| !deployment.has_written_data) else { return };
        for name in deployment.groups.keys() {
            let kinds = [fallback, current].map(|version| version.job.groups.get(name).map(|spec| spec.kind));
            if kinds[0] != kinds[1] || kinds[0].is_none_or(|kind| kind.is_batch()) {
                continue;
            }
            let healthy = self.active_allocs(&record, name).filter(|it| it.is_occupant() && it.healthy);
            let healthy: BTreeSet<u32> = healthy.map(|alloc| alloc.index).collect();
            if let Some(group) =
                self.jobs.get_mut(key).and_then(|it| it.deployment_mut().groups.get_mut(name))
            {
                group.refill = Some(fallback.version);
                group.slots.retain(|index, _| !healthy.contains(index));
            }
        }
    }

    /// Creates a version with the fallback's specification and the counts from before the deployment.
    fn roll_back(&mut self, record: &JobRecord, changes: &mut Changes) {
        let (key, failed) = (&record.key, record.current());
        let Some(fallback) = failed.deployment.fallback.and_then(|it| record.version(it)) else { return };
        let mut job = record.restored(fallback);
        // Batch groups are not rolled back. Those that are not steps keep their definition and their results.
        let all_steps = &steps(&fallback.job) | &steps(&failed.job);
        let is_kept = |name: &String, group: &Group| {
            let has_dependencies = group.depends_on.iter().any(|dependency| dependency.job.is_none());
            let is_batch = group.kind.is_batch() && job.groups.get(name).is_some_and(|it| it.kind.is_batch());
            is_batch && !has_dependencies && !all_steps.contains(name.as_str())
        };
        let kept: Vec<_> = failed.job.groups.iter().filter(|(name, group)| is_kept(name, group)).collect();
        job.groups.extend(kept.iter().map(|(name, group)| ((*name).clone(), (*group).clone())));
        let batch =
            job.groups.iter().filter(|(_, group)| group.kind.is_batch()).map(|(name, _)| name.clone());
        let mut skipped: Vec<String> =
            batch.filter(|name| kept.iter().all(|(other, _)| *other != name)).collect();

        let mut text = format!("rolled back to version {}", fallback.version);
        if self.reject_if_spread(record, &job).is_some() {
            job.colocate = false;
            text.push_str(", but without `colocate`, because it has spread over several nodes");
        }
        let mut next = self.new_version(Some(record), job, "server".to_owned(), text.clone());
        let spec_versions = kept.iter().filter_map(|(name, _)| failed.spec_version.get_key_value(*name));
        next.spec_version.extend(spec_versions.map(|(name, version)| (name.clone(), *version)));
        // A batch group that the failed version has not touched keeps its result, and is not interrupted.
        skipped.retain(|name| {
            failed.deployment.groups.contains_key(name)
                || next.spec_version.get(name) != failed.spec_version.get(name)
        });
        next.deployment.skips_steps = !all_steps.is_empty();
        self.update_job(record, Some((next, Origin::Rollback)), Reason::RolledBack, &text, changes);
        self.skip_groups(key, &skipped);
    }

    /// Marks all slots of batch groups as complete, so that they do not run.
    pub(in crate::state) fn skip_groups(&mut self, key: &JobKey, names: &[String]) {
        let Some(record) = self.jobs.get_mut(key) else { return };
        let job = record.current().job.clone();
        for (name, spec) in job.groups.iter().filter(|(name, _)| names.contains(name)) {
            let group = record.groups.entry(name.clone()).or_default();
            group.reset();
            group.done = match spec.kind.is_per_node() {
                true => group.node_slots.iter().map(|(_, slot)| slot).collect(),
                false => (0..spec.count).collect(),
            };
        }
    }
}

/// Returns the task's last exit if the job caused it and the task should have kept running. With
/// `is_tolerant`, an exit that the restart policy restarts does not count, unless the task could not start.
fn crash_of(task: &TaskStatus, is_tolerant: bool) -> Option<&TaskExit> {
    let is_restarted = matches!(task.phase, TaskPhase::Backoff(_) | TaskPhase::Starting | TaskPhase::Running);
    task.last_exit.as_ref().filter(|exit| match exit.reason {
        ExitReason::StartFailed { job_fault, .. } => job_fault,
        _ if is_tolerant && task.phase != TaskPhase::Ended => false,
        ExitReason::Exit(0) => is_restarted,
        ExitReason::Exit(_) | ExitReason::Signal(_) | ExitReason::Oom(_) => true,
        ExitReason::Timeout | ExitReason::CheckFailed { .. } => true,
        ExitReason::Stopped | ExitReason::Lease | ExitReason::Unknown | ExitReason::Removed => false,
        ExitReason::NodeRebooted | ExitReason::DockerRestarted => false,
    })
}

/// Returns whether a task of `alloc` has run with a mount through which it may have upgraded the data.
fn has_run_on_volume(record: &JobRecord, alloc: &Alloc) -> bool {
    let writes = |task: &TaskStatus| {
        let spec = record.spec_of(alloc).and_then(|spec| spec.tasks.get(&task.name));
        !task.kept_volumes.is_empty()
            || spec.is_some_and(|spec| spec.mounts.iter().any(|mount| !mount.read_only))
    };
    alloc.tasks.iter().any(|task| has_run(task) && writes(task)) && may_upgrade_data(record, alloc)
}

/// Returns whether `alloc` runs a specification newer than that of the last known good version, and can write
/// to one of that version's volumes.
fn may_upgrade_data(record: &JobRecord, alloc: &Alloc) -> bool {
    let Some(spec) = record.spec_of(alloc) else { return false };
    let fallback = record.current().deployment.fallback.and_then(|version| record.version(version));
    let Some(good) = fallback.or_else(|| record.last_stable()) else { return false };
    let mut volumes = good.job.groups.values().flat_map(|group| group.volumes.values());
    let good_spec = good.job.groups.get(&*alloc.group);
    let is_same_program =
        good_spec.is_some_and(|old| without_pins(old).can_update_in_place(&without_pins(spec)));
    let shares_declared = spec.has_writable_volume()
        && volumes.any(|old| spec.volumes.values().any(|new| new.source == old.source));
    let shares_kept =
        record.uses_kept_volumes(alloc) && good_spec.is_some_and(|old| old.keeps_anonymous_volumes());
    alloc.version > good.version && !is_same_program && (shares_declared || shares_kept)
}

fn response_to_failure(record: &JobRecord, has_written_data: bool) -> OnFailure {
    let current = record.current();
    let deployed = current.deployment.groups.keys().filter_map(|name| current.job.groups.get_key_value(name));
    let services: Vec<_> = deployed.filter(|(_, group)| !group.kind.is_batch()).collect();
    let says = |group: &Group, value: bool| group.update.auto_revert == Some(value);
    if current.deployment.fallback.is_none() || services.iter().any(|(_, group)| says(group, false)) {
        return OnFailure::Halt;
    }
    let accepts_risk = services.iter().any(|(_, group)| says(group, true))
        && services.iter().all(|(name, group)| says(group, true) || !record.writes_to_volume(group, name));
    if has_written_data && !accepts_risk { OnFailure::Pause } else { OnFailure::RollBack }
}
