//! Applies a scheduler plan.
//!
//! The state may have changed since the scheduler read it. Each range of placements is checked again and can be
//! rejected without affecting the rest of the plan.

use std::sync::Arc;

use proto::ids::AllocId;
use proto::model::{AllocState, Desired, EventKind, Order, StopReason, Subject};
use proto::text::count;

use super::capacity::Footprint;
use crate::state::apply::ApplyResult;
use crate::state::history::events::EventDraft;
use crate::state::volumes::Access;
use crate::state::{
    Alloc, Changes, JobRecord, Outcome, PlaceReason, Plan, PlanItem, PlanUpdate, PlanWait, RejectedRange,
    Rejection, Replacement, Role, RolloutReason, RolloutStep, SlotRange, Stage, State, VersionRecord, Wait,
};

impl State {
    pub(in crate::state) fn apply_plan(&mut self, plan: Plan, changes: &mut Changes) -> ApplyResult {
        let leader_epoch = self.leader_epoch.map(|record| record.epoch);
        if leader_epoch != Some(plan.leader_epoch) || plan.seq <= self.last_plan_seq {
            let message = format!("plan {} of leader epoch {} is stale", plan.seq, plan.leader_epoch);
            return Err(Rejection::conflict(message));
        }
        self.last_plan_seq = plan.seq;
        for stop in &plan.stops {
            self.request_stop(stop.alloc, stop.reason, changes);
        }

        // The plan's new replacements stay within `max_parallel` only if its handovers happen.
        let mut stale_jobs = Vec::new();
        for step in plan.steps {
            if matches!(step.step, RolloutStep::HandOver(_)) && self.is_stale(&step) {
                stale_jobs.push(step.job.clone());
            }
            self.apply_step(step, changes);
        }
        for update in &plan.updates {
            self.update_in_place(update, changes);
        }
        let mut rejected = Vec::new();
        for item in &plan.items {
            let is_stale = item.replacement.is_some() && stale_jobs.contains(&item.job);
            for range in &item.ranges {
                let applied =
                    if is_stale { Err("handover is stale") } else { self.apply_range(item, range, changes) };
                if let Err(messages) = applied {
                    changes.jobs.insert(item.job.clone());
                    let job = item.job.clone();
                    rejected.push(RejectedRange { job, group: item.group.clone(), range: *range, messages });
                }
            }
        }
        for wait in plan.waits {
            self.apply_wait(wait, changes);
        }
        Ok(Outcome::Planned { rejected })
    }

