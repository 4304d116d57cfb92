//! Hands a slot over to its replacement, or records that the replacement has failed.

use std::sync::Arc;

use std::time::Duration;

use proto::ids::AllocId;
use proto::model::{Desired, EventKind, RolloutFailure, StopReason};
use proto::units::show_duration;

use crate::state::allocs::apply::plans::subject_of;
use crate::state::allocs::apply::statuses::{failed_task, last_exit};
use crate::state::deployment::StageEvent;
use crate::state::history::events::EventDraft;
use crate::state::{Alloc, Changes, Halt, Role, RolloutReason, Stage, State};

impl State {
    /// Stops the occupant of a replacement's slot. A running replacement takes the slot at once, and one on hold
    /// takes it when the occupant has exited.
    pub(super) fn hand_over(&mut self, id: AllocId, changes: &mut Changes) {
        let Some(new) = self.allocs.get(id).cloned() else { return };
        let Some(replacement) = new.replacement() else { return };
        let Some(record) = self.jobs.get_mut(&new.job) else { return };
        let old = record.occupant_of(&new.group, new.index);
        if new.is_held() && old != new.previous {
            return;
        }
        if let Some(group) = record.groups.get_mut(&*new.group) {
            group.halts.retain(|halt| halt.cause != replacement.cause);
        }
        if !new.is_held() {
            old.into_iter().for_each(|old| self.set_role(old, Role::Leaving, changes));
            self.take_slot(&new, changes);
        }
        if replacement.cause == RolloutReason::Deployment {
            self.open_slot(&new);
        }
        if let Some(old) = old {
            self.mark_stopping(old, replacement.cause.stop_reason(), changes);
        }
    }

    /// Repeats the handover of each `reported` replacement that has started although the state has it on hold. The
    /// restored backup predates that handover, and the old version must not start on the data again.
    pub(in crate::state) fn repeat_lost_handovers(&mut self, reported: &[AllocId], changes: &mut Changes) {
        for id in reported {
            let Some(new) = self.allocs.get(*id).filter(|new| new.has_started()).cloned() else { continue };

            if new.is_active() && new.is_held() {
                self.hand_over(*id, changes);
            }
            if self.has_outlived_predecessor(&new) {
                // This replacement stops, but its slot must be refilled with the new version.
                self.open_slot(&new);
            }
        }
    }

    /// Returns whether a started replacement from the backup can no longer take its slot, because another node has
    /// reported the end of its predecessor first.
    fn has_outlived_predecessor(&self, new: &Alloc) -> bool {
        let Some(record) = self.jobs.get(&new.job) else { return false };
        let is_from_backup = self.epochs.restored.is_some_and(|restored| new.id.0 < restored.next_id);
        let has_no_slot = new.is_held() || new.desired == Desired::Stop(StopReason::Abandoned);

        is_from_backup
            && has_no_slot
            && record.is_exclusive(&new.group)
            && record.current().has_spec_of(new)
            && !record.current().deployment.has_failed()
            && record.occupant_of(&new.group, new.index).is_none()
    }

    /// Starts the replacement that was waiting for `old` to exit, if there is one.
    pub(in crate::state) fn release_hold(&mut self, old: &Alloc, changes: &mut Changes) {
        let Some(record) = self.jobs.get(&old.job).filter(|record| !record.stopped) else { return };
        let new = record.replacement_of(&old.group, old.index).and_then(|id| self.allocs.get(id));
        let is_next = |new: &&Alloc| {
            new.previous == Some(old.id) && new.replacement().is_some_and(|it| it.stage == Stage::TakingOver)
        };
        let Some(new) = new.filter(is_next).cloned() else { return };
        let is_empty = record.occupant_of(&old.group, old.index).is_none();
        let Some(spec) = record.spec_of(&new).filter(|_| is_empty && record.matches_slot(&new)) else {
            return;
        };
        // On the same node, the replacement now receives the resources and ports that `old` was holding.
        let (resources, ports) = (spec.resources(), Arc::from(new.host_ports(spec)));
        self.release_resources(new.id, changes);
        if let Some(alloc) = self.allocs.get_mut(new.id) {
            (alloc.resources, alloc.ports) = (resources, ports);
            (alloc.awaited_since, alloc.modified) = (self.now, self.revision);
        }
        self.acquire_resources(new.id);
        self.take_slot(&new, changes);
        if old.desired == Desired::Stop(StopReason::Replaced) {
            self.record_progress(&new.job);
        }
    }

    /// Lets the replacement of `old` take over, if `old` is being stopped for the reason of that replacement.
    pub(in crate::state) fn begin_takeover(&mut self, old: &Alloc) {
        let new = self.jobs.get(&old.job).and_then(|record| record.replacement_of(&old.group, old.index));
        if let Some(new) = new.and_then(|id| self.allocs.get_mut(id))
            && let Role::Replacement(replacement) = &mut new.role
            && new.previous == Some(old.id)
            && old.desired == Desired::Stop(replacement.cause.stop_reason())
        {
            replacement.stage = replacement.stage.next(StageEvent::OccupantStopping);
        }
    }

    fn take_slot(&mut self, new: &Alloc, changes: &mut Changes) {
        if let Some(group) = self.jobs.get_mut(&new.job).and_then(|record| record.groups.get_mut(&*new.group))
        {
            group.failed.remove(&new.index);
            group.restarts.remove(&new.index);
        }
        self.set_role(new.id, Role::Occupant, changes);
    }

