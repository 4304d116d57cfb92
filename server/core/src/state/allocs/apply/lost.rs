//! Applies a group's `disconnect` policy: decides which copy survives when a lost node returns, and keeps an
//! interrupted batch allocation from running again.

use proto::ids::{AllocId, NodeId};
use proto::model::{
    AllocState, AllocStatus, CheckStatus, Desired, EventKind, JobType, OnLoss, Reason, StopReason, TaskPhase,
    TaskStatus,
};

use super::plans::subject_of;
use crate::state::history::events::EventDraft;
use crate::state::{Alloc, Changes, FailedSlot, JobRecord, Replacement, Role, RolloutReason, Stage, State};

impl JobRecord {
    /// Returns whether `alloc` is lost and its slot stays empty until its node returns.
    #[must_use]
    pub fn awaits_return(&self, alloc: &Alloc) -> bool {
        alloc.lost && !alloc.is_terminal() && self.is_irreplaceable(alloc)
    }

    /// Returns whether `disconnect.replace: false` applies to `alloc`. It does not once a user has asked for
    /// the allocation to end.
    fn is_irreplaceable(&self, alloc: &Alloc) -> bool {
        let Some(group) = self.spec(&alloc.group) else { return false };
        group.on_loss == OnLoss::Wait
            && !self.current().job.has_runs()
            && !self.stopped
            && alloc.is_occupant()
            && matches!(
                alloc.desired,
                Desired::Run
                    | Desired::Stop(
                        StopReason::Drained
                            | StopReason::Preempted
                            | StopReason::NodeUnsuitable
                            | StopReason::Restored
                            | StopReason::Rebalanced
                            | StopReason::VolumeTransfer
                    )
            )
            && self.has_slot(&alloc.group, alloc.index)
            && self.occupant_of(&alloc.group, alloc.index).is_none_or(|id| id == alloc.id)
            && self.group(&alloc.group).is_none_or(|state| !state.done.contains(&alloc.index))
    }
}

impl State {
    /// Handles an allocation that a registering agent still has. It holds resources again, and a lost allocation
    /// is reinstated unless its replacement is to be kept.
    pub(in crate::state) fn reconcile_reported(&mut self, status: &AllocStatus, changes: &mut Changes) {
        let Some(alloc) = self.allocs.get(status.id).filter(|it| !it.is_terminal()).cloned() else { return };
        self.acquire_resources(alloc.id);
        if !alloc.lost {
            return;
        }
        if let Some(replacement) = self.displaced_by(&alloc, status).map(|it| it.id) {
            self.record_duplicate(&alloc, "is kept", changes);
            self.displace(replacement, &alloc, changes);
        }
        let is_replaced = !alloc.is_occupant() || self.is_replaced(&alloc);
        let Some(found) = self.allocs.get_mut(alloc.id) else { return };
        found.modified = self.revision;
        changes.jobs.insert(alloc.job.as_ref().clone());
        if !is_replaced {
            (found.lost, found.lost_at) = (false, None);
            // The time without its node does not count toward `healthy_deadline`.
            found.awaited_since = self.now;
            self.invalidate_steps(&alloc.job);
            self.sync_slot(alloc.id);
            self.track_return(&alloc);
            let text = format!("{} was found when its node came back", alloc.name());
            self.record(changes, EventDraft::info(EventKind::AllocFound, subject_of(&alloc), text));
            self.find_run(alloc.id, changes);
        } else if found.desired == Desired::Run {
            found.desired = Desired::Stop(StopReason::NodeLost);
            match status.state {
                AllocState::Complete => self.record_duplicate(&alloc, "has completed", changes),
                AllocState::Running if alloc.fence.is_none() => {
                    self.record_duplicate(&alloc, "is being stopped", changes);
                }
                _ => {}
            }
        }
    }

