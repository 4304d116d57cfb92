//! Random cluster histories: job submissions and updates, agent progress, task exits, and node failures and
//! recoveries.

use std::ops::Range;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proto::model::{AllocState, ExitReason, Job, JobType, Liveness};
use server_core::scheduler::Decision;
use server_core::state::{DeploymentAction, DrainStep, Kind};

use crate::generators::{JOBS, JobParams, NodeParams, jobs, key, node_id, nodes};
use crate::world::World;

/// An initial cluster and a sequence of steps.
#[derive(Clone, Debug)]
pub struct History {
    nodes: Vec<NodeParams>,
    jobs: Vec<JobParams>,
    /// Whether preemption is enabled at the start.
    preemption: bool,
    packs: bool,
    steps: Vec<Step>,
}

/// One event in a history. A step whose target does not exist has no effect.
#[derive(Clone, Debug)]
enum Step {
    /// A job is submitted, or submitted again.
    Put(Index),
    /// A job is submitted with a different definition.
    Change(Index, JobParams),
    Scale(Index, u32),
    Stop(Index),
    /// A submitted job gets a new version that differs only in its environment.
    Redeploy(Index),
    /// A submitted job is restarted, at once (`true`) or with a rollout.
    RestartJob(Index, bool),
    ChangeDeployment(Index, DeploymentAction),
    /// All agents apply their assignments, and the started allocations become healthy.
    Progress,
    /// Agents apply their assignments, except on the given node.
    RunAgents(Option<Index>),
    /// A running allocation exits.
    Exit(Index, ExitReason),
    Restart(Index),
    /// An operator releases a job's volumes or relocates them to a node.
    RebindVolume(Index, Option<Index>),
    Lose(Index),
    Return(Index, bool),
    Cordon(Index, bool),
    /// A node is drained, with an optional deadline in milliseconds.
    Drain(Index, Option<u64>),
    CancelDrain(Index),
    /// An agent registers again in another rack.
    ChangeRack(Index, usize),
    Advance(u64),
    AllowPreemption(bool),
}

/// Drain deadlines in milliseconds.
const DEADLINES: [Option<u64>; 4] = [None, Some(0), Some(30_000), Some(100_000)];

/// Configures the number of histories. `PROPTEST_CASES` overrides `default_cases`.
pub fn cases(default_cases: u32) -> ProptestConfig {
    let is_overridden = std::env::var_os("PROPTEST_CASES").is_some();
    if is_overridden { ProptestConfig::default() } else { ProptestConfig::with_cases(default_cases) }
}

/// Histories of small clusters.
pub fn histories() -> impl Strategy<Value = History> {
    histories_from(1..13, jobs(), steps(), 4..24)
}

/// Longer histories of clusters with too little capacity.
pub fn crowded_histories() -> impl Strategy<Value = History> {
    let jobs = (jobs(), 3u64..8).prop_map(|(job, times)| job.grown(times));
    let steps = prop_oneof![
        3 => steps(),
        3 => any::<Index>().prop_map(Step::Put),
        2 => Just(Step::RunAgents(None)),
        1 => Just(Step::Advance(40_000)),
    ];
    histories_from(1..5, jobs, steps, 12..40)
}

/// Histories that begin with healthy services, so that deployments and drains have allocations to replace.
pub fn rollout_histories() -> impl Strategy<Value = History> {
    use DeploymentAction::{Fail, Pause, Promote, Resume};
    let which = any::<Index>;
    let kinds = select(vec![JobType::Service, JobType::Service, JobType::System]);
    let jobs = (jobs(), kinds, 1u64..4).prop_map(|(job, kind, times)| job.of_kind(kind).grown(times));
    let actions = select(vec![Promote, Pause, Resume, Fail]);
    let steps = prop_oneof![
        10 => steps(),
        10 => Just(Step::Progress),
        3 => which().prop_map(Step::Redeploy),
        1 => (which(), proptest::bool::weighted(0.3)).prop_map(|(at, at_once)| Step::RestartJob(at, at_once)),
        2 => (which(), actions).prop_map(|(at, action)| Step::ChangeDeployment(at, action)),
    ];
    (histories_from(2..7, jobs, steps, 15..45), vec(which(), 1..4)).prop_map(|(mut history, first)| {
        let start = first.into_iter().map(Step::Put).chain([Step::Progress, Step::Progress]);
        history.steps.splice(..0, start);
        history
    })
}

