//! Replaces running allocations a few at a time, for a new version, a drain, a changed template, a rebalance or a hang.
//!
//! `docs/design/deployments.md` describes the roles, the two orders and the healthy minimum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::ids::{AllocId, NodeId};
use proto::model::{AllocState, Desired, Migrate, Order, StopReason};

use super::group::GroupView;
use super::missing::Fit;
use super::{GroupDiff, Replace, SlotRequest};
use crate::scheduler::filter::cache::FeasibilityCache;
use crate::scheduler::fits_elsewhere;
use crate::state::{Alloc, Blocker, Phase, PlanStop, Replacement, RolloutReason, RolloutStep, Stage};

/// How long a replacement serves beside an occupant that hangs. If a dependency or the load is the cause, the replacement
/// hangs too within this time, and nothing is stopped.
const HANG_PROBATION: Duration = Duration::from_secs(60);
/// How often the scheduler looks for room for such a replacement.
const HANG_RETRY: Duration = Duration::from_secs(10);

enum Verdict {
    HandOver,
    Abandon,
    Wait,
    /// The replacement is ready, but must wait for the missing copies.
    Block(Blocker),
}

/// Collects the replacements that one decision begins.
struct Requests<'d> {
    diff: &'d mut GroupDiff,
    cache: &'d mut FeasibilityCache,
    /// The replacements that cannot be placed, each with the unavailable node that is the reason.
    unplaceable: Vec<(SlotRequest, NodeId)>,
}

impl<'a> GroupView<'a> {
    /// Hands over the slots whose replacement is ready, and abandons the replacements that are no longer needed.
    pub(super) fn advance_replacements(&mut self, diff: &mut GroupDiff) {
        if self.replacements.is_empty() {
            return;
        }
        let mut counted = self.active.iter().filter(|it| self.counts(it, RolloutReason::Deployment)).count();
        // A handover may be waiting for another occupant to become available.
        for alloc in self.active.iter().filter(|alloc| self.is_current(alloc)) {
            self.wake_when_available(alloc, RolloutReason::Deployment, diff);
        }
        let occupants = self.active.iter().chain(&self.stopping);
        let occupants: BTreeMap<u32, &'a Alloc> = occupants.map(|alloc| (alloc.index, *alloc)).collect();
        let active: BTreeSet<AllocId> = self.active.iter().map(|alloc| alloc.id).collect();
        let mut replaced = BTreeSet::new();
        for new in std::mem::take(&mut self.replacements) {
            let Some(replacement) = new.replacement() else { continue };
            let occupant = occupants.get(&new.index).copied();
            let old = occupant.filter(|old| active.contains(&old.id));
            let verdict = match old {
                _ if !self.is_wanted(new, replacement) => Verdict::Abandon,
                Some(old) => self.verdict_beside(old, new, replacement, counted),
                None => self.verdict_alone(occupant, new, replacement),
            };
            match verdict {
                Verdict::Wait => {
                    self.watch_deadline(new, replacement.cause, diff);
                    self.replacements.push(new);
                }
                Verdict::Block(blocker) => {
                    self.blockers.push((blocker, self.missing.node));
                    self.replacements.push(new);
                }
                Verdict::Abandon => {
                    diff.stop.push(PlanStop { alloc: new.id, reason: StopReason::Abandoned });
                    self.stopped_now.insert(new.id);
                    self.leaving.push(new);
                }
                Verdict::HandOver => {
                    diff.steps.push(RolloutStep::HandOver(new.id));
                    let counts = |alloc| self.counts(alloc, RolloutReason::Deployment);
                    counted -= usize::from(old.is_some_and(counts));
                    replaced.extend(occupant.map(|old| old.id));
                    if new.is_held() {
                        self.replacements.push(new);
                    } else {
                        counted += usize::from(self.counts(new, RolloutReason::Deployment));
                        self.active.push(new);
                    }
                }
            }
        }
        let held: BTreeSet<u32> = self.replacements.iter().map(|new| new.index).collect();
        let gone: Vec<&Alloc> = self.active.extract_if(.., |old| replaced.contains(&old.id)).collect();
        self.stopping.retain(|old| !replaced.contains(&old.id));
        for old in gone {
            self.stopped_now.insert(old.id);
            if held.contains(&old.index) { self.stopping.push(old) } else { self.leaving.push(old) }
        }
    }