    /// Takes the slot from a replacement. It goes on starting if the original hangs or its node flaps, because a slow
    /// starter could otherwise never leave that node.
    fn displace(&mut self, replacement: AllocId, original: &Alloc, changes: &mut Changes) {
        let cause = RolloutReason::Hang;
        let is_still_needed = self.jobs.get(&original.job).is_some_and(|record| {
            self.needs_replacement(record, original, cause)
                && record.replacement_of(&original.group, original.index).is_none()
        });

        if is_still_needed {
            self.set_role(
                replacement,
                Role::Replacement(Replacement { cause, stage: Stage::Beside }),
                changes,
            );
        } else {
            self.set_role(replacement, Role::Leaving, changes);
            self.mark_stopping(replacement, StopReason::OriginalReturned, changes);
        }
    }

    fn record_duplicate(&mut self, original: &Alloc, outcome: &str, changes: &mut Changes) {
        let text = format!(
            "{} may have run twice: it was replaced while {} was lost, and the original {outcome}",
            original.name(),
            self.node_name(original.node)
        );
        self.record(changes, EventDraft::warning(EventKind::AllocDuplicate, subject_of(original), text));
    }

    /// Returns the replacement that has to give the slot back: one that does not serve yet, or any under
    /// `on_return: keep_original`. A replacement is never stopped for an original that is failing.
    fn displaced_by(&self, original: &Alloc, status: &AllocStatus) -> Option<&Alloc> {
        let record = self.jobs.get(&original.job)?;
        let (current, group, index) = (record.current(), &*original.group, original.index);
        let replacement = self.occupant(record, group, index)?;
        let spec = record.spec(group)?;

        let is_unfenced =
            |alloc: &Alloc| alloc.is_occupant() && alloc.desired == Desired::Run && alloc.fence.is_none();
        let may_return = [original, replacement].into_iter().all(is_unfenced)
            && !record.has_moved_from(original)
            && record.bound_node(group, index).is_none_or(|node| node == original.node)
            && is_in_working_order(original, status);

        let is_preferred = spec.on_loss == OnLoss::KeepOriginal
            && status.state == AllocState::Running
            && !current.deployment.keeps_fallback()
            && [original, replacement].into_iter().all(|alloc| current.has_spec_of(alloc))
            && record.replacement_of(group, index).is_none()
            && !self.nodes.is_draining(original.node);

        let is_ahead = match spec.kind {
            JobType::Service => status.state == AllocState::Running && !replacement.is_passing(),
            JobType::Batch => original.run == replacement.run && original.id < replacement.id,
            JobType::System | JobType::SysBatch => false,
        };
        // The replacement may have written to a shared volume already.
        let is_same_work = original.spec_version == replacement.spec_version && record.is_stateless(original);

        (may_return && (is_preferred || (is_ahead && is_same_work))).then_some(replacement)
    }

    /// Gives a returning node its colocated jobs back, if they work there and do not yet work on their new node.
    pub(in crate::state) fn reclaim_colocated(
        &mut self,
        node: NodeId,
        reported: &[&AllocStatus],
        changes: &mut Changes,
    ) {
        for key in self.job_indexes.colocated.clone() {
            let Some(record) = self.jobs.get(&key).filter(|it| self.works_only_on(it, node, reported)) else {
                continue;
            };

            for id in self.colocated_allocs(record).map(|alloc| alloc.id).collect::<Vec<_>>() {
                self.set_role(id, Role::Leaving, changes);
                self.mark_stopping(id, StopReason::OriginalReturned, changes);
                self.give_up(id, changes);
            }
            if let Some(record) = self.jobs.get_mut(&key) {
                record.node = Some(node);
            }
        }
    }

