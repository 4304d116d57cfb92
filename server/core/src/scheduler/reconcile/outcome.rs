//! Decides when a running deployment succeeds, is promoted, is blocked, or has missed its progress deadline.

use std::time::Duration;

use proto::ids::NodeId;
use proto::model::{Desired, Group, StopReason};
use proto::time::Timestamp;
use proto::units::show_duration;

use super::group::GroupView;
use super::{GroupDiff, roles, ungated};
use crate::scheduler::dependencies;
use crate::state::{Alloc, Blocked, Blocker, JobRecord, Phase, RolloutReason, RolloutStep, State};

/// How far a group is in the current deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::scheduler) enum Progress {
    /// The group is up to date, or the deployment does not concern it.
    #[default]
    Done,
    /// All allocations are updated, but old ones are still stopping.
    Finishing,
    /// All allocations are updated, but the group has no single primary.
    Electing,
    /// The group is a step whose allocation is running. Only its `max_run` limits it.
    StepRunning,
    /// Allocations are being placed, started or stopped.
    Busy,
    /// The group waits for another group, a promotion or a retry.
    Idle,
    /// The group waits only for a node.
    Blocked(Blocked),
}

impl GroupView<'_> {
    /// Records the group's progress, and watches the deadlines of its new occupants. `missing` is the number of
    /// allocations that the group should have and does not.
    pub(super) fn report_progress(&self, missing: usize, diff: &mut GroupDiff) {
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
                false if missing > 0 || !self.stopping.is_empty() => Progress::Idle,
                false => Progress::Done,
            };
            return;
        }
        let mut is_updated =
            missing == 0 && self.stopping.iter().all(|it| it.desired != Desired::Stop(StopReason::Replaced));
        for alloc in self.active.iter().filter(|it| self.is_current(it) || self.can_replace(it)) {
            is_updated &= self.surplus.contains(&alloc.index)
                || (self.is_current(alloc) && self.is_available(alloc, RolloutReason::Deployment));
            if self.record.current().is_gated_by(alloc) {
                self.watch_deadline(alloc, RolloutReason::Deployment, diff);
            } else {
                self.wake_when_available(alloc, RolloutReason::Deployment, diff);
            }
        }
        // A group whose nodes are all unavailable has nothing left to update, but the version has not run either.
        let was_serving =
            self.deployment.groups.get(self.name).is_some_and(|group| group.healthy_at_start > 0);
        let must_run = if self.group.kind.is_per_node() {
            was_serving && self.deployment.keeps_fallback()
        } else {
            self.missing.count > 0 && self.group.count > 0
        };
        let has_run = self.active.iter().any(|alloc| self.is_current(alloc)) || self.final_done() > 0;
        let is_unreachable = is_updated && must_run && !has_run;
        let is_replaced = |old: &&Alloc| {
            self.stopped_now.contains(&old.id) || old.desired == Desired::Stop(StopReason::Replaced)
        };
        diff.progress = if !is_updated || is_unreachable {
            self.unfinished_progress(is_unreachable, diff)
        } else if self.leaving.iter().any(is_replaced) {
            Progress::Finishing
        } else if self.awaits_primary() {
            Progress::Electing
        } else {
            Progress::Done
        };
    }

    /// Returns what an unfinished group is waiting for.
    fn unfinished_progress(&self, is_unreachable: bool, diff: &GroupDiff) -> Progress {
        let min_healthy_time = self.group.update.min_healthy_time;
        let is_starting = |alloc: &&Alloc| {
            // A healthy allocation has no such time while it is suspected, or until its node registers with a new leader.
            let is_trial = self.state.available_at(alloc, min_healthy_time).is_none_or(|at| at > self.now);
            self.is_current(alloc) && (!alloc.healthy || is_trial)
        };
        let replacing = self.replacements.iter().filter(|new| !new.is_canary() || is_starting(new)).count();
        let is_busy = replacing + diff.place.len() > self.blockers.len() + self.missing.requests
            || !self.stopping.is_empty()
            || !self.leaving.is_empty()
            || self.active.iter().any(is_starting);
        if is_busy {
            return Progress::Busy;
        }
        let blocker = if is_unreachable {
            let mut nodes = self.active.iter().chain(&self.lost).map(|alloc| alloc.node);
            let is_unavailable =
                |id: &NodeId| self.state.nodes.get(id).is_some_and(|node| !node.is_schedulable());
            let node = self.missing.node.or_else(|| nodes.find(is_unavailable));
            (node.is_some() || self.missing.count > 0).then_some((Blocker::Placement, node))
        } else if diff.dependency_wait.is_empty() {
            self.blockers.first().copied()
        } else {
            dependencies::lost_node(self.state, self.record, self.group)
                .map(|node| (Blocker::Dependency, Some(node)))
        };
        let group = self.name.to_owned();
        blocker.map_or(Progress::Idle, |(blocker, node)| Progress::Blocked(Blocked { group, blocker, node }))
    }
}