    /// Returns whether a replacement still has the specification that its slot should get.
    fn is_wanted(&self, new: &Alloc, replacement: Replacement) -> bool {
        let has_version = match replacement.cause {
            RolloutReason::Deployment => self.is_current(new),
            RolloutReason::Drain
            | RolloutReason::Template
            | RolloutReason::Rebalance
            | RolloutReason::Hang => self.record.matches_slot(new),
        };
        // A fresh attempt renders the templates again, and avoids a node that has begun to drain. It is not
        // worth it for a replacement that is about to take over.
        let is_waiting = !new.healthy || new.is_canary() || self.is_paused(replacement.cause);
        let is_stale = |cause| is_waiting && self.needs(new, cause);
        let is_done = self.group_state.done.contains(&new.index);
        has_version
            && !is_done
            && !is_stale(RolloutReason::Template)
            && (new.is_held() || !is_stale(RolloutReason::Drain))
    }

    /// Decides about a replacement whose slot has an active occupant. `counted` occupants count as healthy.
    fn verdict_beside(&self, old: &Alloc, new: &Alloc, replacement: Replacement, counted: usize) -> Verdict {
        let Replacement { cause, stage } = replacement;
        // A replica may have become the primary since its replacement began.
        let is_needed = self.needs(old, cause) && !self.awaits_replicas(old, cause);
        let has_other_occupant = new.previous != Some(old.id) && (new.is_held() || old.fence.is_some());
        // A healthy replacement may as well finish, even if its drain was canceled.
        if has_other_occupant || !(is_needed || (cause == RolloutReason::Drain && new.healthy)) {
            return Verdict::Abandon;
        }
        let is_deployed = cause == RolloutReason::Deployment;
        if is_deployed && self.deployment.has_failed() && (old.healthy || old.has_unknown_health()) {
            return Verdict::Abandon;
        }
        // The replacement began in an earlier deployment. It would take over before the promotion, or wait for a
        // promotion that never comes.
        if is_deployed && new.is_canary() != self.deployment.has_canaries() {
            return Verdict::Abandon;
        }
        let is_ready = match stage {
            Stage::Canary => false,
            Stage::Beside if cause == RolloutReason::Hang => {
                // A fault of the node's link needs no probation, because the replacement cannot inherit it.
                let has_proven_itself = if self.state.is_cut_off(self.record, old) {
                    new.healthy
                } else {
                    self.is_available(new, cause)
                };
                has_proven_itself && !new.hangs() && !self.state.is_cut_off(self.record, new)
            }
            Stage::Beside if !old.is_passing() && self.was_unhealthy_at_start(old, cause) => new.healthy,
            Stage::Beside => self.is_available(new, cause),
            Stage::Held | Stage::TakingOver => new.state == AllocState::Prepared,
        };
        let others = counted - usize::from(self.counts(old, RolloutReason::Deployment));
        let keeps_minimum = match stage.order() {
            _ if !old.is_passing() => true,
            Order::StartFirst => !is_deployed || others + 1 >= self.required(cause),
            Order::StopFirst => others + self.max_parallel(cause) >= self.required(cause),
        };
        if !is_ready || !keeps_minimum || self.is_paused(cause) {
            return Verdict::Wait;
        }
        self.precaution(old, stage)
            .filter(|_| cause != RolloutReason::Drain)
            .map_or(Verdict::HandOver, Verdict::Block)
    }

