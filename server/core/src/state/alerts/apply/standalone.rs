//! Records the jobs and allocations of `minijob supervise`, so that the cluster's alert conditions apply to them.
//!
//! The supervisor decides what runs. Its state has one node, is never replicated, and no scheduler reads it. These
//! changes are therefore not commands.

use std::sync::Arc;

use proto::ids::{JobKey, NodeId};
use proto::model::{
    AllocState, AllocStatus, ExitReason, Job, JobType, MonitoredResource, NodeIdentity, Reason, Resources,
    TaskPhase, TaskStatus,
};

use crate::state::deployment::apply::Origin;
use crate::state::{Changes, Deployment, PlaceReason, PlanItem, SlotRange, State};

const NODE: NodeId = NodeId(1);
const ACTOR: &str = "supervise";

impl State {
    /// Creates the state of a supervisor on the host `name`.
    #[must_use]
    pub fn standalone(name: &str, now: proto::time::Timestamp) -> Self {
        let mut state = Self { now, ..Self::default() };
        let identity = NodeIdentity {
            id: NODE,
            name: name.to_owned(),
            machine_id: String::new(),
            boot_id: String::new(),
            address: String::new(),
            version: String::new(),
            capacity: Resources { cpu_millis: 1 << 40, memory_bytes: 1 << 60 },
            attributes: Default::default(),
            failure_domain: None,
            leaving: None,
        };
        state.register_node(identity, Vec::new(), None, &mut Changes::default()).ok();
        state
    }

    /// Makes `jobs` the current jobs, and stops all others.
    pub fn record_jobs(&mut self, jobs: &[Job], changes: &mut Changes) {
        for key in self.jobs.keys_where(|known| jobs.iter().all(|job| job.key != *known.key)) {
            self.stop_job(&key, false, ACTOR, changes).ok();
        }
        for job in jobs.iter().map(without_scheduling) {
            let key = job.key.clone();
            match self.jobs.get(&key).cloned() {
                Some(record) if !record.stopped && *record.current().job == job => continue,
                Some(record) => {
                    let next = self.new_version(Some(&record), job, ACTOR.to_owned(), String::new());
                    self.update_job(&record, Some((next, Origin::Submit)), Reason::None, "reloaded", changes);
                }
                None => drop(self.submit_job(job, None, ACTOR.to_owned(), String::new(), changes)),
            }
            // There are no deployments, so a version is complete at once.
            if let Some(version) = self.jobs.get_mut(&key).and_then(|record| record.versions.last_mut()) {
                Arc::make_mut(version).deployment = Deployment::first(true, self.now);
            }
        }
    }

    /// Records the status of the allocation in a slot, and places the allocation if it is new.
    pub fn record_alloc(
        &mut self,
        (job, group, index): (JobKey, &str, u32),
        status: &AllocStatus,
        changes: &mut Changes,
    ) {
        let generation = self.nodes.get(&NODE).map(|node| node.generation).unwrap_or_default();
        if self.allocs.get(status.id).is_none() {
            let Some(record) = self.jobs.get_mut(&job) else { return };
            if let Some(slots) = record.groups.get_mut(group) {
                slots.done.remove(&index);
                slots.failed.remove(&index);
            }
            let (version, group) = (record.current().version, group.to_owned());
            let item =
                PlanItem { job, version, group, fallback: None, replacement: None, ranges: Vec::new() };
            let reason = PlaceReason::default();
            let range = SlotRange { node: NODE, generation, first_index: index, count: 1, reason };
            self.next_id = status.id.0;
            // This fails for an allocation of a previous supervisor that the jobs no longer define.
            self.apply_range(&item, &range, changes).ok();
        }
        // The failure of a critical task makes the supervisor stop the rest of its allocation.
        let has_failed = |task: &TaskStatus| {
            let reason =
                task.last_exit.as_ref().filter(|_| task.phase == TaskPhase::Ended).map(|it| &it.reason);
            reason.is_some_and(|reason| !reason.is_success() && *reason != ExitReason::Stopped)
        };
        let is_failure = status.state == AllocState::Stopped && status.tasks.iter().any(has_failed);
        let state = if is_failure { AllocState::Failed } else { status.state };
        let status = AllocStatus::new(status.id, status.seq, state, status.tasks.clone());
        self.observe(NODE, generation, status, changes);
    }