/// Histories of small clusters that have enough capacity for most jobs.
pub fn uncrowded_histories() -> impl Strategy<Value = History> {
    prop_oneof![histories(), rollout_histories()]
}

/// Histories of small clusters of any kind.
pub fn any_histories() -> impl Strategy<Value = History> {
    prop_oneof![histories(), crowded_histories(), rollout_histories()]
}

/// Histories of clusters so large that the scheduler does not scan every node.
pub fn large_histories() -> impl Strategy<Value = History> {
    histories_from(65..200, jobs(), steps(), 4..10)
}

fn histories_from(
    count: Range<usize>,
    jobs: impl Strategy<Value = JobParams>,
    steps: impl Strategy<Value = Step>,
    length: Range<usize>,
) -> impl Strategy<Value = History> {
    let parts =
        (nodes(count), vec(jobs, JOBS), proptest::bool::weighted(0.8), any::<bool>(), vec(steps, length));
    parts.prop_map(|(nodes, mut jobs, preemption, packs, steps)| {
        // Other jobs depend on the first job, so it must not be a system job.
        if jobs[0].kind.is_per_node() {
            jobs[0].kind = JobType::Service;
        }
        History { nodes, jobs, preemption, packs, steps }
    })
}

fn steps() -> impl Strategy<Value = Step> {
    let which = any::<Index>;
    let ends = prop_oneof![
        Just(ExitReason::Exit(1)),
        Just(ExitReason::Exit(0)),
        Just(ExitReason::StartFailed {
            step: "exec".into(),
            errno: 2,
            message: "no such file".into(),
            job_fault: true
        }),
    ];
    prop_oneof![
        6 => which().prop_map(Step::Put),
        1 => (which(), jobs()).prop_map(|(at, job)| Step::Change(at, job)),
        2 => (which(), 0u32..9).prop_map(|(at, count)| Step::Scale(at, count)),
        1 => which().prop_map(Step::Stop),
        4 => proptest::option::of(which()).prop_map(Step::RunAgents),
        2 => (which(), ends).prop_map(|(at, reason)| Step::Exit(at, reason)),
        1 => which().prop_map(Step::Restart),
        1 => (which(), proptest::option::of(which())).prop_map(|(at, to)| Step::RebindVolume(at, to)),
        2 => which().prop_map(Step::Lose),
        2 => (which(), any::<bool>()).prop_map(|(at, with_all)| Step::Return(at, with_all)),
        2 => (which(), any::<bool>()).prop_map(|(at, is_cordoned)| Step::Cordon(at, is_cordoned)),
        2 => (which(), select(DEADLINES.to_vec())).prop_map(|(at, deadline)| Step::Drain(at, deadline)),
        1 => which().prop_map(Step::CancelDrain),
        1 => (which(), 0usize..4).prop_map(|(at, rack)| Step::ChangeRack(at, rack)),
        3 => select(vec![500u64, 2_000, 20_000, 40_000]).prop_map(Step::Advance),
        1 => proptest::bool::weighted(0.7).prop_map(Step::AllowPreemption),
    ]
}

impl History {
    /// Plays the history with a decision after each step. Reservations are updated before a decision, at most
    /// every two seconds. `check` receives the world before the decision, the decision, and the world after
    /// it.
    pub fn play(
        &self,
        mut check: impl FnMut(&World, &Decision, &World) -> Result<(), TestCaseError>,
    ) -> Result<(), TestCaseError> {
        let mut world = World::new();
        for (number, node) in self.nodes.iter().enumerate() {
            world.register(node.identity(number as u64), vec![]);
        }
        world.allow_preemption(self.preemption);
        world.set_placement(server_core::state::Strategy::ALL[usize::from(self.packs)]);
        for step in &self.steps {
            self.apply_step(step, &mut world);
            world.update_reservations();
            let mut after = world.clone();
            let decision = after.decide_and_apply();
            check(&world, &decision, &after)?;
            world = after;
        }
        Ok(())
    }