    /// Decides about a replacement whose slot is empty or has the `stopping` occupant.
    fn verdict_alone(&self, stopping: Option<&Alloc>, new: &Alloc, replacement: Replacement) -> Verdict {
        let Replacement { cause, stage } = replacement;
        match stage {
            Stage::TakingOver if stopping.is_some_and(|old| new.previous == Some(old.id)) => {
                return Verdict::Wait;
            }
            Stage::TakingOver | Stage::Held => return Verdict::Abandon,
            Stage::Canary | Stage::Beside => {}
        }
        let is_removed = |old: &Alloc| {
            let is_surplus =
                matches!(old.desired, Desired::Stop(StopReason::ScaledDown | StopReason::NodeUnsuitable));
            is_surplus || self.stopped_now.contains(&old.id) || old.fence.is_some()
        };
        let others = self.active.len() + self.stopping.len() - usize::from(stopping.is_some());
        let is_full = !self.group.kind.is_per_node() && others >= self.target;
        if is_full || stopping.is_some_and(is_removed) {
            return Verdict::Abandon;
        }
        let has_won = self.is_available(new, cause) && !self.is_paused(cause);
        if stage == Stage::Beside && (has_won || self.record.matches_slot(new)) {
            Verdict::HandOver
        } else {
            Verdict::Wait
        }
    }

    /// Times out an allocation that has missed its `healthy_deadline`, or wakes the group when it is due.
    pub(super) fn watch_deadline(&self, alloc: &Alloc, cause: RolloutReason, diff: &mut GroupDiff) {
        let policy = self.policy(cause);
        self.wake_when_available(alloc, cause, diff);
        let has_passed =
            alloc.passing_since.is_some_and(|since| since.plus(policy.min_healthy_time) <= self.now);
        let is_delayed =
            (alloc.is_held() && alloc.state == AllocState::Prepared) || alloc.awaits_resumption();
        let hangs_too = cause == RolloutReason::Hang && alloc.hangs();
        if (has_passed && !hangs_too) || is_delayed || self.is_paused(cause) {
            return;
        }
        let deadline = alloc.awaited_since.max(self.deployment.resumed_at).plus(policy.healthy_deadline);
        if deadline > self.now {
            diff.wake_by(deadline);
        } else if !alloc.is_occupant() || alloc.has_started() {
            diff.steps.push(RolloutStep::TimeOut(alloc.id));
        }
    }

    /// Requests replacements for the occupants that need one, as far as the limits allow. `may_deploy` is false
    /// while the new version waits for a dependency.
    pub(super) fn begin_replacements(
        &mut self,
        may_deploy: bool,
        cache: &mut FeasibilityCache,
        diff: &mut GroupDiff,
    ) {
        let mut candidates: BTreeMap<RolloutReason, Vec<&Alloc>> = BTreeMap::new();
        for old in self.active.iter().copied().filter(|old| old.is_occupant()) {
            if let Some(cause) = self.cause_of(old, may_deploy)
                && self.record.replacement_of(self.name, old.index).is_none()
            {
                let is_deployed = may_deploy && self.moves_only_by_deployment(cache, old);
                let cause = if is_deployed { RolloutReason::Deployment } else { cause };
                candidates.entry(cause).or_default().push(old);
            }
        }
        let mut requests = Requests { diff, cache, unplaceable: Vec::new() };
        if may_deploy && matches!(self.deployment.phase, Phase::Canary | Phase::Blocked(_)) {
            self.begin_canaries(&mut requests);
        }
        for (cause, mut occupants) in candidates {
            let drain_began =
                |old: &Alloc| self.state.nodes.get(&old.node)?.drain.as_ref().map(|it| it.started_at);
            occupants.retain(|old| !self.awaits_replicas(old, cause));
            occupants.sort_by_key(|old| (old.healthy, drain_began(old), old.index));
            let (mut busy, mut replacing) = self.busy_slots(cause, requests.diff);
            let awaits_new = self.awaits_new();
            for old in occupants {
                let order = self.order_for(old);
                let is_limited =
                    old.is_passing() || matches!(cause, RolloutReason::Drain | RolloutReason::Hang);
                let is_swap = cause != RolloutReason::Deployment && order == Order::StartFirst;
                let is_allowed = if is_limited {
                    (if is_swap { replacing } else { busy }) < self.max_parallel(cause)
                } else {
                    self.was_unhealthy_at_start(old, cause) || !awaits_new
                };
                let replacement = Replacement { cause, stage: Stage::first(order) };
                if is_allowed && self.request_replacement(old, replacement, &mut requests) {
                    busy += usize::from(is_limited);
                    replacing += 1;
                }
            }
        }
        // One such request is enough to report the reason, and to wake the job when a node becomes available.
        if let Some((slot, node)) = requests.unplaceable.pop() {
            diff.place.push(slot);
            self.blockers.push((Blocker::Placement, Some(node)));
        }
    }

