//! Test fixtures: sample jobs and nodes, and a state that is built from commands.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::{AllocId, ClusterEpoch, JobKey, NodeId, Revision, ServerId};
use proto::model::{
    AllocState, AllocStatus, Event, Group, Job, JobType, Liveness, NodeIdentity, Reschedule, Resources,
    Restart, Task, TaskPhase, TaskStatus, Update,
};
use proto::time::Timestamp;

use crate::controllers::{AllocHealthController, Controller, DrainController};
use crate::scheduler::schedule;
use crate::state::{
    Alloc, Applied, Command, DrainStep, Kind, LivenessChange, Outcome, Plan, Settings, State, Strategy,
};

pub const CLUSTER_EPOCH: ClusterEpoch = ClusterEpoch(5);

/// Returns a service whose job, group and task are all called `name`. Each allocation requests 100 millicores
/// and 64 MiB, and counts as updated as soon as it is healthy.
pub fn job(name: &str, count: u32) -> Job {
    let resources = Resources { cpu_millis: 100, memory_bytes: 64 << 20 };
    let task = Task { resources, ..Task::new("/bin/true") };
    let tasks = BTreeMap::from([(name.to_owned(), task)]);
    let update = Update { min_healthy_time: Duration::from_secs(1), ..Update::default() };
    let group = Group { count, update, ..Group::new(JobType::Service, tasks) };
    let groups = BTreeMap::from([(name.to_owned(), group)]);
    Job::new(JobKey::new("default", name), JobType::Service, groups)
}

pub fn batch(name: &str, count: u32) -> Job {
    let mut job = job(name, count);
    job.kind = JobType::Batch;
    for group in job.groups.values_mut() {
        (group.kind, group.restart, group.reschedule) = (JobType::Batch, Restart::BATCH, Reschedule::BATCH);
    }
    job
}

/// Returns a job like [`job`] that runs once per node.
pub fn system(name: &str, kind: JobType) -> Job {
    let mut job = job(name, 1);
    job.kind = kind;
    job.groups.values_mut().for_each(|group| group.kind = kind);
    job
}

/// Returns the identity of test node `number`, which has 4 cores and 8 GiB.
pub fn node_identity(number: u64) -> NodeIdentity {
    NodeIdentity {
        id: NodeId(100 + number),
        name: format!("n{number}"),
        machine_id: format!("m{number}"),
        boot_id: "b".into(),
        address: "127.0.0.1".into(),
        version: "0".into(),
        capacity: Resources { cpu_millis: 4000, memory_bytes: 8 << 30 },
        attributes: BTreeMap::new(),
        failure_domain: None,
        leaving: None,
    }
}

/// A test cluster: a state with an established leader and registered nodes.
pub struct World {
    pub state: State,
    seq: u64,
    reports: u64,
}

impl std::fmt::Display for crate::scheduler::PlacementInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "place {} on {}: best of {} feasible nodes; {} of the group already there; {}% cpu and {}% memory in use afterwards",
            proto::names::alloc_name(&self.job.to_string(), &self.group, self.index),
            self.node,
            self.feasible,
            self.anti_affinity,
            self.cpu_permille / 10,
            self.memory_permille / 10
        )?;
        if self.preferred {
            f.write_str("; restarted on the same node")?;
        }
        if self.has_data {
            f.write_str("; its volumes are on this node")?;
        }
        if self.same_node {
            f.write_str("; it failed on this node, but no other node fits")?;
        }
        Ok(())
    }
}

impl World {
    pub fn new(nodes: u64) -> Self {
        let mut world = Self { state: State::default(), seq: 0, reports: 1000 };
        world.apply(Kind::EstablishLeadership {
            server: ServerId(1),
            boot_nonce: 1,
            cluster_epoch: CLUSTER_EPOCH,
        });
        for number in 0..nodes {
            world.apply(Kind::RegisterNode { identity: node_identity(number), reported: vec![], seen: None });
        }
        world
    }

    /// Returns a cluster with `placement=pack`, in which different jobs share the first node.
    pub fn packing(nodes: u64) -> Self {
        let mut world = Self::new(nodes);
        world.apply(Kind::PutSettings(Settings { placement: Strategy::Pack, ..Settings::default() }));
        world
    }

    pub fn apply(&mut self, kind: Kind) -> Applied {
        self.state.apply(Command::internal(self.state.steady_time(), kind))
    }

    pub fn put(&mut self, job: Job) -> Outcome {
        self.apply(Kind::PutJob {
            job: Box::new(job),
            expected: None,
            message: String::new(),
            found: Vec::new(),
        })
        .outcome
    }

    /// Runs the scheduler on all jobs and returns the plan.
    pub fn decide(&mut self) -> Plan {
        let jobs: Vec<JobKey> = self.state.jobs.iter().map(|(key, _)| key.clone()).collect();
        let plan = schedule(&self.state, &jobs, self.state.now).plan;
        self.stamp(plan)
    }

    fn stamp(&mut self, plan: Plan) -> Plan {
        self.seq = self.seq.max(self.state.last_plan_seq) + 1;
        Plan {
            leader_epoch: self.state.leader_epoch.expect("a leader is established").epoch,
            seq: self.seq,
            ..plan
        }
    }

    pub fn plan(&mut self, plan: Plan) -> Applied {
        let plan = self.stamp(plan);
        self.apply(Kind::ApplyPlan(plan))
    }

    /// Schedules and applies plans until a plan is empty.
    pub fn settle(&mut self) {
        for _ in 0..100 {
            let plan = self.decide();
            if plan.is_empty() {
                return;
            }
            self.apply(Kind::ApplyPlan(plan));
        }
        panic!("the scheduler did not converge");
    }