    /// Plays the history and returns the final world.
    pub fn final_world(&self) -> World {
        let mut end = World::new();
        self.play(|_, _, after| {
            end = after.clone();
            Ok(())
        })
        .unwrap();
        end
    }

    fn apply_step(&self, step: &Step, world: &mut World) {
        match step {
            Step::Put(at) => {
                let number = at.index(JOBS);
                world.put(self.jobs[number].job(number));
            }
            Step::Change(at, job) => {
                let number = at.index(JOBS);
                world.put(job.of_kind(self.jobs[number].kind).job(number));
            }
            Step::Scale(at, count) => {
                let number = at.index(JOBS);
                world.put(self.jobs[number].scaled(*count).job(number));
            }
            Step::Stop(at) => drop(world.apply(Kind::StopJob { key: key(at.index(JOBS)), purge: false })),
            Step::RebindVolume(at, to) => {
                let to = to.map(|to| node_id(to.index(self.nodes.len()) as u64));
                world.apply(Kind::RebindVolume { key: key(at.index(JOBS)), group: None, index: None, to });
            }
            Step::RunAgents(idle) => {
                let idle = idle.map(|at| node_id(at.index(self.nodes.len()) as u64));
                world.run_agents(|alloc| Some(alloc.node) != idle);
            }
            Step::Progress => {
                world.run_agents(|_| true);
                world.advance(3000);
            }
            Step::Redeploy(at) | Step::RestartJob(at, _) | Step::ChangeDeployment(at, _) => {
                Self::apply_job_step(at, step, world);
            }
            Step::Exit(..) | Step::Restart(_) => self.apply_alloc_step(step, world),
            Step::Advance(ms) => world.advance(*ms),
            Step::AllowPreemption(is_on) => world.allow_preemption(*is_on),
            Step::Lose(at)
            | Step::Return(at, _)
            | Step::Cordon(at, _)
            | Step::Drain(at, _)
            | Step::CancelDrain(at)
            | Step::ChangeRack(at, _) => self.apply_node_step(at.index(self.nodes.len()), step, world),
        }
    }

    fn apply_job_step(at: &Index, step: &Step, world: &mut World) {
        let jobs = world.jobs();
        if jobs.is_empty() {
            return;
        }
        let key = at.get(&jobs).clone();
        match *step {
            Step::RestartJob(_, at_once) => drop(world.apply(Kind::RestartJob { key, group: None, at_once })),
            Step::ChangeDeployment(_, action) => {
                world.apply(Kind::ChangeDeployment { key, version: None, action });
            }
            _ => {
                let mut job = Job::clone(&world.state.jobs.get(&key).unwrap().current().job);
                for task in job.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
                    task.env.insert("REVISION".into(), world.state.revision.to_string());
                }
                world.put(job);
            }
        }
    }

    fn apply_alloc_step(&self, step: &Step, world: &mut World) {
        let running: Vec<_> =
            world.live().into_iter().filter(|alloc| alloc.state == AllocState::Running).collect();
        let (Step::Exit(at, _) | Step::Restart(at)) = step else { return };
        if running.is_empty() {
            return;
        }
        let id = running[at.index(running.len())].id;
        match step {
            Step::Exit(_, reason) => world.report_exit(id, reason.clone()),
            _ => drop(world.apply(Kind::RestartAlloc { alloc: id })),
        }
    }

    fn apply_node_step(&self, number: usize, step: &Step, world: &mut World) {
        let node = node_id(number as u64);
        let is_up = world.state.nodes.get(&node).is_some_and(|node| node.liveness == Liveness::Up);
        match step {
            Step::Lose(_) if is_up => world.lose(node),
            Step::Return(_, with_all) if !is_up => world.recover(node, *with_all),
            Step::Cordon(_, is_cordoned) => world.cordon(node, *is_cordoned),
            Step::Drain(_, deadline) => world.drain(node, deadline.map(Duration::from_millis)),
            Step::CancelDrain(_) => drop(world.apply(Kind::DrainNode { node, step: DrainStep::Cancel })),
            Step::ChangeRack(_, rack) if is_up => {
                let held = world.reported_allocs(node);
                world.register(self.nodes[number].in_rack(*rack).identity(number as u64), held);
            }
            _ => {}
        }
    }
}
