//! Rollouts: which occupants get a replacement, and in which order the two run.
//!
//! The verdicts on existing replacements and deployments are taken from the production scheduler. The tests in
//! `rollouts.rs` check them against the design instead.

use std::collections::BTreeSet;

use proto::ids::AllocId;
use proto::model::{DeploymentStatus, Group, Order, StopReason};
use server_core::scheduler::schedule;
use server_core::state::{Alloc, Cause, JobRecord, Replacement, RolloutStep, State};

use super::reconcile::{GroupAllocs, GroupDiff, Replace, SlotRequest};
use super::volumes;

/// The production scheduler's verdicts for one job. They do not depend on capacity or on other jobs.
pub struct Verdicts {
    handed_over: BTreeSet<AllocId>,
    abandoned: BTreeSet<AllocId>,
    /// The running deployment has missed a deadline, so this decision places nothing for the job.
    pub may_fail: bool,
}

impl Verdicts {
    pub fn of(state: &State, record: &JobRecord) -> Self {
        let plan = schedule(state, &[record.key.as_ref().clone()], state.now).plan;
        let abandoned = plan.stops.iter().filter(|stop| stop.reason == StopReason::Abandoned);
        let abandoned = abandoned.map(|stop| stop.alloc).collect();
        let mut verdicts = Self { handed_over: BTreeSet::new(), abandoned, may_fail: false };
        for step in plan.steps {
            match step.step {
                RolloutStep::HandOver(id) => drop(verdicts.handed_over.insert(id)),
                RolloutStep::TimeOut(_) | RolloutStep::Fail(_) => {
                    verdicts.may_fail = record.current().deployment.status == DeploymentStatus::Running;
                }
                RolloutStep::Promote | RolloutStep::Succeed | RolloutStep::Move(..) => {}
            }
        }
        verdicts
    }

    /// Gives the allocations the roles that they have after the handovers and abandonments.
    pub fn apply(&self, allocs: &mut GroupAllocs<'_>, diff: &mut GroupDiff) {
        for new in std::mem::take(&mut allocs.replacements) {
            if self.abandoned.contains(&new.id) {
                diff.stops.insert(new.id);
                allocs.leaving.push(new);
            } else if !self.handed_over.contains(&new.id) {
                allocs.replacements.push(new);
            } else if new.is_held() {
                allocs.stopping.extend(allocs.active.extract_if(.., |old| old.index == new.index));
                allocs.replacements.push(new);
            } else {
                allocs.leaving.extend(allocs.active.extract_if(.., |old| old.index == new.index));
                allocs.stopping.retain(|old| old.index != new.index);
                allocs.active.push(new);
            }
        }
    }
}

/// A group whose occupants may need replacements.
pub struct Rollout<'a, 's> {
    pub state: &'s State,
    pub record: &'s JobRecord,
    pub group: &'s str,
    pub allocs: &'a GroupAllocs<'s>,
    /// The number of slots that should have a healthy occupant.
    pub target: usize,
    /// The dependencies of the new version are met.
    pub may_deploy: bool,
}

impl Rollout<'_, '_> {
    /// Requests the canaries, then the replacements for drains, then those for the new version.
    pub fn begin(&self, diff: &mut GroupDiff) {
        let (state, current) = (self.state, self.record.current());
        if self.spec().kind.is_batch() {
            return;
        }
        let drain_of = |old: &Alloc| state.nodes.get(&old.node).unwrap().drain.as_ref();
        let mut free = self.allocs.active.clone();
        free.retain(|old| self.record.replacement_of(self.group, old.index).is_none());
        free.sort_by_key(|old| (old.healthy, old.index));
        if self.may_deploy && current.deployment.status == DeploymentStatus::Running {
            let running = self.allocs.replacements.iter().filter(|new| new.is_canary()).count();
            let missing = (self.record.canaries(self.group) as usize).saturating_sub(running);
            let outdated =
                free.iter().filter(|old| self.is_outdated(old) && !state.nodes.is_draining(old.node));
            for old in outdated.take(missing) {
                self.request(old, Cause::Deployment, true, diff);
            }
        }
        free.sort_by_key(|old| (old.healthy, drain_of(old).map(|drain| drain.started_at)));
        for cause in [Cause::Drain, Cause::Deployment] {
            let (mut busy, mut replacing) = self.in_progress(cause, diff);
            for old in free.iter().filter(|old| self.cause_of(old) == Some(cause)) {
                let limit = match cause {
                    Cause::Drain => self.spec().migrate.max_parallel,
                    _ => self.spec().update.max_parallel,
                };
                let is_exempt = cause == Cause::Deployment && !old.healthy;
                // A start-first drain swaps one healthy allocation for another, so other slots do not delay it.
                let is_swap = cause == Cause::Drain && self.order_for(old) == Order::StartFirst;
                let is_allowed = match is_exempt {
                    true => self.may_replace_unhealthy(old),
                    false => (if is_swap { replacing } else { busy }) < limit as usize,
                };
                if is_allowed && self.request(old, cause, false, diff) {
                    (busy, replacing) = (busy + usize::from(!is_exempt), replacing + 1);
                }
            }
        }
    }

