//! Decides when a running deployment succeeds, is promoted, or has missed its progress deadline.

use proto::model::{Desired, StopReason};
use proto::time::Timestamp;
use proto::units::show_duration;

use super::GroupDiff;
use super::group::GroupView;
use crate::state::{Alloc, Cause, JobRecord, RolloutStep, State};

/// How far a group is in the current deployment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::scheduler) enum Progress {
    /// The group is up to date, or the deployment does not concern it.
    #[default]
    Done,
    /// All allocations are updated, but old ones are still stopping.
    Finishing,
    /// The group is a step whose allocation is running. Only its `max_run` limits it.
    StepRunning,
    Unfinished,
}

impl GroupView<'_> {
    /// Records the group's progress, and watches the deadlines of its new occupants. `missing` is the number of
    /// allocations that the group should have and does not.
    pub(super) fn report_progress(
        &self,
        state: &State,
        missing: usize,
        diff: &mut GroupDiff,
        now: Timestamp,
    ) {
        let is_covered = match self.deployment.is_gated() {
            true => self.deployment.groups.contains_key(self.name),
            false => !self.group.kind.is_batch(),
        };
        if !self.deployment.may_succeed() || !is_covered {
            return;
        }
        if self.group.kind.is_batch() {
            diff.progress = match self.active.iter().any(|alloc| self.is_current(alloc)) {
                true => Progress::StepRunning,
                false if missing > 0 || !self.stopping.is_empty() => Progress::Unfinished,
                false => Progress::Done,
            };
            return;
        }
        let mut is_updated =
            missing == 0 && self.stopping.iter().all(|it| it.desired != Desired::Stop(StopReason::Replaced));
        for alloc in
            self.active.iter().filter(|alloc| self.is_current(alloc) || self.can_replace(state, alloc))
        {
            is_updated &= self.is_current(alloc) && self.is_proven(state, alloc, Cause::Deployment, now);
            if self.record.current().is_judged_by(alloc) {
                self.watch_deadline(state, alloc, Cause::Deployment, diff, now);
            } else if let Some(at) = state.proven_at(alloc, self.group.update.min_healthy_time) {
                (at > now).then(|| diff.wake_by(at));
            }
        }
        // A system group whose nodes are all down or cordoned has nothing left to update, but has proven nothing.
        let was_serving =
            self.deployment.groups.get(self.name).is_some_and(|group| group.healthy_at_start > 0);
        if self.group.kind.is_per_node() && was_serving && self.deployment.keeps_fallback() {
            is_updated &=
                self.active.iter().any(|alloc| self.is_current(alloc)) || !self.group_state.done.is_empty();
        }
        let is_replaced = |old: &&Alloc| {
            self.stopped_now.contains(&old.id) || old.desired == Desired::Stop(StopReason::Replaced)
        };
        diff.progress = match is_updated {
            false => Progress::Unfinished,
            true if self.leaving.iter().any(is_replaced) => Progress::Finishing,
            true => Progress::Done,
        };
    }
}

/// Adds the deployment's next transition, or its next deadline, to the diffs of a job.
pub(super) fn decide(state: &State, record: &JobRecord, diffs: &mut [GroupDiff], now: Timestamp) {
    let current = record.current();
    let deployment = &current.deployment;
    if record.stopped || !deployment.may_succeed() {
        return;
    }
    let step = if diffs.iter().all(|diff| diff.progress == Progress::Done) {
        Some(RolloutStep::Succeed)
    } else if !deployment.is_timed() {
        None
    } else if state.awaits_promotion(record, now) {
        let with_canaries = deployment.groups.iter().filter(|(_, group)| group.canaries > 0);
        let mut specs = with_canaries.filter_map(|(name, _)| current.job.groups.get(name));
        specs.all(|spec| spec.update.auto_promote).then_some(RolloutStep::Promote)
    } else if diffs.iter().all(|diff| diff.progress != Progress::StepRunning) {
        diffs.iter_mut().find_map(|diff| missed_deadline(state, record, diff, now)).map(RolloutStep::Fail)
    } else {
        None
    };
    let fails = matches!(step, Some(RolloutStep::Fail(_)));
    if fails || diffs.iter().flat_map(|diff| &diff.steps).any(|it| matches!(it, RolloutStep::TimeOut(_))) {
        // The next decision knows whether the version has failed.
        diffs.iter_mut().for_each(|diff| diff.place.clear());
    }
    if let Some((diff, step)) = diffs.last_mut().zip(step) {
        diff.steps.push(step);
    }
}

/// Returns the cause if a group has missed its progress deadline.
fn missed_deadline(
    state: &State,
    record: &JobRecord,
    diff: &mut GroupDiff,
    now: Timestamp,
) -> Option<String> {
    let current = record.current();
    let spec = current.job.groups.get(&diff.group).filter(|spec| !spec.kind.is_batch())?;
    let hands_over = diff.steps.iter().any(|step| matches!(step, RolloutStep::HandOver(_)));
    if diff.progress != Progress::Unfinished || hands_over {
        return None;
    }
    let deadline = current.deployment.progress_at.plus(spec.update.progress_deadline);
    if deadline > now {
        diff.wake_by(deadline);
        return None;
    }
    let wait = record.group(&diff.group).and_then(|group| group.wait.as_ref()).map(|wait| &wait.message);
    let checks = state.active_allocs(record, &diff.group).flat_map(|alloc| alloc.tasks.iter());
    let check =
        checks.filter_map(|task| task.health.as_ref()).map(|it| &it.message).find(|it| !it.is_empty());
    let halt = state.halts(record, &diff.group).next().map(|halt| &halt.failure.message);
    Some(format!(
        "{} made no progress for {} (`progress_deadline`): {}",
        proto::names::group_name(&record.key.name, &diff.group),
        show_duration(spec.update.progress_deadline),
        halt.or(wait).or(check).map_or("too few of its allocations are healthy", String::as_str),
    ))
}