    fn begin_canaries(&self, requests: &mut Requests<'_>) {
        let wanted = self.record.canaries(self.name) as usize;
        if wanted == 0 {
            return;
        }
        let is_free = |old: &&Alloc| {
            self.record.replacement_of(self.name, old.index).is_none()
                && !self.is_current(old)
                && self.can_replace(old)
                && !self.surplus.contains(&old.index)
                && !self.state.nodes.is_draining(old.node)
        };
        let mut occupants: Vec<&Alloc> = self.active.iter().copied().filter(is_free).collect();
        occupants.sort_by_key(|old| (old.healthy, old.index));
        let running = self.replacements.iter().filter(|new| new.is_canary()).count();
        for old in occupants.into_iter().take(wanted.saturating_sub(running)) {
            let canary = Replacement { cause: RolloutReason::Deployment, stage: Stage::Canary };
            self.request_replacement(old, canary, requests);
        }
    }

    /// Returns why an occupant should be replaced now. A drain goes first, because it has a deadline.
    fn cause_of(&self, old: &Alloc, may_deploy: bool) -> Option<RolloutReason> {
        let needs = |cause| self.needs(old, cause);
        if self.group.kind.is_batch() {
            return None;
        }
        // System allocations and those with local volumes cannot move. The drain stops them last.
        let has_data = || self.record.is_tied_to_data(old);
        if needs(RolloutReason::Drain) && !self.group.kind.is_per_node() && !has_data() {
            return Some(RolloutReason::Drain);
        }
        // A broken surplus allocation is replaced too, because the healthy minimum includes its slot.
        let is_spared = self.surplus.contains(&old.index) && (old.is_passing() || self.group.count == 0);
        let may_deploy =
            may_deploy && !is_spared && self.deployment.replaces(old.healthy || old.has_unknown_health());
        let cause = match () {
            () if may_deploy && needs(RolloutReason::Deployment) => RolloutReason::Deployment,
            () if needs(RolloutReason::Template) => RolloutReason::Template,
            () if needs(RolloutReason::Rebalance) => RolloutReason::Rebalance,
            () if needs(RolloutReason::Hang) => RolloutReason::Hang,
            () => return None,
        };
        self.can_replace(old).then_some(cause)
    }