    fn spec(&self) -> &Group {
        &self.record.current().job.groups[self.group]
    }

    /// A system allocation on an ineligible node is not replaced.
    fn is_outdated(&self, old: &Alloc) -> bool {
        !self.record.current().is_run_by(old) && super::reconcile::can_replace(self.state, self.spec(), old)
    }

    fn cause_of(&self, old: &Alloc) -> Option<Cause> {
        let has_data = self.record.spec_of(old).is_some_and(volumes::has_local_data);
        if self.state.nodes.is_draining(old.node) && !self.spec().kind.is_per_node() && !has_data {
            return Some(Cause::Drain);
        }
        let deployment = &self.record.current().deployment;
        let continues = match deployment.status {
            DeploymentStatus::Running | DeploymentStatus::Successful => true,
            DeploymentStatus::Failed => deployment.fallback.is_none() && !old.healthy,
            _ => false,
        };
        let may_deploy = self.may_deploy && continues && self.record.canaries(self.group) == 0;
        (may_deploy && self.is_outdated(old)).then_some(Cause::Deployment)
    }

    fn is_proven(&self, alloc: &Alloc, cause: Cause) -> bool {
        let time = match cause {
            Cause::Drain => self.spec().migrate.min_healthy_time,
            _ => self.spec().update.min_healthy_time,
        };
        alloc.healthy && alloc.passing_since.is_some_and(|since| since.plus(time) <= self.state.now)
    }

    /// An occupant that was healthy when the deployment began waits until the new allocations are proven.
    fn may_replace_unhealthy(&self, old: &Alloc) -> bool {
        let current = self.record.current();
        let version = self.record.slot_version(self.group, old.index);
        let mut all = self.allocs.active.iter().chain(&self.allocs.replacements);
        version.is_none_or(|version| version.version == current.version)
            || all.all(|alloc| !current.is_run_by(alloc) || self.is_proven(alloc, Cause::Deployment))
    }

    /// Returns the number of busy slots, and the number of unfinished replacements for `cause`.
    fn in_progress(&self, cause: Cause, diff: &GroupDiff) -> (usize, usize) {
        let GroupAllocs { active, stopping, replacements, leaving } = self.allocs;
        let mut rolling: BTreeSet<u32> =
            replacements.iter().chain(leaving).map(|alloc| alloc.index).collect();
        rolling.extend(diff.requests.iter().filter(|it| it.replaces.is_some()).map(|it| it.index));
        let counts = |alloc: &Alloc| {
            let is_moving = cause != Cause::Deployment && self.state.nodes.is_draining(alloc.node);
            let is_old = !self.record.current().is_run_by(alloc) || is_moving;
            (alloc.healthy && is_old) || self.is_proven(alloc, cause)
        };
        let settled = active.iter().filter(|alloc| counts(alloc) && !rolling.contains(&alloc.index)).count();
        let surplus = (active.len() + stopping.len()).saturating_sub(self.target);
        let same = replacements.iter().filter(|new| new.replacement().unwrap().cause == cause);
        (self.target.saturating_sub(settled).max(rolling.len()) + surplus, same.count() + leaving.len())
    }

    fn order_for(&self, old: &Alloc) -> Order {
        let wrote_data = self.record.spec_of(old).is_some_and(Group::has_writable_volume);
        let is_automatic = self.spec().update.order.is_none();
        match self.spec().stop_first_reason().is_some() || (is_automatic && wrote_data) {
            true => Order::StopFirst,
            false => Order::StartFirst,
        }
    }

    /// Requests a replacement, unless the rollout is halted or the slot's version has failed.
    fn request(&self, old: &Alloc, cause: Cause, is_canary: bool, diff: &mut GroupDiff) -> bool {
        let halt = self.state.halts(self.record, self.group).find(|halt| halt.cause == cause);
        let is_due = halt.is_none_or(|halt| halt.retry_at.is_some_and(|at| at <= self.state.now));
        let version = match cause {
            Cause::Deployment => Some(self.record.current()),
            _ => self.record.slot_version(self.group, old.index),
        };
        let Some(version) = version.filter(|_| is_due) else { return false };
        let order = self.order_for(old);
        let may_fall_back =
            !is_canary && self.spec().update.order.is_none() && self.allocs.leaving.is_empty();
        diff.requests.push(SlotRequest {
            avoid: halt.map(|halt| halt.node),
            only: self.spec().kind.is_per_node().then_some(old.node),
            replaces: Some(Replace {
                old: old.id,
                replacement: Replacement { cause, order, is_canary },
                may_take_over: cause != Cause::Drain && (order == Order::StopFirst || may_fall_back),
            }),
            ..SlotRequest::new(old.index, version.version)
        });
        true
    }
}
