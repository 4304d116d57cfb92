//! The deployment of a job version, and the version that each slot receives while it is unfinished.
//!
//! `docs/design/deployments.md` explains the rules.

pub(super) mod apply;
mod counts;
mod machine;
pub(super) mod role;

pub use counts::keep_counts;
pub(super) use counts::{is_same_spec, set_counts};
pub use machine::{Blocked, Blocker, OnFailure, Phase, Stage, StageEvent, Transition};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proto::encoding::millis;
use proto::ids::{JobVersion, Revision};
use proto::ingress::CopyState;
use proto::model::{Condition, Group, Job, OnCrash, Update};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Alloc, JobRecord, State, VersionRecord};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    /// Only [`Self::next_phase`] computes a new value.
    pub phase: Phase,
    /// The groups that are replaced and their steps. Empty if the deployment is not health-gated.
    pub groups: BTreeMap<String, GroupDeployment>,
    /// The version that a rollback restores. `None` if there is none or if its specification is the same.
    pub fallback: Option<JobVersion>,
    /// For an automatic rollback: the version that failed.
    pub rollback_of: Option<JobVersion>,
    /// The version restores an earlier one, so its steps were marked as complete without running.
    pub skips_steps: bool,
    /// A version newer than the fallback has run on a writable volume, and may have upgraded the data.
    pub has_written_data: bool,
    /// The counts from before the deployment, or those that a user has set with `scale` since. Empty if the job was
    /// not running.
    pub previous_counts: counts::Counts,
    /// A user has resumed the deployment while it was waiting for a node, and accepts the risk for the service.
    pub ignores_missing: bool,
    /// When the deployment began, was resumed or got a new leader. No deadline counts from an earlier time.
    pub resumed_at: Timestamp,
    /// The time from which `progress_deadline` counts.
    pub progress_at: Timestamp,
    /// When the deployment succeeded, failed or was superseded.
    pub ended_at: Option<Timestamp>,
}

/// The part of a health-gated deployment that concerns one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDeployment {
    /// Allocations that were placed before this revision cannot fail the deployment. They already ran the
    /// stable specification.
    pub since: Revision,
    /// The version that an empty slot receives, unless `slots` says otherwise. `None` is the new version.
    pub refill: Option<JobVersion>,
    /// The exceptions to `refill`, by slot.
    pub slots: BTreeMap<u32, Option<JobVersion>>,
    /// The number of canaries. Zero after the promotion.
    pub canaries: u32,
    /// The number of healthy allocations when the deployment began.
    pub healthy_at_start: u32,
    /// The number of updated allocations when the deployment ended.
    pub updated: u32,
    /// The finished periods without a healthy allocation.
    #[serde(with = "millis")]
    pub downtime: Duration,
    /// The start of the current period without a healthy allocation.
    pub down_since: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeploymentAction {
    /// Let the healthy canaries replace their old allocations, and continue with the others.
    Promote,
    Pause,
    Resume,
    /// Fail the deployment, which rolls it back like any other failure.
    Fail,
}

impl Deployment {
    /// Returns a running deployment that is not health-gated.
    #[must_use]
    pub fn new(now: Timestamp) -> Self {
        Self { resumed_at: now, progress_at: now, ..Self::default() }
    }

    /// Returns whether the deployment replaces allocations of a working service, so that a failure ends its rollout.
    #[must_use]
    pub fn is_gated(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Returns whether canaries have yet to be promoted.
    #[must_use]
    pub fn has_canaries(&self) -> bool {
        self.groups.values().any(|group| group.canaries > 0)
    }

    /// Returns whether the deployment is health-gated and its deadlines apply.
    #[must_use]
    pub const fn is_timed(&self) -> bool {
        matches!(self.phase, Phase::Canary | Phase::Rolling)
    }

    /// Returns whether the deployment is health-gated, and has neither failed nor ended.
    #[must_use]
    pub const fn can_fail(&self) -> bool {
        matches!(self.phase, Phase::Canary | Phase::Rolling | Phase::Blocked(_) | Phase::Paused)
    }

    #[must_use]
    pub const fn is_blocked(&self) -> bool {
        matches!(self.phase, Phase::Blocked(_))
    }

    #[must_use]
    pub const fn is_retrying(&self) -> bool {
        matches!(self.phase, Phase::Retrying(_))
    }

    /// Returns whether a failure has ended the rollout of the version. That of an ungated deployment does not.
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        self.failure().is_some() && !self.is_retrying()
    }

