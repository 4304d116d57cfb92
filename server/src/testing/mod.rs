//! Test fixtures: a state with a manual clock that changes only through commands, and a running single-server
//! cluster.

pub(crate) mod client;
pub(crate) mod flood;
pub(crate) mod live;

use std::time::Duration;

use proto::ids::{AllocId, ClusterEpoch, Generation, JobKey, NodeId, ServerId};
use proto::model::{
    AllocState, AllocStatus, ExitReason, Group, Job, JobType, Liveness, NodeIdentity, Port, Reschedule,
    Resources, Restart, Task, TaskExit, TaskPhase, TaskStatus,
};
use proto::time::Timestamp;
use server_core::state::{
    Command, Kind, LivenessChange, Outcome, PlaceReason, Plan, PlanItem, PlanWait, SlotRange, State,
};

/// The start time of every `World`: 2023-11-14T22:13:20Z.
pub(crate) const START: Timestamp = Timestamp(1_700_000_000_000);

/// Returns a service job with one group and one task, all named `name`.
pub(crate) fn job(name: &str, count: u32) -> Job {
    let tasks = [(name.to_owned(), Task::new("/usr/bin/server"))];
    let ports = [("http".to_owned(), Port::DYNAMIC)].into();
    let group = Group { count, ports, ..Group::new(JobType::Service, tasks) };
    Job::new(JobKey::new("default", name), JobType::Service, [(name.to_owned(), group)])
}

/// Like `job`, but returns a batch job.
pub(crate) fn batch(name: &str, count: u32) -> Job {
    let mut job = job(name, count);
    job.kind = JobType::Batch;
    for group in job.groups.values_mut() {
        (group.kind, group.restart, group.reschedule) = (JobType::Batch, Restart::BATCH, Reschedule::BATCH);
    }
    job
}

/// Returns the identity of a node with that number, named `n<number>`.
pub(crate) fn identity(number: u64) -> NodeIdentity {
    NodeIdentity {
        id: NodeId(number),
        name: format!("n{number}"),
        machine_id: format!("machine-{number}"),
        boot_id: "boot".to_owned(),
        address: format!("10.0.0.{number}"),
        version: "0.1.0".to_owned(),
        capacity: Resources { cpu_millis: 4000, memory_bytes: 8 << 30 },
        attributes: [("os".to_owned(), "linux".to_owned())].into(),
        failure_domain: None,
        leaving: None,
    }
}

/// Returns the status of a task that is running its first attempt.
pub(crate) fn running(name: &str, at: Timestamp) -> TaskStatus {
    TaskStatus {
        name: name.to_owned(),
        phase: TaskPhase::Running,
        attempt: 1,
        restart_attempt: 1,
        max_attempts: Some(4),
        pid: 4711,
        started_at: Some(at),
        last_exit: None,
        health: None,
        templates_changed: false,
        kept_volumes: Vec::new(),
        oom_kills: None,
    }
}

/// Returns a task exit with fixed output.
pub(crate) fn task_exit(reason: ExitReason, at: Timestamp, ran: Duration) -> TaskExit {
    TaskExit { reason, at, ran, tail: "boom\n".to_owned() }
}

/// A state with a leader epoch and a manual clock.
pub(crate) struct World {
    pub(crate) state: State,
    pub(crate) now: Timestamp,
    seq: u64,
}

impl World {
    /// Creates a cluster with a leader and `nodes` nodes.
    pub(crate) fn new(nodes: u64) -> Self {
        let mut world = Self { state: State::default(), now: START, seq: 0 };
        let begin =
            Kind::EstablishLeadership { server: ServerId(1), boot_nonce: 1, cluster_epoch: ClusterEpoch(7) };
        world.apply(begin);
        for number in 1..=nodes {
            world.apply(Kind::RegisterNode { identity: identity(number), reported: Vec::new(), seen: None });
        }
        world
    }