    fn works_only_on(&self, record: &JobRecord, node: NodeId, reported: &[&AllocStatus]) -> bool {
        let current = record.current();
        let has_moved = record.node.is_some_and(|other| other != node);
        if !has_moved || record.lost.is_empty() || record.stopped || current.deployment.keeps_fallback() {
            return false;
        }

        let is_service =
            |alloc: &Alloc| record.spec_of(alloc).is_some_and(|spec| spec.kind == JobType::Service);
        // A migration step must not be interrupted.
        let may_stop = |alloc: &Alloc| is_service(alloc) && record.is_stateless(alloc);
        let works = |alloc: &&Alloc| {
            let status =
                reported.iter().find(|status| status.id == alloc.id && status.state == AllocState::Running);
            alloc.node == node
                && alloc.is_occupant()
                && alloc.desired == Desired::Run
                && current.has_spec_of(alloc)
                && may_stop(alloc)
                && status.is_some_and(|status| is_in_working_order(alloc, status))
        };

        let services = current.job.groups.values().filter(|spec| spec.kind == JobType::Service);
        let wanted: usize = services.map(|spec| spec.count as usize).sum();
        self.live_allocs(record).filter(works).count() >= wanted
            && self.colocated_allocs(record).filter(|alloc| alloc.is_passing()).count() < wanted
            && self.colocated_allocs(record).all(may_stop)
            && record.data_nodes().is_empty()
    }

    /// Returns whether a lost allocation keeps its traffic, in case that only its contact with the servers has ended.
    pub(crate) fn stands_in(&self, lost: &Alloc) -> bool {
        let Some(record) = self.jobs.get(&lost.job).filter(|record| !record.stopped) else { return false };
        let (group, index) = (&*lost.group, lost.index);
        if !record.has_slot(group, index) || record.lost_of(group, index) != Some(lost.id) {
            return false;
        }

        // An old copy must not get traffic again whenever its successor restarts.
        let is_starting = |new: &Alloc| {
            !new.is_passing() && new.awaited_since == new.created_at && new.previous == Some(lost.id)
        };
        let awaits_successor = self.occupant(record, group, index).is_none_or(is_starting);
        !self.is_replaced(lost) || (awaits_successor && record.is_stateless(lost))
    }

    /// Returns whether a lost allocation would be stopped if its node returned now.
    pub(crate) fn is_replaced(&self, lost: &Alloc) -> bool {
        let Some(record) = self.jobs.get(lost.job.as_ref()) else { return true };
        let done = record.group(&lost.group).is_some_and(|group| group.done.contains(&lost.index));
        // A newer lost allocation may still be running under its fence.
        let newer = record.lost_of(&lost.group, lost.index).filter(|other| *other > lost.id);
        let is_fenced = |id| self.allocs.get(id).is_some_and(|other| other.fence.is_some());
        // The slot's volumes have since been bound to another node.
        let has_moved =
            record.bound_node(&lost.group, lost.index).is_some_and(|bound_node| bound_node != lost.node);
        // A job that moves back to this node starts only after it has stopped on the other one.
        let is_moving_back = record.is_colocated(lost) && self.is_moving(record);
        done || has_moved
            || record.has_moved_from(lost)
            || is_moving_back
            || newer.is_some_and(is_fenced)
            || self.fenced_successor(record, lost).is_some()
            || record.occupant_of(&lost.group, lost.index).is_some()
    }

    /// Returns a newer fenced allocation that has occupied the slot and terminated. It had the higher fencing token.
    pub(crate) fn fenced_successor(&self, record: &JobRecord, lost: &Alloc) -> Option<AllocId> {
        lost.fence?;

        let is_successor = |it: &&Alloc| {
            it.fence.is_some() && it.is_occupant() && it.group == lost.group && it.index == lost.index
        };
        let newer = record.terminal.range(lost.id..).skip_while(|id| **id == lost.id);
        newer.filter_map(|id| self.allocs.get(*id)).find(is_successor).map(|successor| successor.id)
    }

    /// Stops the lost predecessors of a fenced allocation whose record is about to be removed. Without that record, they
    /// would resume with their lower fencing token when their node returns.
    pub(super) fn retire_fenced_predecessors(&mut self, removed: &Alloc, changes: &mut Changes) {
        if removed.fence.is_none() || !removed.is_occupant() {
            return;
        }
        let Some(record) = self.jobs.get(&removed.job) else { return };

        let predecessors: Vec<AllocId> = self
            .live_allocs(record)
            .filter(|it| it.group == removed.group && it.index == removed.index && it.id < removed.id)
            .filter(|it| it.lost && it.fence.is_some())
            .map(|it| it.id)
            .collect();

        for id in predecessors {
            self.mark_stopping(id, StopReason::NodeLost, changes);
        }
    }

