//! A cluster state that is changed only through commands, with minimal simulated agents.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::ids::{AllocId, ClusterEpoch, JobKey, NodeId, ServerId};
use proto::model::{
    AllocState, AllocStatus, Desired, Eligibility, ExitReason, Job, Liveness, NodeIdentity, TaskExit,
    TaskPhase, TaskStatus,
};
use proto::time::Timestamp;
use server_core::controllers::{AllocHealthController, Controller, DrainController};
use server_core::scheduler::{Decision, SchedulerState, schedule_with};
use server_core::state::{
    Alloc, Applied, Command, DrainStep, Kind, LivenessChange, Outcome, Plan, Settings, State, Strategy,
};

const INCARNATION: ClusterEpoch = ClusterEpoch(5);
/// The number of rounds within which the world must converge.
const ROUNDS: usize = 300;
/// The interval between reservation updates, as on a real leader.
const RESERVATION_INTERVAL_MS: u64 = 2000;

/// A cluster in its first leader epoch.
#[derive(Clone)]
pub struct World {
    pub state: State,
    /// The leader's in-memory scheduler state.
    pub memory: SchedulerState,
    /// Jobs that had unplaced allocations in the last decision.
    pub waiting: BTreeSet<JobKey>,
    reservations_updated_at: Timestamp,
    pub reservations_are_fresh: bool,
    seq: u64,
    reports: u64,
}

impl World {
    pub fn new() -> Self {
        let mut world = Self {
            state: State::default(),
            memory: SchedulerState::default(),
            waiting: BTreeSet::new(),
            reservations_updated_at: Timestamp(0),
            reservations_are_fresh: false,
            seq: 0,
            reports: 0,
        };
        // Stored records treat a timestamp of 0 as unset.
        world.state.now = Timestamp(1000);
        world.apply(Kind::EstablishLeadership {
            server: ServerId(1),
            boot_nonce: 1,
            cluster_epoch: INCARNATION,
        });
        world
    }

    pub fn apply(&mut self, kind: Kind) -> Applied {
        self.state.apply(Command::internal(self.state.now, kind))
    }

    pub fn put(&mut self, job: Job) {
        let kind =
            Kind::PutJob { job: Box::new(job), expected: None, message: String::new(), found: Vec::new() };
        let outcome = self.apply(kind).outcome;
        assert!(matches!(outcome, Outcome::Written { .. }), "{outcome:?}");
    }

    pub fn register(&mut self, identity: NodeIdentity, held: Vec<AllocStatus>) {
        let with_resources = |status: AllocStatus| {
            let resources = self.state.allocs.get(status.id).map(|alloc| alloc.resources).unwrap_or_default();
            (INCARNATION, status, resources)
        };
        let reported = held.into_iter().map(with_resources).collect();
        let outcome = self.apply(Kind::RegisterNode { identity, reported, seen: None }).outcome;
        assert!(matches!(outcome, Outcome::Registered { .. }), "{outcome:?}");
    }

    pub fn lose(&mut self, node: NodeId) {
        let generation = self.state.nodes.get(&node).unwrap().generation;
        self.apply(Kind::NodeLiveness(vec![LivenessChange { node, generation, liveness: Liveness::Down }]));
    }

    /// Registers a lost node again, with all of its allocations or with none.
    pub fn recover(&mut self, node: NodeId, with_all: bool) {
        let identity = self.state.nodes.get(&node).unwrap().identity.as_ref().clone();
        let held = if with_all { self.reported_allocs(node) } else { Vec::new() };
        self.register(identity, held);
    }

    /// Returns the allocations that the node's agent would report at registration.
    pub fn reported_allocs(&mut self, node: NodeId) -> Vec<AllocStatus> {
        let held =
            self.live().into_iter().filter(|alloc| alloc.node == node && alloc.state != AllocState::Pending);
        let held: Vec<Alloc> = held.collect();
        let phase =
            |state| if state == AllocState::Prepared { TaskPhase::Waiting } else { TaskPhase::Running };
        held.iter().map(|alloc| self.status(alloc, alloc.state, phase(alloc.state), None)).collect()
    }

    pub fn cordon(&mut self, node: NodeId, is_cordoned: bool) {
        let eligibility = if is_cordoned { Eligibility::Cordoned } else { Eligibility::Eligible };
        self.apply(Kind::NodeEligibility { node, eligibility });
    }

    /// Starts a drain and runs the controllers once.
    pub fn drain(&mut self, node: NodeId, deadline: Option<Duration>) {
        self.apply(Kind::DrainNode {
            node,
            step: DrainStep::Begin { deadline, maintenance_timeout: None, message: String::new() },
        });
        self.advance(0);
    }

    pub fn jobs(&self) -> Vec<JobKey> {
        self.state.jobs.iter().map(|(key, _)| key.clone()).collect()
    }

    /// Returns the non-terminal allocations.
    pub fn live(&self) -> Vec<Alloc> {
        let all = self.state.allocs.iter().map(|(_, alloc)| alloc.clone());
        all.filter(|alloc| !alloc.is_terminal()).collect()
    }

    pub fn allow_preemption(&mut self, preemption: bool) {
        let settings = Settings { preemption, ..self.state.settings.clone() };
        self.apply(Kind::PutSettings(settings));
    }

    pub fn set_placement(&mut self, placement: Strategy) {
        self.apply(Kind::PutSettings(Settings { placement, ..self.state.settings.clone() }));
    }

