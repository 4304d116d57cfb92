//! The servers: the production state machine, and the leader's scheduler and controllers.
//!
//! As on a real leader, the scheduler evaluates the job only after a change that marks it or at a time that the
//! scheduler asked for. A missing wake-up therefore stalls the job.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::ids::{ClusterEpoch, JobVersion, ServerId};
use proto::time::Timestamp;
use proto::view::{DeploymentView, JobStatus};
use server::api::views;
use server_core::controllers::{AllocHealthController, Controller, DrainController, MassLossController};
use server_core::health::deployment_view;
use server_core::scheduler::{SchedulerState, SchedulingQueue, schedule_with};
use server_core::state::{Command, JobRecord, Kind, Outcome, Plan, State, read_snapshot, write_snapshot};

use crate::injected_bugs::Bug;
use crate::job;

pub const CLUSTER_EPOCH: ClusterEpoch = ClusterEpoch(1);
/// Slows a busy loop of the scheduler down, so that the script ends and can report it.
const BUSY_LOOP_DELAY: Duration = Duration::from_secs(20);
const CONTROLLERS: [&dyn Controller; 3] = [&AllocHealthController, &DrainController, &MassLossController];

pub struct Servers {
    pub state: State,
    pub now: Timestamp,
    /// Whether the scheduler has asked to run again at once although it had nothing to do.
    pub has_busy_loop: bool,
    bug: Bug,
    term: u64,
    queue: SchedulingQueue,
    memory: SchedulerState,
    controllers_wake_at: Option<Timestamp>,
}

impl Servers {
    pub fn new(bug: Bug) -> Self {
        let mut servers = Self {
            state: State::default(),
            now: Timestamp(1_000_000),
            has_busy_loop: false,
            bug,
            term: 0,
            queue: SchedulingQueue::default(),
            memory: SchedulerState::default(),
            controllers_wake_at: None,
        };
        servers.elect_leader();
        servers
    }

    /// Continues with a leader that knows only a snapshot of the state.
    pub fn elect_leader(&mut self) {
        let mut snapshot = Vec::new();
        write_snapshot(&self.state, &mut snapshot).unwrap();
        self.state = read_snapshot(&mut &snapshot[..]).unwrap();
        (self.queue, self.memory) = Default::default();
        self.term += 1;
        let server = ServerId(1 + self.term % 3);
        self.apply(Kind::EstablishLeadership { server, boot_nonce: self.term, cluster_epoch: CLUSTER_EPOCH });
        let jobs = self.state.jobs.iter().map(|(key, _)| key.clone()).collect();
        self.queue.enqueue_changed(&self.state, jobs, BTreeSet::new(), self.now);
    }

    pub fn apply(&mut self, kind: Kind) -> Outcome {
        let applied = self.bug.apply(&mut self.state, Command::internal(self.now, kind));
        self.queue.enqueue_changed(&self.state, applied.changes.jobs, applied.changes.freed_nodes, self.now);
        if let Outcome::Planned { rejected } = &applied.outcome {
            let refused = rejected.iter().map(|run| run.job.clone()).collect();
            self.queue.record_rejections(&[job::key()], &refused);
        }
        applied.outcome
    }

    /// Returns the next command that a controller or the scheduler proposes at the current time.
    pub fn next_proposal(&mut self) -> Option<Kind> {
        let steps = CONTROLLERS.map(|controller| controller.decide(&self.state, self.now));
        self.controllers_wake_at = steps.iter().filter_map(|step| step.wake_at).min();
        steps.into_iter().flat_map(|step| step.proposals).next().or_else(|| self.schedule())
    }

    fn schedule(&mut self) -> Option<Kind> {
        self.queue.enqueue_due(&self.state, self.now, &mut self.memory);
        let jobs = self.queue.take(1);
        if jobs.is_empty() {
            return None;
        }
        let mut decision = schedule_with(&self.state, &jobs, self.now, &mut self.memory);
        for wake_at in decision.wake_at.values_mut().filter(|at| **at <= self.now && decision.plan.is_empty())
        {
            self.has_busy_loop = true;
            *wake_at = self.now.plus(BUSY_LOOP_DELAY);
        }
        self.queue.record_decision(&jobs, &decision);
        if decision.plan.is_empty() {
            self.queue.record_rejections(&jobs, &BTreeSet::new());
            return None;
        }
        let leader_epoch = self.state.leader_epoch.unwrap().epoch;
        Some(Kind::ApplyPlan(Plan { leader_epoch, seq: self.state.last_plan_seq + 1, ..decision.plan }))
    }

    pub fn wake_at(&self) -> Option<Timestamp> {
        self.queue.next_due().into_iter().chain(self.controllers_wake_at).min()
    }

    pub fn record(&self) -> Option<&JobRecord> {
        self.state.jobs.get(&job::key()).map(|record| &**record)
    }

    /// Returns the document of `minijob status`.
    pub fn status(&self) -> JobStatus {
        views::job_status(&self.state, self.record().unwrap(), self.now)
    }

    /// Returns the document of `minijob deployment status`, unless the version is no longer in the history.
    pub fn deployment(&self, version: JobVersion) -> Option<DeploymentView> {
        let record = self.record()?;
        Some(deployment_view(&self.state, record, record.version(version)?, self.now))
    }

    /// Returns whether `minijob history` lists the version as stable.
    pub fn is_stable(&self, version: JobVersion) -> bool {
        self.record().and_then(|record| record.version(version)).is_some_and(|it| it.is_stable())
    }

    /// Returns the program of a group in a version, as an agent receives it.
    pub fn program(&self, version: JobVersion, group: usize) -> job::Program {
        let spec = &self.record().unwrap().version(version).unwrap().job;
        let pins = &spec.groups[job::GROUPS[group]].tasks[job::GROUPS[group]].secret_versions;
        let value = |name: &str| {
            let stored = self.state.secrets.get("default", name).unwrap().resolve(pins[name]).unwrap();
            stored.sealed.as_ref().unwrap()[0]
        };
        let secrets = (group == job::WEB).then(|| job::SECRETS.map(value));
        job::Program { release: job::Release::of(spec, group), secrets }
    }

    /// Returns the count of a group in a version, as `minijob export` shows it.
    pub fn count(&self, version: JobVersion, group: usize) -> u32 {
        self.record().unwrap().version(version).unwrap().job.groups[job::GROUPS[group]].count
    }
}