    /// Replaces the problems of the host.
    pub fn record_conditions(&mut self, conditions: &[MonitoredResource], changes: &mut Changes) {
        self.replace_monitored(NODE, conditions.to_vec(), changes);
    }
}

/// Removes the settings that only a scheduler would act on.
fn without_scheduling(job: &Job) -> Job {
    let mut job = Job { colocate: false, ..job.clone() };
    for group in job.groups.values_mut() {
        group.kind = if group.kind.is_batch() { JobType::Batch } else { JobType::Service };
        group.reschedule.attempts = Some(0);
        group.depends_on.clear();
        group.ports.clear();
    }
    job
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proto::ids::AllocId;
    use proto::model::{AlertKind, TaskExit};
    use proto::time::Timestamp;

    use super::*;
    use crate::alerts::conditions::{SubjectStatus, evaluate_job};
    use crate::state::Kind;
    use crate::testing::job;

    fn report(state: &mut State, id: u64, alloc: AllocState, exit: Option<ExitReason>) {
        let at = state.now;
        let task = TaskStatus {
            name: "web".into(),
            phase: if exit.is_some() { TaskPhase::Ended } else { TaskPhase::Running },
            attempt: 1,
            restart_attempt: 1,
            max_attempts: Some(1),
            pid: 1,
            started_at: Some(at),
            last_exit: exit.map(|reason| TaskExit { reason, at, ran: Duration::ZERO, tail: String::new() }),
            health: None,
            templates_changed: false,
            kept_volumes: Vec::new(),
            oom_kills: None,
        };
        let status = AllocStatus::new(AllocId(id), at.0, alloc, vec![task]);
        state.record_alloc((JobKey::new("default", "web"), "web", 0), &status, &mut Changes::default());
        state.apply_at(at.plus(Duration::from_secs(2)), Kind::PutHealth { healthy: vec![AllocId(id)] });
    }

    fn problem(state: &State) -> Result<&'static str, Option<AlertKind>> {
        let record = state.jobs.get(&JobKey::new("default", "web")).expect("the job exists");
        match evaluate_job(state, record, state.now) {
            SubjectStatus::Resolved(reason) => Ok(reason.as_str()),
            SubjectStatus::Firing(condition) => Err(Some(condition.alert.kind)),
            SubjectStatus::Unknown => Err(None),
        }
    }

    #[test]
    fn failure_is_final_until_a_reload_replaces_the_allocation() {
        let mut state = State::standalone("host", Timestamp(1_000_000));
        let load = |state: &mut State, argument: &str| {
            let mut web = job("web", 1);
            let tasks = web.groups.values_mut().flat_map(|group| group.tasks.values_mut());
            tasks.for_each(|task| task.args = vec![argument.to_owned()]);
            state.record_jobs(&[web], &mut Changes::default());
        };
        for (id, end) in [(3, AllocState::Failed), (8, AllocState::Stopped)] {
            load(&mut state, &format!("first {id}"));
            report(&mut state, id, AllocState::Running, None);
            assert_eq!(problem(&state), Ok(""));
            load(&mut state, &format!("second {id}"));
            report(&mut state, id, AllocState::Stopped, Some(ExitReason::Stopped));
            report(&mut state, id + 1, AllocState::Running, None);
            assert_eq!(problem(&state), Ok(""));
            report(&mut state, id + 1, end, Some(ExitReason::Exit(7)));
            assert_eq!(problem(&state), Err(Some(AlertKind::RetriesExhausted)));
        }
        state.record_jobs(&[], &mut Changes::default());
        assert_eq!(problem(&state), Ok("stopped"));
    }
}