    /// Schedules all jobs in queue order without applying or remembering the decision.
    pub fn decide(&self) -> Decision {
        schedule_with(&self.state, &self.queue_order(), self.state.now, &mut self.memory.clone())
    }

    /// Schedules all jobs and applies the plan.
    pub fn decide_and_apply(&mut self) -> Decision {
        let decision = schedule_with(&self.state, &self.queue_order(), self.state.now, &mut self.memory);
        self.waiting.clone_from(&decision.blocked);
        self.plan(decision.plan.clone());
        decision
    }

    /// Updates the reservations if the interval has passed.
    pub fn update_reservations(&mut self) {
        self.reservations_are_fresh =
            self.state.now.0 >= self.reservations_updated_at.0 + RESERVATION_INTERVAL_MS;
        if self.reservations_are_fresh {
            self.reservations_updated_at = self.state.now;
            self.memory.update_reservations(&self.state, &self.waiting, self.state.now);
        }
    }

    /// Returns all jobs by descending priority, then by age.
    pub fn queue_order(&self) -> Vec<JobKey> {
        let mut jobs = self.jobs();
        jobs.sort_by_key(|key| {
            let record = self.state.jobs.get(key).unwrap();
            (u8::MAX - record.current().job.priority, record.created)
        });
        jobs
    }

    pub fn plan(&mut self, plan: Plan) -> Outcome {
        self.seq += 1;
        let plan = Plan { leader_epoch: self.state.leader_epoch.unwrap().epoch, seq: self.seq, ..plan };
        self.apply(Kind::ApplyPlan(plan)).outcome
    }

    /// Schedules and runs the agents until nothing changes and no service is waiting for `min_healthy_time`.
    pub fn settle_healthy(&mut self) {
        for _ in 0..ROUNDS {
            self.update_reservations();
            let is_idle =
                self.decide_and_apply().plan.is_empty() && !self.live().iter().any(|it| self.is_on_trial(it));
            let acted = self.run_agents(|_| true);
            self.advance(2000);
            if is_idle && !acted {
                return;
            }
        }
        panic!("the world does not converge: {:?}", self.decide().plan);
    }

    /// Lets the agents of live nodes prepare, start and stop the selected allocations. Returns whether any allocation
    /// changed.
    pub fn run_agents(&mut self, which: impl Fn(&Alloc) -> bool) -> bool {
        let mut acted = false;
        for alloc in self.live().iter().filter(|alloc| which(alloc)) {
            if !self.is_up(alloc.node) {
                continue;
            }
            let (state, phase) = match alloc.desired {
                Desired::Run if alloc.is_held() => (AllocState::Prepared, TaskPhase::Waiting),
                Desired::Run => (AllocState::Running, TaskPhase::Running),
                Desired::Stop(_) => (AllocState::Stopped, TaskPhase::Ended),
            };
            if alloc.state == state {
                continue;
            }
            let status = self.status(alloc, state, phase, None);
            self.report(alloc.node, status);
            acted = true;
        }
        acted
    }

    /// Reports an allocation's exit, unless its node is down or it is already terminal.
    pub fn report_exit(&mut self, id: AllocId, reason: ExitReason) {
        let alloc = self.state.allocs.get(id).unwrap().clone();
        if !self.is_up(alloc.node) || alloc.is_terminal() {
            return;
        }
        let state = if reason.is_success() { AllocState::Complete } else { AllocState::Failed };
        let status = self.status(&alloc, state, TaskPhase::Ended, Some(reason));
        self.report(alloc.node, status);
    }

    /// Advances the clock and runs the health and drain controllers.
    pub fn advance(&mut self, ms: u64) {
        self.state.now = Timestamp(self.state.now.0 + ms);
        for rule in [&AllocHealthController as &dyn Controller, &DrainController] {
            for kind in rule.decide(&self.state, self.state.now).proposals {
                self.apply(kind);
            }
        }
    }

    fn is_on_trial(&self, alloc: &Alloc) -> bool {
        let spec = self.state.jobs.get(&alloc.job).and_then(|record| record.spec_of(alloc));
        let spec = spec.filter(|spec| !spec.kind.is_batch());
        spec.zip(alloc.passing_since).is_some_and(|(spec, since)| {
            since.plus(spec.update.min_healthy_time.max(spec.migrate.min_healthy_time)) > self.state.now
        })
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.state.nodes.get(&node).is_some_and(|node| node.liveness == Liveness::Up)
    }

    fn report(&mut self, node: NodeId, status: AllocStatus) {
        let generation = self.state.nodes.get(&node).unwrap().generation;
        self.apply(Kind::AllocStatus { node, generation, statuses: vec![status] });
    }

    fn status(
        &mut self,
        alloc: &Alloc,
        state: AllocState,
        phase: TaskPhase,
        end: Option<ExitReason>,
    ) -> AllocStatus {
        self.reports += 1;
        let at = self.state.now;
        let task = TaskStatus {
            name: alloc.group.to_string(),
            phase,
            attempt: 1,
            restart_attempt: 1,
            max_attempts: Some(4),
            pid: 1,
            started_at: None,
            last_exit: end.map(|reason| TaskExit {
                reason,
                at,
                ran: Default::default(),
                tail: String::new(),
            }),
            health: None,
            templates_changed: false,
            kept_volumes: Vec::new(),
            oom_kills: None,
        };
        AllocStatus::new(alloc.id, self.reports, state, vec![task])
    }
}