    /// Adds the placement of a replacement to the diff. Returns false if the rollout is halted, the slot's
    /// version has failed, or the replacement waits for a node and must not delay the other slots.
    fn request_replacement(
        &self,
        old: &Alloc,
        replacement: Replacement,
        requests: &mut Requests<'_>,
    ) -> bool {
        let Requests { diff, cache, unplaceable } = requests;
        let Replacement { cause, stage } = replacement;
        let halt = self.state.halts(self.record, self.name).find(|halt| halt.cause == cause);
        match halt.map(|halt| halt.retry_at) {
            Some(None) => return false,
            Some(Some(at)) if at > self.now => {
                diff.wake_by(at);
                return false;
            }
            _ => {}
        }
        let version = match cause {
            RolloutReason::Deployment => Some(self.record.current()),
            RolloutReason::Drain
            | RolloutReason::Template
            | RolloutReason::Rebalance
            | RolloutReason::Hang => self.record.slot_version(self.name, old.index),
        };
        let is_taken =
            diff.place.iter().rev().take_while(|it| it.replaces.is_some()).any(|it| it.index == old.index);
        let Some(version) = version.filter(|_| !is_taken) else { return false };
        // A service and a system group number their slots differently, so the slot cannot be handed over.
        if self.record.spec_of(old).is_some_and(|spec| spec.kind != self.group.kind) || !self.fits_slot(old) {
            diff.stop.push(PlanStop { alloc: old.id, reason: cause.stop_reason() });
            return true;
        }
        // Capacity that leaving allocations are about to free is worth waiting for.
        let may_stop_first = stage == Stage::Held
            || (stage == Stage::Beside && self.group.update.order.is_none() && self.leaving.is_empty());
        let target = self.record.rebalance.target_of(old.id).filter(|_| cause == RolloutReason::Rebalance);
        let slot = SlotRequest {
            fallback: (version.version != self.record.current().version).then_some(version.version),
            avoid: halt.map(|halt| halt.node),
            only: target.or(self.group.kind.is_per_node().then_some(old.node)),
            replaces: Some(Replace { old: old.id, replacement, may_stop_first }),
            ..SlotRequest::new(old.index)
        };
        if cause == RolloutReason::Hang {
            return self.request_beside(old, slot, requests);
        }
        let is_deployed = self.deployment.groups.contains_key(self.name) && !self.deployment.is_successful();
        let must_check = is_deployed && self.leaving.is_empty();
        let fit = if must_check { self.replacement_fit(cache, &slot) } else { Fit::Now };
        match (fit, cause) {
            (Fit::OnUnavailable(_) | Fit::Nowhere, RolloutReason::Drain) => {
                unplaceable.push((slot, old.node))
            }
            (Fit::OnUnavailable(node), _) => unplaceable.push((slot, node)),
            (Fit::Now | Fit::Nowhere, _) => {
                diff.place.push(slot);
                return true;
            }
        }
        false
    }

    /// Requests the replacement of an occupant that hangs, if there is room for both. The occupant may yet recover.
    fn request_beside(&self, old: &Alloc, slot: SlotRequest, requests: &mut Requests<'_>) -> bool {
        let replaces = slot.replaces.map(|replace| Replace { may_stop_first: false, ..replace });
        let slot = SlotRequest { avoid: Some(old.node), replaces, ..slot };

        let would_help =
            !self.state.is_cut_off(self.record, old) || fits_elsewhere(self.state, self.record, old);
        let fits = would_help && self.replacement_fit(requests.cache, &slot) == Fit::Now;
        if fits {
            requests.diff.place.push(slot);
        } else {
            requests.diff.wake_by(self.now.plus(HANG_RETRY));
        }
        fits
    }

    /// Returns the number of busy slots, and the number of replacements for `cause` that are in progress.
    fn busy_slots(&self, cause: RolloutReason, diff: &mut GroupDiff) -> (usize, usize) {
        let rolling = self.replacements.iter().chain(&self.leaving).map(|alloc| alloc.index);
        let begun = diff.place.iter().filter(|it| it.replaces.is_some()).map(|it| it.index);
        let rolling: BTreeSet<u32> = rolling.chain(begun).collect();
        let mut settled = 0;
        for alloc in self.active.iter().filter(|alloc| !rolling.contains(&alloc.index)) {
            if self.counts(alloc, cause) {
                settled += 1;
            } else {
                self.wake_when_available(alloc, cause, diff);
            }
        }
        let same =
            self.replacements.iter().filter(|new| new.replacement().is_some_and(|it| it.cause == cause));
        let surplus = (self.active.len() + self.stopping.len()).saturating_sub(self.target);
        let busy = self.required(cause).saturating_sub(settled).max(rolling.len()) + surplus;
        (busy, same.count() + self.leaving.len())
    }

