//! Checks the promises about data in long sequences of commands. The agents here respond at once, so a seed reaches
//! far more commands than in the simulation, which uses the same model.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{AllocId, NodeId, ServerId};
use proto::model::{AllocState, AllocStatus, DataIds, Desired, ExitReason, TaskExit, TaskPhase, TaskStatus};
use server_core::controllers::{AllocHealthController, Controller, DrainController};
use server_core::state::{Alloc, Kind};
use server_core::testing::{CLUSTER_EPOCH, World};
use support::rng::Rng;
use tests::volumes::{self, Bug, LAST_COPY, NEWEST_DATA, Storage, VOLUME};

use crate::runner::{SEEDS, env_number};

const STEPS: usize = 300;

struct Run {
    world: World,
    storage: Storage,
    rng: Rng,
    nodes: u64,
    /// The last report of each allocation that has not ended on its node.
    running: BTreeMap<AllocId, (NodeId, AllocStatus)>,
    trace: Vec<String>,
}

fn run(seed: u64, bug: Option<Bug>) -> Run {
    let nodes = 2 + seed % 3;
    let mut run = Run {
        world: World::new(nodes),
        storage: Storage::default(),
        rng: Rng::new(seed, "volumes"),
        nodes,
        running: BTreeMap::new(),
        trace: Vec::new(),
    };
    run.storage.bug = bug;
    volumes::jobs().into_iter().for_each(|kind| run.apply(kind));

    for _ in 0..STEPS {
        run.act();
        run.run_cluster();
        if run.storage.promises.violation.is_some() {
            break;
        }
    }
    run.world.check();
    run
}

impl Run {
    fn apply(&mut self, kind: Kind) {
        let outcome = self.world.apply(kind.clone()).outcome;
        self.storage.promises.applied(&kind, &outcome, &self.world.state);
        if !matches!(kind, Kind::Tick | Kind::PutHealth { .. }) {
            self.trace.push(format!("{:.400} -> {:.90}", format!("{kind:?}"), format!("{outcome:?}")));
        }
    }

    /// Takes one step of a transfer, sends a command, or injects a fault.
    fn act(&mut self) {
        let number = self.rng.below(self.nodes);
        let node = self.world.node(number);
        let state = &self.world.state;
        let is_idle =
            |node| state.nodes.is_up(node) && self.running.values().all(|(other, _)| *other != node);

        let kind = match self.rng.below(100) {
            0..2 => Some(Kind::EstablishLeadership {
                server: ServerId(1),
                boot_nonce: self.rng.next(),
                cluster_epoch: CLUSTER_EPOCH,
            }),
            2..5 => {
                self.trace.push(format!("n{number} is lost"));
                return self.world.lose(node);
            }
            5..25 if !state.nodes.is_up(node) => return self.bring_back(number),
            25..75 => self
                .storage
                .advance(state, &is_idle)
                .or_else(|| self.storage.random_command(state, &mut self.rng, &is_idle)),
            _ => self.storage.random_command(state, &mut self.rng, &is_idle),
        };
        kind.into_iter().for_each(|kind| self.apply(kind));
    }

    fn bring_back(&mut self, number: u64) {
        let node = self.world.node(number);
        let has_rebooted = self.rng.chance(500);
        self.trace.push(format!("n{number} returns, rebooted: {has_rebooted}"));

        let allocs = &self.world.state.allocs;
        self.running.retain(|id, (other, _)| {
            *other != node || (!has_rebooted && allocs.get(*id).is_some_and(|alloc| !alloc.is_terminal()))
        });
        let here = self.running.values().filter(|(other, _)| *other == node);
        self.world.register(number, here.map(|(_, status)| (CLUSTER_EPOCH, status.clone())).collect());
    }

    fn run_cluster(&mut self) {
        self.world.settle();
        let live = self.world.state.allocs.iter().filter(|(_, alloc)| !alloc.is_terminal());
        for alloc in live.map(|(_, alloc)| alloc.clone()).collect::<Vec<_>>() {
            if self.world.state.nodes.is_up(alloc.node) && self.rng.chance(700) {
                self.run_agent(&alloc);
            }
        }

        self.world.advance(3000);
        for controller in [&AllocHealthController as &dyn Controller, &DrainController] {
            for kind in controller.decide(&self.world.state, self.world.state.now).proposals {
                self.apply(kind);
            }
        }
        self.apply(Kind::Tick);
    }