    /// Gives up a lost allocation whose slot waits for its return, so that the slot is refilled. Returns whether
    /// the slot was waiting.
    pub(super) fn stop_awaiting(&mut self, alloc: &Alloc, changes: &mut Changes) -> bool {
        if !self.jobs.get(&alloc.job).is_some_and(|record| record.awaits_return(alloc)) {
            return false;
        }
        // `mark_stopping` keeps an earlier reason, such as a drain, and the slot would then go on waiting.
        if let Some(stored) = self.allocs.get_mut(alloc.id) {
            stored.desired = Desired::Run;
        }
        self.mark_stopping(alloc.id, StopReason::Restarted, changes);
        true
    }

    /// Fails the slot of a batch allocation that may run at most once, if the allocation may have begun its work
    /// and will have no result. `alloc` is terminal or is about to be removed with its node, and `before`
    /// is its previous record.
    pub(super) fn fail_if_interrupted(&mut self, before: &Alloc, alloc: &Alloc, changes: &mut Changes) {
        let is_once = |record: &&std::sync::Arc<JobRecord>| {
            // A new version is different work, which may start once the old allocation is gone.
            record.is_irreplaceable(alloc)
                && record.current().has_spec_of(alloc)
                && record.current().job.groups[&*alloc.group].runs_at_most_once()
        };
        if !is_interrupted(before, alloc) || self.jobs.get(&alloc.job).filter(is_once).is_none() {
            return;
        }
        let (last, node, replacements) = (alloc.id, alloc.node, alloc.replacements);
        let slot = FailedSlot { last, node, replacements, failed_at: self.now, due: None };
        if let Some(record) = self.jobs.get_mut(&alloc.job) {
            record.groups.entry(alloc.group.to_string()).or_default().failed.insert(alloc.index, slot);
        }
        let text = format!(
            "{} was interrupted, and is not run again because `disconnect.replace` is false",
            alloc.name()
        );
        let draft = EventDraft::critical(EventKind::AllocFailed, subject_of(alloc), text);
        self.record(changes, draft.reason(Reason::Interrupted));
    }
}

/// Returns whether an allocation may have begun its work and will have no result. `before` is its previous record.
pub(in crate::state) fn is_interrupted(before: &Alloc, alloc: &Alloc) -> bool {
    match alloc.state {
        AllocState::Complete => false,
        AllocState::Failed => alloc.is_fenced_off() && alloc.has_started(),
        // An agent that has lost its record reports no tasks, so the earlier state decides.
        AllocState::Stopped => {
            let is_unknown = alloc.lost || alloc.tasks.is_empty();
            alloc.has_started() || (is_unknown && before.state > AllocState::Prepared)
        }
        _ => true,
    }
}

fn is_in_working_order(before: &Alloc, status: &AllocStatus) -> bool {
    matches!(status.state, AllocState::Running | AllocState::Complete)
        && !status.tasks.is_empty()
        && status.tasks.iter().all(|task| is_working(before, task))
}

/// Returns whether a reported task runs and passes its checks, or has no reason to run. A restarted agent has
/// no check result yet, so the last known one counts.
fn is_working(before: &Alloc, task: &TaskStatus) -> bool {
    let is_passing =
        |task: &TaskStatus| task.health.as_ref().is_none_or(proto::model::CheckResult::last_passed);
    let is_unknown = task.health.as_ref().is_some_and(|it| it.status == CheckStatus::Unknown);
    let is_same = |other: &&TaskStatus| (&other.name, other.attempt) == (&task.name, task.attempt);
    match task.phase {
        TaskPhase::Running if is_unknown => before.tasks.iter().find(is_same).is_some_and(is_passing),
        TaskPhase::Running => is_passing(task),
        TaskPhase::Waiting => !task.is_resuming(),
        TaskPhase::Ended => task.last_exit.as_ref().is_some_and(|exit| exit.reason.is_success()),
        TaskPhase::Starting | TaskPhase::Backoff(_) | TaskPhase::Stopping => false,
    }
}