    /// Returns whether the version has failed although its fallback works. Only a user's command places it again.
    #[must_use]
    pub const fn is_rejected(&self) -> bool {
        self.has_failed() && self.fallback.is_some()
    }

    /// Returns whether the deployment cannot finish without a user's command.
    #[must_use]
    pub fn needs_user(&self) -> bool {
        self.has_failed() || self.is_paused() || self.has_canaries()
    }

    #[must_use]
    pub fn is_successful(&self) -> bool {
        self.phase == Phase::Successful
    }

    /// Returns whether nothing is replaced until a user resumes the deployment.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        matches!(self.phase, Phase::Paused | Phase::PausedByFailure(_))
    }

    /// Returns whether the deployment succeeds once all allocations are updated.
    #[must_use]
    pub fn may_succeed(&self) -> bool {
        self.next_phase(Transition::Succeed).is_some()
    }

    /// Returns whether old allocations must be kept because the job may still be rolled back to them.
    #[must_use]
    pub fn keeps_fallback(&self) -> bool {
        self.fallback.is_some() && !self.is_successful()
    }

    /// Returns the versions that empty slots may receive instead of this one.
    pub(super) fn referenced_versions(&self) -> impl Iterator<Item = JobVersion> + '_ {
        let slots = self.groups.values().flat_map(|group| group.slots.values().copied().flatten());
        slots.chain(self.fallback).chain(self.rollback_of)
    }
}

impl GroupDeployment {
    /// Returns the older version that an empty slot receives, or `None` if it receives the new version.
    #[must_use]
    pub fn refill_of(&self, index: u32) -> Option<JobVersion> {
        self.slots.get(&index).copied().unwrap_or(self.refill)
    }
}

impl VersionRecord {
    /// Returns whether the deployment has shown that this version works. One that ran nothing has not.
    #[must_use]
    pub fn is_stable(&self) -> bool {
        self.deployment.is_successful() && self.job.groups.values().any(|group| group.count > 0)
    }

    /// Returns whether `alloc` runs this version's specification of its group.
    #[must_use]
    pub fn has_spec_of(&self, alloc: &Alloc) -> bool {
        self.spec_version.get(&*alloc.group) == Some(&alloc.spec_version)
    }

    /// Returns whether the deployment is promoted without a user once its canaries are healthy.
    #[must_use]
    pub fn promotes_itself(&self) -> bool {
        let mut with_canaries = self.deployment.groups.iter().filter(|(_, group)| group.canaries > 0);
        with_canaries.all(|(name, _)| self.job.groups.get(name).is_some_and(|spec| spec.update.auto_promote))
    }

    /// Returns whether `alloc` can fail this version's deployment, which is running and not health-gated.
    #[must_use]
    pub fn is_judged_by(&self, alloc: &Alloc) -> bool {
        if self.deployment.phase != Phase::Ungated || !self.has_spec_of(alloc) {
            return false;
        }

        let is_service = self.job.groups.get(&*alloc.group).is_some_and(|spec| !spec.kind.is_batch());
        is_service || steps(&self.job).contains(&*alloc.group)
    }

    /// Returns whether a failure of `alloc` fails this version's deployment.
    #[must_use]
    pub fn is_gated_by(&self, alloc: &Alloc) -> bool {
        let deployment = &self.deployment;
        let is_new = deployment.groups.get(&*alloc.group).is_some_and(|group| alloc.created >= group.since);
        is_new && deployment.can_fail() && self.has_spec_of(alloc)
    }
}

impl JobRecord {
    /// Returns the version that an empty slot receives. `None` means that the slot stays empty, because its
    /// version has failed.
    #[must_use]
    pub fn slot_version(&self, group: &str, index: u32) -> Option<&Arc<VersionRecord>> {
        let current = self.current();
        let deployment = &current.deployment;
        match deployment.groups.get(group).filter(|_| deployment.keeps_fallback()) {
            None => Some(current),
            Some(progress) => match progress.refill_of(index) {
                Some(older) => self.version(older),
                None => (!deployment.has_failed()).then_some(current),
            },
        }
    }

    /// Returns whether `alloc` has the specification that its slot would receive if it were empty.
    #[must_use]
    pub fn matches_slot(&self, alloc: &Alloc) -> bool {
        self.slot_version(&alloc.group, alloc.index).is_some_and(|version| version.has_spec_of(alloc))
    }