    /// Returns whether an allocation of the new version is not available yet.
    fn awaits_new(&self) -> bool {
        // A replacement on hold beside a working occupant may itself wait for the unhealthy slots.
        let is_queued = |new: &Alloc| {
            new.is_held() && self.active.iter().any(|old| old.index == new.index && old.is_passing())
        };

        let mut all = self.active.iter().chain(self.replacements.iter().filter(|new| !is_queued(new)));
        all.any(|it| self.is_current(it) && !self.is_available(it, RolloutReason::Deployment))
    }

    /// Returns whether an unhealthy occupant may be replaced without regard to the new version's record. That
    /// holds unless it was healthy when the deployment began.
    fn was_unhealthy_at_start(&self, old: &Alloc, cause: RolloutReason) -> bool {
        let progress = self.deployment.groups.get(self.name).filter(|_| self.deployment.keeps_fallback());
        cause != RolloutReason::Deployment
            || progress.is_none_or(|progress| progress.refill_of(old.index).is_none())
    }

    /// Returns whether an occupant counts toward the healthy minimum.
    fn counts(&self, alloc: &Alloc, cause: RolloutReason) -> bool {
        let needs = |cause| self.needs(alloc, cause);
        // For a deployment, an allocation of the new version counts only when it is available.
        let is_old = needs(RolloutReason::Deployment)
            || (cause != RolloutReason::Deployment
                && (needs(RolloutReason::Drain) || needs(RolloutReason::Template)));
        alloc.healthy && (is_old || self.is_available(alloc, cause))
    }

    pub(super) fn is_available(&self, alloc: &Alloc, cause: RolloutReason) -> bool {
        self.state.available_at(alloc, self.policy(cause).min_healthy_time).is_some_and(|at| at <= self.now)
    }

    pub(super) fn wake_when_available(&self, alloc: &Alloc, cause: RolloutReason, diff: &mut GroupDiff) {
        if let Some(at) = self.state.available_at(alloc, self.policy(cause).min_healthy_time)
            && at > self.now
        {
            diff.wake_by(at);
        }
    }

    fn is_paused(&self, cause: RolloutReason) -> bool {
        cause == RolloutReason::Deployment && self.deployment.is_paused()
    }

    fn order_for(&self, old: &Alloc) -> Order {
        let must_stop = old.fence.is_some()
            || (self.record.uses_kept_volumes(old) && self.group.keeps_anonymous_volumes())
            || self.group.stop_first_reason().is_some()
            || (self.group.update.order.is_none()
                && self.record.spec_of(old).is_some_and(|spec| spec.has_writable_volume()));
        if must_stop { Order::StopFirst } else { Order::StartFirst }
    }

    /// Returns how many slots a rollout replaces at a time. Each missing copy takes the place of one.
    fn max_parallel(&self, cause: RolloutReason) -> usize {
        let missing = if cause == RolloutReason::Drain { 0 } else { self.missing.count };
        // A rebalance never stops all copies at once.
        let spares_one = cause == RolloutReason::Rebalance && self.group.stop_first_reason().is_some();
        let limit = if spares_one { self.target.saturating_sub(1) } else { usize::MAX };
        (self.policy(cause).max_parallel as usize).min(limit).saturating_sub(missing).max(1)
    }

    /// Returns the limits of a rollout: `migrate` for a drain or a rebalance, and `update` otherwise.
    fn policy(&self, cause: RolloutReason) -> Migrate {
        let update = self.group.update;
        match cause {
            RolloutReason::Drain | RolloutReason::Rebalance => self.group.migrate,
            RolloutReason::Hang => Migrate {
                min_healthy_time: HANG_PROBATION,
                healthy_deadline: update.healthy_deadline.saturating_add(HANG_PROBATION),
                ..self.group.migrate
            },
            RolloutReason::Deployment | RolloutReason::Template => Migrate {
                max_parallel: update.max_parallel,
                min_healthy_time: update.min_healthy_time,
                healthy_deadline: update.healthy_deadline,
            },
        }
    }
}
