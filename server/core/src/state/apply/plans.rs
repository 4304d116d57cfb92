//! Applies a scheduler plan.
//!
//! The state may have changed since the scheduler read it. Each run of placements is checked again and can be
//! rejected without affecting the rest of the plan.

use std::ops::Range;
use std::sync::Arc;

use proto::error::Kind as ErrorKind;
use proto::ids::{AllocId, JobVersion};
use proto::model::{AllocState, Desired, EventKind, Group, Severity, StopReason, Subject, SubjectJob};

use super::capacity::{add_usage, pick_ports};
use crate::state::events::EventDraft;
use crate::state::{
    Alloc, Changes, JobRecord, Outcome, PlaceReason, Plan, PlanItem, PlanRun, PlanStop, PlanUpdate, PlanWait,
    RejectedRun, Rejection, State, VersionRecord, Wait,
};

impl State {
    pub(super) fn apply_plan(&mut self, plan: Plan, changes: &mut Changes) -> Outcome {
        let leader_epoch = self.leader_epoch.map(|record| record.epoch);
        if leader_epoch != Some(plan.leader_epoch) || plan.seq <= self.last_plan_seq {
            let message = format!("plan {} of leader epoch {} is stale", plan.seq, plan.leader_epoch);
            return Outcome::Rejected(Rejection::new(ErrorKind::Conflict, message));
        }
        self.last_plan_seq = plan.seq;
        for stop in &plan.stops {
            self.request_stop(stop, changes);
        }
        for update in &plan.updates {
            self.update_in_place(update, changes);
        }
        let mut rejected = Vec::new();
        for item in &plan.items {
            for run in &item.runs {
                if let Err(messages) = self.apply_run(item, run, changes) {
                    changes.jobs.insert(item.job.clone());
                    rejected.push(RejectedRun {
                        job: item.job.clone(),
                        group: item.group.clone(),
                        run: *run,
                        messages,
                    });
                }
            }
        }
        for wait in plan.waits {
            self.apply_wait(wait, changes);
        }
        Outcome::Planned { rejected }
    }