    /// Returns the specification that an allocation runs, if its version is still retained.
    #[must_use]
    pub fn spec_of(&self, alloc: &Alloc) -> Option<&Group> {
        self.version(alloc.version)?.job.groups.get(&*alloc.group).map(|group| &**group)
    }

    #[must_use]
    pub fn last_stable(&self) -> Option<&Arc<VersionRecord>> {
        self.versions.iter().rev().find(|version| version.is_stable())
    }

    /// Returns whether a version is stable, or has been the fallback of a deployment.
    #[must_use]
    pub fn is_working(&self, version: &VersionRecord) -> bool {
        version.is_stable() || self.versions.iter().any(|it| it.deployment.fallback == Some(version.version))
    }

    /// Returns the newest working version that differs from the current one in more than its counts and the
    /// versions of its secrets.
    #[must_use]
    pub fn revert_target(&self) -> Option<&Arc<VersionRecord>> {
        let mut working = self.versions.iter().rev().filter(|version| self.is_working(version));
        working.find(|version| !super::access::secrets::is_same_program(&version.job, &self.current().job))
    }

    /// Returns the job of `version` with the settled counts of the current version.
    pub(super) fn restored(&self, version: &VersionRecord) -> Job {
        let mut job = Job::clone(&version.job);
        set_counts(&mut job, &self.settled_counts());
        job
    }

    /// Returns the number of canaries that a group needs now. The group may have shrunk since the deployment
    /// began, and a slot that already has the new version needs none.
    #[must_use]
    pub fn canaries(&self, group: &str) -> u32 {
        let progress = self.current().deployment.groups.get(group).filter(|it| it.canaries > 0);
        let Some((spec, progress)) = self.spec(group).zip(progress) else { return 0 };
        let nodes = self.filled.get(group).map_or(1, |slots| u32::try_from(slots.len()).unwrap_or(u32::MAX));
        let updated = progress.slots.values().filter(|version| version.is_none()).count();
        let outdated = spec.count.saturating_sub(u32::try_from(updated).unwrap_or(u32::MAX));
        progress.canaries.min(if spec.kind.is_per_node() { nodes } else { outdated })
    }

    pub(super) fn deployment_mut(&mut self) -> &mut Deployment {
        &mut Arc::make_mut(self.versions.last_mut().expect("a job has a version")).deployment
    }
}