    /// Validates and places one range. On failure, returns the reason and changes nothing.
    pub(in crate::state) fn apply_range(
        &mut self,
        item: &PlanItem,
        range: &SlotRange,
        changes: &mut Changes,
    ) -> Result<(), &'static str> {
        let record = self.jobs.get(&item.job).ok_or("job not found")?;
        if record.stopped {
            return Err("job is stopped");
        }
        if record.current().version != item.version {
            return Err("version is stale");
        }
        if !record.current().job.groups.contains_key(&item.group) {
            return Err("group not found");
        }
        let version =
            record.version(item.fallback.unwrap_or(item.version)).ok_or("version not found")?.clone();
        let group = version.job.groups.get(&item.group).ok_or("group not found")?;
        let node = self.nodes.get(&range.node).ok_or("node not found")?;
        if node.generation != range.generation {
            return Err("generation changed");
        }
        if !node.is_schedulable() || node.start_blocker(group).is_some() {
            return Err("node is not schedulable");
        }
        let is_split = record.node.is_some_and(|own| own != range.node) || self.is_moving(record);
        if is_split && !group.kind.is_per_node() {
            return Err("job is colocated on another node");
        }
        let slots = range.first_index..range.first_index.saturating_add(range.count);
        let receives = |index: u32| record.slot_version(&item.group, index).map(|it| it.version);
        let is_deployed = item.replacement.is_some_and(|it| it.cause == RolloutReason::Deployment);
        if !is_deployed && !slots.clone().all(|index| receives(index) == Some(version.version)) {
            return Err("slot needs another version");
        }
        let group_state = record.group(&item.group);
        let mut shared = None;
        if let Some(replacement) = item.replacement {
            let old = self.check_replacement(record, &item.group, range, replacement)?;
            shared = Some(old)
                .filter(|old| replacement.stage.order() == Order::StopFirst && old.node == range.node);
        } else if slots.clone().any(|index| record.occupant_of(&item.group, index).is_some()) {
            return Err("slot is filled");
        } else if !slots.clone().all(|index| group_state.is_none_or(|group| group.can_place(index, self.now)))
        {
            return Err("slot is done or has failed");
        }
        self.check_data(record, (item, group), range)?;
        let footprint = Footprint::new(self, group, shared);
        if let Some(resource) = self.exhausted_resource(range.node, &footprint, range.count) {
            return Err(resource);
        }
        let filled = record.filled_count(&item.group);
        if group.kind.is_per_node() {
            let accepts =
                group_state.is_none_or(|group| group.node_slots.accepts(range.node, range.first_index));
            if range.count != 1 || !accepts {
                return Err("slot belongs to another node");
            }
        } else if version.job.has_runs() {
            self.check_run_slots(record, group, range)?;
        } else if item.replacement.is_none()
            && filled + range.count as usize > record.count(&item.group) as usize
        {
            // An allocation that was lost when the plan was made has returned in a different slot.
            return Err("group is full");
        }
        for index in slots {
            self.place(item, &version, range, (index, &footprint), changes);
        }
        Ok(())
    }

    /// Checks that the slots of a placement have their volumes on its node, and that nothing else may be using them.
    fn check_data(
        &self,
        record: &JobRecord,
        (item, group): (&PlanItem, &proto::model::Group),
        range: &SlotRange,
    ) -> Result<(), &'static str> {
        let slots = range.first_index..range.first_index.saturating_add(range.count);
        let bound_node = |index: u32| record.volumes.node_for(group, &item.group, record.data_slot(index));
        let is_open = |index| {
            let access = self.volume_access(record, &item.group, group, index);
            access == Access::Anywhere || access == Access::On(range.node)
        };
        if !slots.clone().all(is_open) {
            return Err("volumes are being transferred");
        }
        if slots.filter_map(bound_node).any(|node| node != range.node) {
            return Err("volumes are bound to another node");
        }
        if item.replacement.is_none()
            && self.slot_hold(record, &item.group, Some(range.node), self.now).is_some()
        {
            return Err("an unknown allocation may be running");
        }
        Ok(())
    }

    /// Checks that each slot of a placement belongs to a run that is waiting for an allocation.
    fn check_run_slots(
        &self,
        record: &JobRecord,
        group: &proto::model::Group,
        placement: &SlotRange,
    ) -> Result<(), &'static str> {
        let is_waiting = |index: u32| {
            let open = record.runs.admitted().find(|(slot, _)| *slot == index);
            open.is_some_and(|(_, open)| {
                !open.is_unreachable && open.retry_at.is_none_or(|due| due <= self.now)
            }) && record.filled.values().all(|slots| !slots.contains_key(&index))
        };
        if !(placement.first_index..).take(placement.count as usize).all(is_waiting) {
            return Err("slot has no waiting run");
        }
        let placed =
            self.live_allocs(record).filter(|alloc| !alloc.lost).count() + record.runs.unreachable().count();
        if placed + placement.count as usize > record.current().job.run_limit() as usize {
            return Err("group is full");
        }
        if group.has_local_data() && self.run_data_nodes(record).any(|node| node != placement.node) {
            return Err("volumes are bound to another node");
        }
        Ok(())
    }

    /// Checks that the slot of `range` can take a replacement, and returns its occupant.
    fn check_replacement(
        &self,
        record: &JobRecord,
        group: &str,
        range: &SlotRange,
        replacement: Replacement,
    ) -> Result<&Alloc, &'static str> {
        let old = self.occupant(record, group, range.first_index);
        let old = old.filter(|old| old.is_active() && range.count == 1).ok_or("slot has no occupant")?;
        let deployment = &record.current().deployment;
        if record.replacement_of(group, range.first_index).is_some() {
            return Err("slot already has a replacement");
        }
        if !self.needs_replacement(record, old, replacement.cause) {
            return Err("occupant needs no replacement");
        }
        if replacement.cause == RolloutReason::Deployment && deployment.is_rejected() {
            return Err("version has failed");
        }
        if replacement.stage == Stage::Canary && record.canaries(group) == 0 {
            return Err("deployment was promoted");
        }
        if replacement.cause == RolloutReason::Deployment && self.has_outdated_replica(record, old) {
            return Err("occupant has become the primary");
        }
        Ok(old)
    }

    fn place(
        &mut self,
        item: &PlanItem,
        version: &VersionRecord,
        range: &SlotRange,
        (index, footprint): (u32, &Footprint),
        changes: &mut Changes,
    ) {
        let Some(group) = version.job.groups.get(&item.group) else { return };
        let Some(mut node) = self.nodes.get_mut(&range.node) else { return };
        let id = AllocId(self.next_id);
        self.next_id += 1;
        node.allocs.insert(id);
        let (resources, fence) = (footprint.resources, group.fence(self.settings.node_timeout));
        node.add_usage(resources, &footprint.ports);
        let identity = node.identity.clone();
        drop(node);
        self.note_restore_writer(&item.job, group, id);
        let (previous, replacements) = self.begin_slot(&item.job, &item.group, index);
        let (now, at) = (self.now, self.revision);
        let Some(record) = self.jobs.get_mut(&item.job) else { return };
        record.live.insert(id);
        record.completion_recorded = false;
        if group.kind.is_per_node() {
            record.groups.entry(item.group.clone()).or_default().node_slots.assign(range.node, index);
        } else if record.current().job.colocate {
            record.node = Some(range.node);
        }
        let alloc = Alloc {
            id,
            job: record.key.clone(),
            version: version.version,
            spec_version: version.spec_version.get(&item.group).copied().unwrap_or(version.version),
            group: record.group_name(&item.group),
            index,
            node: range.node,
            role: item.replacement.map_or(Role::Occupant, Role::Replacement),
            desired: Desired::Run,
            state: AllocState::Pending,
            tasks: Arc::default(),
            reported: Default::default(),
            lost: false,
            lost_at: None,
            healthy: false,
            running_since: None,
            passing_since: None,
            awaited_since: now,
            first_crash_at: None,
            first_ran_at: None,
            observation: None,
            replication_role: None,
            holds_resources: true,
            resources,
            ports: footprint.ports.clone(),
            reason: PlaceReason {
                anti_affinity: range.reason.anti_affinity.saturating_add(index - range.first_index),
                ..range.reason
            },
            created_at: now,
            created: at,
            modified: at,
            ended_at: None,
            previous,
            replacements,
            fence,
            run: record.runs.admitted().find(|(slot, _)| *slot == index).map(|(_, open)| open.run.id),
        };
        record.sync_slot(&alloc);
        let text = format!("{} was placed on {}", alloc.name(), identity.name);
        let draft = EventDraft::info(EventKind::AllocPlaced, subject_of(&alloc), text);
        self.inherit_exits(&alloc);
        self.assign_system_slot_address(&version.job, &item.group, index);
        self.allocs.insert(id, alloc);
        changes.nodes.alloc(range.node, id);
        self.record(changes, draft);
        self.sync_run(id, changes);
    }

    /// Stops an allocation outside of a handover.
    pub(in crate::state) fn request_stop(&mut self, id: AllocId, reason: StopReason, changes: &mut Changes) {
        let alloc = self.allocs.get(id).filter(|it| !it.is_terminal() && it.desired == Desired::Run);
        let Some(alloc) = alloc.cloned() else { return };
        if !alloc.is_occupant() {
            self.set_role(alloc.id, Role::Leaving, changes);
        }
        if alloc.healthy {
            self.record_regression(&alloc);
        }
        if reason == StopReason::Replaced {
            self.open_slot(&alloc);
        }
        self.mark_stopping(id, reason, changes);
    }

    pub(in crate::state) fn mark_stopping(&mut self, id: AllocId, reason: StopReason, changes: &mut Changes) {
        let alloc = self.allocs.get_mut(id).filter(|it| !it.is_terminal() && it.desired == Desired::Run);
        let Some(alloc) = alloc else { return };
        alloc.desired = Desired::Stop(reason);
        alloc.modified = self.revision;
        changes.nodes.alloc(alloc.node, alloc.id);
        changes.jobs.insert(alloc.job.as_ref().clone());
        let is_overlap = alloc.run.is_some() && reason == StopReason::Replaced;
        let why = if is_overlap { "replaced by a newer run" } else { stop_reason_text(reason) };
        let text = format!("stopping {}: {why}", alloc.name());
        let draft = EventDraft::info(EventKind::AllocStopRequested, subject_of(alloc), text).reason(reason);
        let alloc = alloc.clone();
        self.begin_takeover(&alloc);
        self.track_downtime(&alloc.job, &alloc.group);
        self.record(changes, draft);
    }

    fn update_in_place(&mut self, update: &PlanUpdate, changes: &mut Changes) {
        let Some(alloc) = self.allocs.get(update.alloc) else { return };
        let target = self.jobs.get(alloc.job.as_ref()).and_then(|record| record.version(update.version));
        let same_spec = target.and_then(|version| version.spec_version.get(alloc.group.as_ref()))
            == Some(&alloc.spec_version);
        if alloc.is_terminal() || !same_spec || alloc.version >= update.version {
            return;
        }
        if let Some(alloc) = self.allocs.get_mut(update.alloc) {
            (alloc.version, alloc.modified) = (update.version, self.revision);
            changes.nodes.alloc(alloc.node, alloc.id);
        }
        // A volume that was shared may be local in the new version.
        self.bind_volumes(update.alloc);
    }

    /// A dependency does not wait for the slots that cannot be placed, so a change of their number can meet it.
    fn apply_wait(&mut self, wait: PlanWait, changes: &mut Changes) {
        let (job, group) = (wait.job.clone(), wait.group.clone());
        let unplaced = |state: &Self| state.jobs.get(&job).map(|record| record.unplaced_slots(&group));
        let before = unplaced(self);
        self.store_wait(wait, changes);
        let Some(record) = self.jobs.get(&job).filter(|_| unplaced(self) != before) else { return };
        let has_inner_order = record.current().job.groups.values().any(|group| !group.depends_on.is_empty());
        if has_inner_order || self.job_indexes.dependents.of(&job).next().is_some() {
            changes.jobs.insert(job);
        }
    }

    fn store_wait(&mut self, wait: PlanWait, changes: &mut Changes) {
        let Some(record) = self.jobs.get_mut(&wait.job) else { return };
        if record.stopped || record.current().version != wait.version {
            return;
        }
        let is_system = record.spec(&wait.group).is_some_and(|group| group.kind.is_per_node());
        let Some(group) = record.groups.get_mut(&wait.group) else { return };
        if wait.message.is_empty() {
            group.wait = None;
            return;
        }
        let is_unchanged = group.wait.as_ref().is_some_and(|before| before.message == wait.message);
        let since = group.wait.as_ref().map_or(self.now, |before| before.since);
        let PlanWait { is_for_own_group, .. } = wait;
        let ends_own_wait =
            !is_for_own_group && group.wait.as_ref().is_some_and(|before| before.is_for_own_group);
        group.wait = Some(Wait { count: wait.count, message: wait.message.clone(), is_for_own_group, since });
        if is_unchanged {
            return;
        }
        // The wait keeps its start time, but the time of a long step must not pause the deployment.
        if ends_own_wait && !record.current().deployment.is_gated() {
            record.deployment_mut().progress_at = self.now;
        }

        let subject = Subject { group: Some(wait.group), ..Subject::job(&wait.job) };
        let (job, message) = (&wait.job, &wait.message);
        let text = match wait.count as usize {
            0 if is_system => format!("job `{job}` has no node to run on: {message}"),
            number => format!("{} of job `{job}` cannot be placed: {message}", count(number, "allocation")),
        };
        self.record(changes, EventDraft::warning(EventKind::Unplaceable, subject, text));
    }
}