    /// Settles, reports every allocation in its desired state, advances time by two seconds, runs the health
    /// and drain controllers, and settles again.
    pub fn settle_healthy(&mut self) {
        self.settle();
        let live: Vec<Alloc> = self
            .state
            .allocs
            .iter()
            .map(|(_, alloc)| alloc.clone())
            .filter(|alloc| !alloc.is_terminal())
            .collect();
        for alloc in live {
            let (state, phase) = match alloc.desired {
                proto::model::Desired::Run if alloc.is_held() => (AllocState::Prepared, TaskPhase::Waiting),
                proto::model::Desired::Run => (AllocState::Running, TaskPhase::Running),
                proto::model::Desired::Stop(_) => (AllocState::Stopped, TaskPhase::Ended),
            };
            self.reports += 1;
            let task = TaskStatus {
                name: alloc.group.to_string(),
                phase,
                attempt: 1,
                restart_attempt: 1,
                max_attempts: Some(4),
                pid: 1,
                started_at: None,
                last_exit: None,
                health: None,
                templates_changed: false,
                kept_volumes: Vec::new(),
                oom_kills: None,
            };
            let status = AllocStatus::new(alloc.id, self.reports - 1000, state, vec![task]);
            self.report_on(alloc.node, status);
        }
        self.advance(2000);
        for controller in [&AllocHealthController as &dyn Controller, &DrainController] {
            for kind in controller.decide(&self.state, self.state.now).proposals {
                self.apply(kind);
            }
        }
        self.settle();
    }

    /// Starts draining node `number`.
    pub fn drain(&mut self, number: u64, deadline: Option<Duration>) -> Outcome {
        let step = DrainStep::Begin { deadline, maintenance_timeout: None, message: String::new() };
        self.apply(Kind::DrainNode { node: self.node(number), step }).outcome
    }

    pub fn cancel_drain(&mut self, number: u64) -> Outcome {
        self.apply(Kind::DrainNode { node: self.node(number), step: DrainStep::Cancel }).outcome
    }

    /// Returns the names of a node's live allocations, each with whether it should be running.
    pub fn allocs_on(&self, number: u64) -> Vec<(String, bool)> {
        let node = self.node(number);
        let here = self.state.allocs.iter().filter(|(_, alloc)| alloc.node == node && !alloc.is_terminal());
        let mut here: Vec<(String, bool)> =
            here.map(|(_, alloc)| (alloc.name(), alloc.desired == proto::model::Desired::Run)).collect();
        here.sort();
        here
    }

    pub fn advance(&mut self, ms: u64) {
        self.state.now = Timestamp(self.state.now.0 + ms);
    }

    pub fn report(&mut self, node: u64, status: AllocStatus) {
        self.report_on(self.node(node), status);
    }

    pub fn report_on(&mut self, node: NodeId, status: AllocStatus) {
        let generation = self.state.nodes.get(&node).expect("node").generation;
        self.apply(Kind::AllocStatus { node, generation, statuses: vec![status] });
    }

    pub fn register(&mut self, number: u64, reported: Vec<(ClusterEpoch, AllocStatus)>) {
        let reported = reported
            .into_iter()
            .map(|(cluster_epoch, status)| (cluster_epoch, status, Resources::default()))
            .collect();
        self.apply(Kind::RegisterNode { identity: node_identity(number), reported, seen: None });
    }

    pub fn lose(&mut self, node: NodeId) {
        let generation = self.state.nodes.get(&node).expect("node").generation;
        self.apply(Kind::NodeLiveness(vec![LivenessChange { node, generation, liveness: Liveness::Down }]));
    }

    pub fn node(&self, number: u64) -> NodeId {
        NodeId(100 + number)
    }

    /// Raises the condition of a node whose Docker daemon has stopped.
    pub fn stop_docker(&mut self, number: u64) {
        use proto::model::{BlockedStarts, MonitoredKind, MonitoredResource, MonitoredState};

        let node = self.node(number);
        let generation = self.state.nodes.get(&node).expect("the node exists").generation;
        let mut condition = MonitoredResource::new(
            MonitoredKind::Agent,
            "docker".to_owned(),
            MonitoredState::Down,
            "not responding".to_owned(),
            self.state.now,
        );
        condition.blocks = Some(BlockedStarts::Containers);

        self.apply(Kind::PutMonitored { node, generation, resources: vec![condition] });
    }

    pub fn index_of(&self, node: NodeId) -> u64 {
        node.0 - 100
    }

    pub fn live(&self, job: &str) -> Vec<AllocId> {
        let record = self.state.jobs.get(&JobKey::new("default", job));
        record.map(|record| record.live.iter().copied().collect()).unwrap_or_default()
    }

    pub fn alloc(&self, id: AllocId) -> &Alloc {
        self.state.allocs.get(id).expect("allocation")
    }

    /// Checks the state's invariants.
    ///
    /// # Panics
    /// Panics if an invariant is violated.
    pub fn check(&self) {
        let found = self.state.check();
        assert!(found.is_empty(), "{found:#?}");
    }
}

impl State {
    /// Returns the retained events that are newer than `revision`, in order.
    #[must_use]
    pub fn events_after(&self, revision: Revision) -> Vec<Arc<Event>> {
        let newer = |event: &&Arc<Event>| event.revision > revision;
        let mut events: Vec<Arc<Event>> = self.all_events().filter(newer).cloned().collect();
        events.sort_by_key(|event| (event.revision, event.ordinal));
        events
    }
}