impl State {
    /// Returns the allocations of a group that should run and are neither terminal nor lost.
    pub fn active_allocs<'s>(
        &'s self,
        record: &'s JobRecord,
        group: &'s str,
    ) -> impl Iterator<Item = &'s Alloc> {
        self.live_allocs(record).filter(move |alloc| alloc.is_active() && *alloc.group == *group)
    }

    /// Returns the group of an allocation, as of the job version that it runs.
    #[must_use]
    pub fn spec_of(&self, alloc: &Alloc) -> Option<&Group> {
        self.jobs.get(&alloc.job)?.spec_of(alloc)
    }

    /// Returns when a healthy allocation becomes available, which is after `min_healthy_time`.
    ///
    /// Returns `None` until its agent has registered with the current leader, because the allocation may have
    /// failed while the cluster had no leader.
    #[must_use]
    pub fn available_at(&self, alloc: &Alloc, min_healthy_time: Duration) -> Option<Timestamp> {
        let since =
            alloc.passing_since.filter(|_| alloc.healthy && !alloc.is_seen_as(CopyState::Suspected))?;
        let registered = self.nodes.get(&alloc.node)?.registered;
        let is_recent = self.leader_epoch.is_some_and(|leader| registered.0 >= leader.epoch.0);
        is_recent.then(|| since.plus(min_healthy_time))
    }

    /// Returns the number of a group's occupants and canaries that run the current version and are available. A slot
    /// that has completed counts as an occupant.
    #[must_use]
    pub fn updated_counts(&self, record: &JobRecord, group: &str, now: Timestamp) -> (u32, u32) {
        let current = record.current();
        let Some(spec) = current.job.groups.get(group) else { return (0, 0) };
        let is_available = |alloc: &Alloc| {
            self.available_at(alloc, spec.update.min_healthy_time).is_some_and(|at| at <= now)
        };
        let updated =
            self.active_allocs(record, group).filter(|it| current.has_spec_of(it) && is_available(it));
        let done = u32::try_from(record.done_count(group)).unwrap_or(u32::MAX);
        updated.fold((done, 0), |(occupants, canaries), alloc| {
            (occupants + u32::from(alloc.is_occupant()), canaries + u32::from(alloc.is_canary()))
        })
    }

    /// Returns whether a deployment with `on_crash: restart` has replaced everything without a crash, and only
    /// waits for a `min_healthy_time` that is not longer than the default.
    ///
    /// `run` reports a Compose project as healthy at this point. The version therefore becomes stable if another
    /// one is submitted now, or a rollback of that one would undo both.
    #[must_use]
    pub fn is_serving(&self, record: &JobRecord) -> bool {
        let current = record.current();
        let deployment = &current.deployment;
        let live = || self.live_allocs(record).filter(|alloc| !alloc.lost);
        let is_updated = |name: &String| {
            let Some(spec) = current.job.groups.get(name) else { return false };
            let is_tolerant = spec.update.on_crash == OnCrash::Restart
                && spec.update.min_healthy_time <= Update::default().min_healthy_time;
            let is_new = |alloc: &Alloc| {
                is_tolerant
                    && alloc.healthy
                    && current.has_spec_of(alloc)
                    && alloc.tasks.iter().all(|it| it.attempt <= 1)
            };
            let mut allocs = live().filter(|alloc| *alloc.group == **name);
            allocs.clone().count() + record.done_count(name) >= spec.count as usize && allocs.all(is_new)
        };
        deployment.is_timed()
            && !record.stopped
            && live().all(|alloc| alloc.is_active() && alloc.is_occupant())
            && deployment.groups.keys().all(is_updated)
    }

    /// Returns whether the current deployment has canaries and all of them are available.
    #[must_use]
    pub fn awaits_promotion(&self, record: &JobRecord, now: Timestamp) -> bool {
        let deployment = &record.current().deployment;
        let mut groups = deployment.groups.iter().filter(|(_, group)| group.canaries > 0).peekable();
        deployment.can_fail()
            && groups.peek().is_some()
            && groups.all(|(name, _)| self.updated_counts(record, name, now).1 >= record.canaries(name))
    }
}

/// Returns the batch groups of the job that must complete before `group` starts, directly or indirectly.
#[must_use]
pub fn steps_of<'j>(job: &'j Job, group: &'j str) -> BTreeSet<&'j str> {
    let mut steps = BTreeSet::new();
    let mut unvisited = vec![group];
    while let Some(name) = unvisited.pop() {
        let dependencies = job.groups.get(name).into_iter().flat_map(|group| &group.depends_on);
        let completed = dependencies.filter(|it| it.job.is_none() && it.condition == Condition::Completed);
        unvisited.extend(completed.filter_map(|it| it.group.as_deref()).filter(|step| steps.insert(*step)));
    }
    steps
}

/// Returns for how long the crashes of a group follow its restart policy without failing a deployment, or `None`
/// for `on_crash: fail`. A step has no `update` settings, and uses those of the groups that wait for it.
#[must_use]
pub fn crash_tolerance(job: &Job, name: &str) -> Option<Duration> {
    longest_tolerance(job, name, |update| update.healthy_deadline)
}

/// Like [`crash_tolerance`], but for the crashes that happen while the group's dependencies are healthy.
#[must_use]
pub fn crash_deadline(job: &Job, name: &str) -> Option<Duration> {
    longest_tolerance(job, name, |update| update.crash_deadline.unwrap_or(update.healthy_deadline))
}

fn longest_tolerance(job: &Job, name: &str, limit: fn(&Update) -> Duration) -> Option<Duration> {
    let is_batch = job.groups.get(name)?.kind.is_batch();
    let tolerant = job.groups.iter().filter(|(_, group)| group.update.on_crash == OnCrash::Restart);
    let deciding =
        tolerant.filter(|(other, _)| *other == name || (is_batch && steps_of(job, other).contains(name)));
    deciding.map(|(_, group)| limit(&group.update)).max()
}

/// Returns the steps of all service and system groups of the job.
#[must_use]
pub fn steps(job: &Job) -> BTreeSet<&str> {
    let services = job.groups.iter().filter(|(_, group)| !group.kind.is_batch());
    services.flat_map(|(name, _)| steps_of(job, name)).collect()
}