pub(in crate::state) fn subject_of(alloc: &Alloc) -> Subject {
    Subject {
        group: Some(alloc.group.to_string()),
        index: Some(alloc.index),
        alloc: Some(alloc.id),
        node: Some(alloc.node),
        ..Subject::job(&alloc.job)
    }
}

pub(in crate::state) const fn stop_reason_text(reason: StopReason) -> &'static str {
    match reason {
        StopReason::JobStopped => "the job was stopped",
        StopReason::ScaledDown => "the group was scaled down",
        StopReason::Replaced => "replaced by a newer version",
        StopReason::NodeLost => "replaced while its node was lost",
        StopReason::OriginalReturned => "the lost allocation that it replaced is back",
        StopReason::Restarted => "restart requested by a user",
        StopReason::NodeUnsuitable => "its node no longer meets the constraints or cannot start it",
        StopReason::Preempted => "preempted by a higher-priority job",
        StopReason::Drained => "its node is draining",
        StopReason::Abandoned => "it failed or is no longer needed as a replacement",
        StopReason::TemplateChanged => "its rendered templates changed",
        StopReason::Restored => "a newer allocation from before the restore may still be running",
        StopReason::Unresponsive => "it does not answer, and its replacement does",
        StopReason::Rebalanced => "a rebalance moves it to another node",
        StopReason::VolumeTransfer => "its volumes are being moved, exported or restored",
    }
}