    fn run_agent(&mut self, alloc: &Alloc) {
        let state = &self.world.state;
        let Some((record, spec)) = state.jobs.get(&alloc.job).zip(state.spec_of(alloc)) else { return };
        let mut data = DataIds::new();
        let mut exit = None;

        let next = match alloc.desired {
            Desired::Stop(_) => AllocState::Stopped,
            Desired::Run if alloc.is_held() => AllocState::Prepared,
            Desired::Run if spec.kind.is_batch() && self.rng.chance(200) => AllocState::Failed,
            Desired::Run if spec.kind.is_batch() => AllocState::Complete,
            Desired::Run => {
                let expected = state.expected_data(record, &alloc.group, spec, alloc.index, alloc.node);
                match self.storage.start(state, alloc.id, alloc.node, &expected) {
                    Ok(ids) => data = ids,
                    Err(fault) => exit = Some(ExitReason::data_fault(VOLUME, fault)),
                }
                if exit.is_some() { AllocState::Failed } else { AllocState::Running }
            }
        };
        if next == alloc.state {
            return;
        }

        self.trace.push(format!("{} on {} is {next:?}", alloc.name(), state.node_name(alloc.node)));
        let status = AllocStatus {
            data,
            ..AllocStatus::new(alloc.id, self.trace.len() as u64, next, vec![task(next, exit)])
        };
        self.running.insert(alloc.id, (alloc.node, status.clone()));
        self.running.retain(|_, (_, status)| !status.state.is_terminal());
        self.world.report_on(alloc.node, status);
    }
}

fn task(state: AllocState, exit: Option<ExitReason>) -> TaskStatus {
    let phase = match state {
        AllocState::Running => TaskPhase::Running,
        AllocState::Prepared => TaskPhase::Waiting,
        _ => TaskPhase::Ended,
    };
    TaskStatus {
        name: "main".into(),
        phase,
        attempt: 1,
        restart_attempt: 1,
        max_attempts: Some(1),
        pid: u32::from(state == AllocState::Running),
        started_at: None,
        last_exit: exit.map(|reason| TaskExit {
            reason,
            at: Default::default(),
            ran: Default::default(),
            tail: String::new(),
        }),
        health: None,
        templates_changed: false,
        kept_volumes: Vec::new(),
        oom_kills: None,
    }
}

#[test]
fn data_is_never_lost_silently() {
    let only = env_number("MJ_PROMISES_SEED");
    let seeds = only.map_or(0..env_number("MJ_PROMISES_SEEDS").unwrap_or(SEEDS), |seed| seed..seed + 1);
    let mut reached = BTreeSet::new();
    let mut failures = Vec::new();

    for seed in seeds {
        let Run { storage, trace, .. } = run(seed, None);
        if only.is_some() {
            println!("{}", trace.join("\n"));
        }
        failures.extend(
            storage.promises.violation.map(|found| format!("seed {seed}, {} steps: {found:?}", trace.len())),
        );
        reached.extend(storage.promises.reached);
    }

    assert!(failures.is_empty(), "set MJ_PROMISES_SEED to see the trace of a seed\n{}", failures.join("\n"));
    let all = ["accept", "move", "release", "removal without a question", "restore", "reverted restore"];
    assert!(only.is_some() || reached == all.into(), "the seeds reach only {reached:?}");
}

#[test]
fn every_injected_bug_breaks_its_promise() {
    for (bug, promise) in [
        (Bug::StartsWithoutVerifying, NEWEST_DATA),
        (Bug::MovesWithoutLastPass, NEWEST_DATA),
        (Bug::RemovesWithoutWarning, LAST_COPY),
        (Bug::RestoresWithoutOldCopy, LAST_COPY),
    ] {
        let mut violations = (0..SEEDS).filter_map(|seed| run(seed, Some(bug)).storage.promises.violation);
        assert!(violations.any(|(broken, _)| broken == promise), "{bug:?} is not detected");
    }
}