    /// Validates and places one run. On failure, returns the reason and changes nothing.
    fn apply_run(
        &mut self,
        item: &PlanItem,
        run: &PlanRun,
        changes: &mut Changes,
    ) -> Result<(), &'static str> {
        let record = self.jobs.get(&item.job).ok_or("job not found")?;
        let version = record.current().clone();
        if record.stopped {
            return Err("job is stopped");
        }
        if version.version != item.version {
            return Err("version is stale");
        }
        let group = version.job.groups.get(&item.group).ok_or("group not found")?;
        let node = self.nodes.get(&run.node).ok_or("node not found")?;
        if node.generation != run.generation {
            return Err("generation changed");
        }
        if !node.is_schedulable() {
            return Err("node is not schedulable");
        }
        let slots = run.first_index..run.first_index.saturating_add(run.count);
        let filled = record.filled.get(item.group.as_str());
        let is_filled = |index: &u32| filled.is_some_and(|slots| slots.contains_key(index));
        let migrations = match slots.clone().any(|index| is_filled(&index)) {
            false => 0,
            true => self.count_migrations(record, &item.group, group, slots.clone())?,
        };
        let group_state = record.group(&item.group);
        let can_place = |index: u32| group_state.is_none_or(|group| group.can_place(index, self.now));
        if !slots.clone().all(can_place) {
            return Err("slot is done or has failed");
        }
        if !slots.clone().all(|index| {
            record.bound_node(&item.group, index).is_none_or(|bound_node| bound_node == run.node)
        }) {
            return Err("volumes are bound to another node");
        }
        if let Some(resource) = self.exhausted_resource(run.node, group, run.count) {
            return Err(resource);
        }
        if group.kind.is_per_node() {
            let accepts = group_state.is_none_or(|group| group.node_slots.accepts(run.node, run.first_index));
            if run.count != 1 || !accepts {
                return Err("slot belongs to another node");
            }
        } else if filled.map_or(0, imbl::OrdMap::len) + run.count as usize > group.count as usize + migrations
        {
            // An allocation that was lost when the plan was made has returned in a different slot.
            return Err("group is full");
        }
        for index in slots {
            self.place(item, &version, run, index, changes);
        }
        Ok(())
    }

    /// Counts the slots of a run whose occupants would migrate off a draining node. Fails if an occupant
    /// cannot migrate or if `migrate.max_parallel` would be exceeded.
    fn count_migrations(
        &self,
        record: &JobRecord,
        name: &str,
        group: &Group,
        mut slots: Range<u32>,
    ) -> Result<usize, &'static str> {
        let occupants = slots.clone().filter_map(|index| record.occupant_of(name, index));
        let occupants: Vec<&Alloc> = occupants.filter_map(|id| self.allocs.get(id)).collect();
        let may_move = |alloc: &&Alloc| alloc.is_active() && self.nodes.is_draining(alloc.node);
        if group.kind.is_per_node() || group.has_local_data() || !occupants.iter().all(may_move) {
            return Err("slot is filled");
        }
        if slots.any(|index| record.migrating_from(name, index).is_some()) {
            return Err("slot is already migrating");
        }
        let migrating = record.migrating.get(name).map_or(0, imbl::OrdMap::len);
        if migrating + occupants.len() > group.migrate.max_parallel as usize {
            return Err("too many parallel migrations");
        }
        Ok(occupants.len())
    }

    fn place(
        &mut self,
        item: &PlanItem,
        version: &VersionRecord,
        run: &PlanRun,
        index: u32,
        changes: &mut Changes,
    ) {
        let Some(group) = version.job.groups.get(&item.group) else { return };
        let Some(mut node) = self.nodes.get_mut(&run.node) else { return };
        // `exhausted_resource` has checked the ports, so this cannot fail.
        let Some(ports) = pick_ports(&mut node, &group.ports) else { return };
        let id = AllocId(self.next_id);
        self.next_id += 1;
        node.allocs.insert(id);
        let (resources, fence) = (group.resources(), group.fence(self.settings.node_timeout));
        add_usage(&mut node, resources, &ports);
        let identity = node.identity.clone();
        drop(node);
        let (previous, replacements) = self.begin_slot(&item.job, &item.group, index);
        let (now, at) = (self.now, self.current_revision());
        let Some(record) = self.jobs.get_mut(&item.job) else { return };
        record.live.insert(id);
        record.completion_recorded = false;
        if group.kind.is_per_node() {
            record.groups.entry(item.group.clone()).or_default().node_slots.assign(run.node, index);
        }
        let (job, group) = (record.key.clone(), record.group_name(&item.group));
        let alloc = Alloc {
            id,
            job,
            version: version.version,
            spec_version: version.spec_version.get(&item.group).copied().unwrap_or(version.version),
            group,
            index,
            node: run.node,
            desired: Desired::Run,
            state: AllocState::Pending,
            tasks: Arc::default(),
            reported: Default::default(),
            lost: false,
            lost_at: None,
            healthy: false,
            running_since: None,
            passing_since: None,
            holds_resources: true,
            resources,
            // The default `Arc` is shared, which avoids a heap allocation when there are no ports.
            ports: if ports.is_empty() { Arc::default() } else { ports.into() },
            reason: PlaceReason {
                anti_affinity: run.reason.anti_affinity.saturating_add(index - run.first_index),
                ..run.reason
            },
            created_at: now,
            created: at,
            modified: at,
            ended_at: None,
            previous,
            replacements,
            fence,
        };
        record.sync_slot(&alloc);
        let draft = EventDraft::info(
            EventKind::AllocPlaced,
            subject_of(&alloc),
            format!("{} was placed on {}", alloc.name(), identity.name),
        );
        self.allocs.insert(id, alloc);
        changes.nodes.alloc(run.node, id);
        self.record(changes, draft);
    }

    pub(super) fn request_stop(&mut self, stop: &PlanStop, changes: &mut Changes) {
        let at = self.current_revision();
        let Some(alloc) = self.allocs.get_mut(stop.alloc) else { return };
        if alloc.is_terminal() || alloc.desired != Desired::Run {
            return;
        }
        alloc.desired = Desired::Stop(stop.reason);
        alloc.modified = at;
        changes.nodes.alloc(alloc.node, alloc.id);
        changes.jobs.insert(alloc.job.as_ref().clone());
        let text = format!("stopping {}: {}", alloc.name(), stop_reason_text(stop.reason));
        let draft = EventDraft::info(EventKind::AllocStopRequested, subject_of(alloc), text)
            .reason(stop_reason_code(stop.reason));
        self.record(changes, draft);
    }

    fn update_in_place(&mut self, update: &PlanUpdate, changes: &mut Changes) {
        let at = self.current_revision();
        let Some(alloc) = self.allocs.get(update.alloc) else { return };
        let target = self.jobs.get(alloc.job.as_ref()).and_then(|record| record.version(update.version));
        let same_spec = target.and_then(|version| version.spec_version.get(alloc.group.as_ref()))
            == Some(&alloc.spec_version);
        if alloc.is_terminal() || !same_spec || alloc.version >= update.version {
            return;
        }
        if let Some(alloc) = self.allocs.get_mut(update.alloc) {
            (alloc.version, alloc.modified) = (update.version, at);
            changes.nodes.alloc(alloc.node, alloc.id);
        }
        // A volume that was shared may be local in the new version.
        self.bind_volumes(update.alloc);
    }

    fn apply_wait(&mut self, wait: PlanWait, changes: &mut Changes) {
        let now = self.now;
        let Some(record) = self.jobs.get_mut(&wait.job) else { return };
        if record.stopped || record.current().version != wait.version {
            return;
        }
        let is_system =
            record.current().job.groups.get(&wait.group).is_some_and(|group| group.kind.is_per_node());
        let Some(group) = record.groups.get_mut(&wait.group) else { return };
        if wait.message.is_empty() {
            group.wait = None;
            return;
        }
        let is_unchanged = group.wait.as_ref().is_some_and(|before| before.message == wait.message);
        let since = group.wait.as_ref().map_or(now, |before| before.since);
        group.wait = Some(Wait { count: wait.count, message: wait.message.clone(), since });
        if is_unchanged {
            return;
        }
        let subject = Subject { group: Some(wait.group), ..Subject::job(&wait.job) };
        let text = match wait.count {
            0 if is_system => format!("job `{}` has no node to run on: {}", wait.job, wait.message),
            count => format!(
                "{} of job `{}` cannot be placed: {}",
                alloc_count_text(count),
                wait.job,
                wait.message
            ),
        };
        let draft = EventDraft::info(EventKind::Unplaceable, subject, text).severity(Severity::Warning);
        self.record(changes, draft);
    }
}