    /// Changes the role of an allocation and notifies its agent, whose assignment depends on the role.
    pub(in crate::state) fn set_role(&mut self, id: AllocId, role: Role, changes: &mut Changes) {
        if let Some(alloc) = self.allocs.get_mut(id) {
            alloc.role = role;
            changes.nodes.alloc(alloc.node, id);
        }
        self.sync_slot(id);
    }

    /// Handles an allocation that missed its `healthy_deadline`. If it has started, its version is at fault.
    pub(super) fn time_out(&mut self, id: AllocId, changes: &mut Changes) {
        let Some(alloc) = self.allocs.get(id).filter(|alloc| alloc.is_active()).cloned() else { return };
        let Some(record) = self.jobs.get(&alloc.job) else { return };
        let Some(spec) = record.spec(&alloc.group) else { return };
        let cause = alloc.replacement().map_or(RolloutReason::Deployment, |replacement| replacement.cause);
        let deadline = match cause {
            RolloutReason::Drain | RolloutReason::Rebalance => spec.migrate.healthy_deadline,
            RolloutReason::Deployment | RolloutReason::Template | RolloutReason::Hang => {
                spec.update.healthy_deadline
            }
        };
        let failure = self.deadline_failure(&alloc, deadline);
        if cause == RolloutReason::Deployment && alloc.has_started() && record.current().is_gated_by(&alloc) {
            self.fail_deployment(&alloc.job, failure, changes);
        } else if !alloc.is_occupant() {
            self.halt_rollout(&alloc, failure, changes);
            self.request_stop(id, StopReason::Abandoned, changes);
        }
    }

    /// Describes an allocation that has not started or become healthy within `deadline`.
    pub(super) fn deadline_failure(&self, alloc: &Alloc, deadline: Duration) -> RolloutFailure {
        let checks = alloc.tasks.iter().filter_map(|task| task.health.as_ref());
        let check = checks.filter(|check| !check.is_passing()).map(|check| check.message.clone());
        let exit = failed_task(alloc).map(|(_, exit)| exit);
        let detail = check.chain(exit.map(|exit| exit.reason.to_string())).find(|text| !text.is_empty());

        let message = format!(
            "{} on {} did not {} within {}{}",
            alloc.name(),
            self.node_name(alloc.node),
            if alloc.has_started() { "become healthy" } else { "start" },
            show_duration(deadline),
            detail.map(|detail| format!(": {detail}")).unwrap_or_default(),
        );
        RolloutFailure { message, tail: exit.map(|exit| exit.tail.clone()).unwrap_or_default() }
    }

    /// Handles a replacement that became terminal by itself.
    pub(in crate::state) fn end_replacement(&mut self, alloc: &Alloc, changes: &mut Changes) {
        let exit = failed_task(alloc).or_else(|| last_exit(alloc));
        let task = exit.and_then(|(name, _)| alloc.tasks.iter().find(|task| task.name == name));
        let failure = match task.zip(exit) {
            Some((task, (_, exit))) => self.exit_failure(alloc, task, exit),
            None => RolloutFailure { message: format!("{} failed", alloc.name()), tail: String::new() },
        };
        self.halt_rollout(alloc, failure, changes);
    }

    /// Delays the next replacement of the group by its `reschedule` policy. A rebalance is canceled instead.
    fn halt_rollout(&mut self, failed: &Alloc, failure: RolloutFailure, changes: &mut Changes) {
        let (now, Some(record)) = (self.now, self.jobs.get(&failed.job)) else { return };
        let Some(spec) = record.spec(&failed.group) else { return };
        let Some(occupant) = record.occupant_of(&failed.group, failed.index) else { return };
        let Some(replacement) = failed.replacement() else { return };
        let (cause, deployment) = (replacement.cause, &record.current().deployment);
        // The failure of a deployment is reported already.
        if cause == RolloutReason::Deployment
            && (!record.current().has_spec_of(failed) || deployment.is_rejected())
        {
            return;
        }
        if cause == RolloutReason::Rebalance {
            let reason = format!("{}; the old allocation keeps running", failure.message);
            return self.fail_rebalance(&failed.job, &reason, changes);
        }
        let earlier = self.halts(record, &failed.group).find(|halt| halt.cause == cause);
        let (retries, since) = earlier.map_or((0, now), |halt| (halt.attempts, halt.since));
        let is_exhausted =
            cause == RolloutReason::Drain && spec.reschedule.attempts.is_some_and(|limit| retries >= limit);
        let retry_at = (!is_exhausted).then(|| now.plus(spec.reschedule.delay_after(retries)));
        let text =
            format!("the replacement failed, and the old allocation keeps running: {}", failure.message);
        let event = EventDraft::warning(EventKind::RolloutHalted, subject_of(failed), text);
        self.record(changes, event.tail(failure.tail.clone()));
        if let Some(group) = self.jobs.get_mut(&failed.job).and_then(|it| it.groups.get_mut(&*failed.group)) {
            let attempts = retries.saturating_add(1);
            group.halts.retain(|halt| halt.cause != cause);
            group.halts.push(Halt { cause, occupant, node: failed.node, failure, attempts, since, retry_at });
        }
    }
}