    /// Applies a command and panics if it is rejected.
    pub(crate) fn apply(&mut self, kind: Kind) -> Outcome {
        let applied = self.state.apply(Command::internal(self.now, kind));
        assert!(!matches!(applied.outcome, Outcome::Rejected(_)), "refused: {:?}", applied.outcome);
        applied.outcome
    }

    /// Advances the clock.
    pub(crate) fn advance(&mut self, seconds: u64) {
        self.now = self.now.plus(Duration::from_secs(seconds));
    }

    pub(crate) fn put(&mut self, job: &Job) {
        self.apply(Kind::PutJob {
            job: Box::new(job.clone()),
            expected: None,
            message: String::new(),
            found: Vec::new(),
        });
    }

    pub(crate) fn stop(&mut self, name: &str) {
        self.apply(Kind::StopJob { key: JobKey::new("default", name), purge: false });
    }

    /// Places a slot of the group that is named like the job, and returns the allocation id.
    pub(crate) fn place(&mut self, name: &str, index: u32, node: u64) -> AllocId {
        let id = AllocId(self.state.next_id);
        let job = JobKey::new("default", name);
        let version = self.state.jobs.get(&job).expect("the job").current().version;
        let (nodes, generation) = (self.state.nodes.len() as u32, self.generation(node));
        let reason = PlaceReason { nodes, feasible: nodes, ..PlaceReason::default() };
        let run = SlotRange { node: NodeId(node), generation, first_index: index, count: 1, reason };
        let item = PlanItem {
            job,
            version,
            group: name.to_owned(),
            ranges: vec![run],
            fallback: None,
            replacement: None,
        };
        let outcome = self.plan(Plan { items: vec![item], ..Plan::default() });
        assert_eq!(outcome, Outcome::Planned { rejected: Vec::new() });
        id
    }

    /// Records that `count` slots of a job cannot be placed.
    pub(crate) fn wait(&mut self, name: &str, count: u32, reason: &str) {
        let job = JobKey::new("default", name);
        let version = self.state.jobs.get(&job).expect("the job").current().version;
        let wait = PlanWait {
            job,
            version,
            group: name.to_owned(),
            count,
            message: reason.to_owned(),
            is_for_own_group: false,
        };
        self.plan(Plan { waits: vec![wait], ..Plan::default() });
    }

    pub(crate) fn plan(&mut self, plan: Plan) -> Outcome {
        self.seq += 1;
        let leader_epoch = self.state.leader_epoch.expect("a leader").epoch;
        self.apply(Kind::ApplyPlan(Plan { leader_epoch, seq: self.seq, ..plan }))
    }

    /// Applies an agent's status report for an allocation.
    pub(crate) fn report(&mut self, id: AllocId, state: AllocState, tasks: Vec<TaskStatus>) {
        self.seq += 1;
        let node = self.state.allocs.get(id).expect("the allocation").node;
        let ports = [("http".to_owned(), 20_000)].into();
        let statuses = vec![AllocStatus { ports, ..AllocStatus::new(id, self.seq, state, tasks) }];
        self.apply(Kind::AllocStatus { node, generation: self.generation(node.0), statuses });
    }

    /// Reports an allocation as running and marks it healthy one second later.
    pub(crate) fn healthy(&mut self, id: AllocId) {
        let task = self.state.allocs.get(id).expect("the allocation").job.name.clone();
        let now = self.now;
        self.report(id, AllocState::Running, vec![running(&task, now)]);
        self.advance(1);
        self.apply(Kind::PutHealth { healthy: vec![id] });
    }

    /// Marks a node as down, as if its lease had expired.
    pub(crate) fn lose(&mut self, node: u64) {
        let change = LivenessChange {
            node: NodeId(node),
            generation: self.generation(node),
            liveness: Liveness::Down,
        };
        self.apply(Kind::NodeLiveness(vec![change]));
    }

    fn generation(&self, node: u64) -> Generation {
        self.state.nodes.get(&NodeId(node)).expect("the node").generation
    }
}