/// Returns the event subject for an allocation.
pub(super) fn subject_of(alloc: &Alloc) -> Subject {
    Subject {
        job: Some(SubjectJob { namespace: alloc.job.namespace.clone(), job: alloc.job.name.clone() }),
        group: Some(alloc.group.to_string()),
        index: Some(alloc.index),
        alloc: Some(alloc.id),
        task: None,
        node: Some(alloc.node),
        node_name: None,
    }
}

/// Returns the JSON name of a stop reason.
pub const fn stop_reason_code(reason: StopReason) -> &'static str {
    match reason {
        StopReason::JobStopped => "job_stopped",
        StopReason::ScaledDown => "scaled_down",
        StopReason::Replaced => "replaced",
        StopReason::NodeLost => "node_lost",
        StopReason::Restarted => "restarted",
        StopReason::NodeUnsuitable => "node_unsuitable",
        StopReason::Preempted => "preempted",
        StopReason::Drained => "drained",
        StopReason::MigrationAborted => "not_moved",
        StopReason::TemplateChanged => "refreshed",
    }
}

const fn stop_reason_text(reason: StopReason) -> &'static str {
    match reason {
        StopReason::JobStopped => "the job was stopped",
        StopReason::ScaledDown => "the group was scaled down",
        StopReason::Replaced => "replaced by a newer version",
        StopReason::NodeLost => "replaced while its node was lost",
        StopReason::Restarted => "restart requested by a user",
        StopReason::NodeUnsuitable => "its node no longer meets the constraints",
        StopReason::Preempted => "preempted by a higher-priority job",
        StopReason::Drained => "its node is draining",
        StopReason::MigrationAborted => "the migration was abandoned",
        StopReason::TemplateChanged => "its rendered templates changed",
    }
}

fn alloc_count_text(count: u32) -> String {
    if count == 1 { "1 allocation".to_owned() } else { format!("{count} allocations") }
}

/// Returns whether `spec_version` is the group's spec version in this job version.
pub(super) fn is_current_spec(version: &VersionRecord, group: &str, spec_version: JobVersion) -> bool {
    version.spec_version.get(group) == Some(&spec_version)
}