/// Adds the deployment's next transition, or its next deadline, to the diffs of a job.
pub(super) fn decide(state: &State, record: &JobRecord, diffs: &mut [GroupDiff], now: Timestamp) {
    let current = record.current();
    let deployment = &current.deployment;
    if record.stopped || !deployment.may_succeed() {
        return;
    }
    let step = next_step(state, record, diffs, now);
    let fails = matches!(step, Some(RolloutStep::Fail(_)));
    if fails || diffs.iter().flat_map(|diff| &diff.steps).any(|it| matches!(it, RolloutStep::TimeOut(_))) {
        // The next decision knows whether the version has failed.
        diffs.iter_mut().for_each(|diff| diff.place.clear());
    }
    if matches!(step, Some(RolloutStep::Succeed)) {
        // The success applies a lower count, which may remove the empty slots.
        let shrinks = |name: &str| record.spec(name).is_some_and(|spec| spec.count < record.count(name));
        diffs.iter_mut().filter(|diff| shrinks(&diff.group)).for_each(|diff| diff.place.clear());
    }

    if let Some((diff, step)) = diffs.last_mut().zip(step) {
        diff.steps.push(step);
    }
}

fn next_step(
    state: &State,
    record: &JobRecord,
    diffs: &mut [GroupDiff],
    now: Timestamp,
) -> Option<RolloutStep> {
    let current = record.current();
    if diffs.iter().all(|diff| diff.progress == Progress::Done) {
        return Some(RolloutStep::Succeed);
    }

    let mut electing = diffs.iter_mut().filter(|diff| diff.progress == Progress::Electing);
    if let Some(cause) = electing.find_map(|diff| roles::missed_election(state, record, diff, now)) {
        return Some(RolloutStep::Fail(cause));
    }
    if !current.deployment.is_gated() {
        return ungated::next_step(state, record, diffs.last_mut()?, now);
    }

    let awaits_promotion = state.awaits_promotion(record, now);
    let is_busy = diffs.iter().any(|diff| matches!(diff.progress, Progress::Busy | Progress::StepRunning));
    // A handover may meet the dependency that another group waits for.
    let hands_over =
        diffs.iter().flat_map(|diff| &diff.steps).any(|it| matches!(it, RolloutStep::HandOver(_)));
    let blocked = diffs.iter().find_map(|diff| match &diff.progress {
        Progress::Blocked(blocked) if !is_busy && !hands_over && !awaits_promotion => Some(blocked.clone()),
        _ => None,
    });
    match (&current.deployment.phase, blocked) {
        (Phase::Blocked(known), Some(blocked)) => (*known != blocked).then_some(RolloutStep::Block(blocked)),
        (Phase::Blocked(_), None) => Some(RolloutStep::Unblock),
        (Phase::Canary | Phase::Rolling, Some(blocked)) => Some(RolloutStep::Block(blocked)),
        (Phase::Canary, None) if awaits_promotion => {
            current.promotes_itself().then_some(RolloutStep::Promote)
        }
        (Phase::Canary | Phase::Rolling, None) => {
            if diffs.iter().any(|diff| diff.progress == Progress::StepRunning) {
                return None;
            }
            // A group that waits for a busy one is limited by the deadline of that one.
            let timed = if is_busy { Progress::Busy } else { Progress::Idle };
            let mut timed = diffs.iter_mut().filter(|diff| diff.progress == timed);
            timed.find_map(|diff| missed_deadline(state, record, diff, now)).map(RolloutStep::Fail)
        }
        _ => None,
    }
}

/// Returns how long the job's stopping allocations may take to exit, if they stop one after the other.
fn stop_time(state: &State, record: &JobRecord) -> Duration {
    // A lost allocation holds resources again when its node has returned.
    let present = state.live_allocs(record).filter(|alloc| !alloc.lost || alloc.holds_resources);
    let stopping = present.filter(|alloc| alloc.desired != Desired::Run);
    let times = stopping.filter_map(|alloc| record.spec_of(alloc)).map(stop_time_of);
    times.fold(Duration::ZERO, Duration::saturating_add)
}

/// Returns how long one allocation may take to exit.
pub(crate) fn stop_time_of(spec: &Group) -> Duration {
    let delay = spec.shutdown_delay.unwrap_or_else(|| spec.default_shutdown_delay());
    let delay = delay.max(spec.drain_timeout.unwrap_or(Group::DEFAULT_DRAIN_TIMEOUT));
    spec.tasks.values().map(|task| task.max_stop_time()).fold(delay, Duration::saturating_add)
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
    if diff.steps.iter().any(|step| matches!(step, RolloutStep::HandOver(_))) {
        return None;
    }
    // A restore keeps the job down on purpose, and its end restarts the deadline.
    if record.active_transfer().is_some_and(|transfer| transfer.phase.is_restore()) {
        return None;
    }
    let deadline =
        current.deployment.progress_at.plus(spec.update.progress_deadline).plus(stop_time(state, record));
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
