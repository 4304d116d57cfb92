//! Simulated agents and nodes: assignments, task failures, node loss and recovery.

use proto::ids::{AllocId, NodeId};
use proto::model::{
    AllocState, AllocStatus, Desired, Eligibility, ExitReason, Liveness, TaskExit, TaskPhase, TaskStatus,
};
use server_core::state::{Alloc, Kind, LivenessChange};

use crate::fleet::{DAY, Fleet, FleetEvent, HOUR, INCARNATION, MINUTE};

/// The mean time to failure of a service allocation.
const SERVICE_FAILS_MS: u64 = 40 * DAY;
/// The failure rate of batch allocations, in thousandths.
const BATCH_FAILS_PERMILLE: u64 = 15;
/// Node losses per thousand nodes and thousand minutes. Cordons have the same rate.
const NODE_FAULT_RATE: u64 = 10;
/// One node in this many flaps, `FLAP_RATE` times per thousand minutes.
const NODES_PER_FLAPPER: u64 = 400;
const FLAP_RATE: u64 = 50;

impl Fleet {
    /// Lets agents with new assignments apply them. Returns whether any allocation changed.
    pub fn run_agents(&mut self) -> bool {
        let pending = std::mem::take(&mut self.changed_nodes);
        let mut acted = false;
        for node in pending {
            let Some(record) = self.state.nodes.get(&node).filter(|node| node.liveness == Liveness::Up)
            else {
                continue;
            };
            let generation = record.generation;
            let allocs = record.allocs.iter().filter_map(|id| self.state.allocs.get(*id));
            let open: Vec<Alloc> = allocs.filter(|alloc| !alloc.is_terminal()).cloned().collect();
            let mut statuses = Vec::new();
            for alloc in open {
                match alloc.desired {
                    Desired::Run if alloc.is_held() => {
                        let is_new = alloc.state == AllocState::Pending;
                        statuses.extend(is_new.then(|| self.status(&alloc, AllocState::Prepared, None)));
                    }
                    Desired::Run if matches!(alloc.state, AllocState::Pending | AllocState::Prepared) => {
                        statuses.push(self.status(&alloc, AllocState::Running, None));
                        self.schedule_exit(&alloc);
                    }
                    Desired::Stop(_) => statuses.push(self.status(&alloc, AllocState::Stopped, None)),
                    Desired::Run => {}
                }
            }
            if !statuses.is_empty() {
                acted = true;
                self.apply(Kind::AllocStatus { node, generation, statuses });
            }
        }
        acted
    }

    fn status(&mut self, alloc: &Alloc, state: AllocState, reason: Option<ExitReason>) -> AllocStatus {
        self.reports += 1;
        let at = self.state.now;
        let last_exit =
            reason.map(|reason| TaskExit { reason, at, ran: Default::default(), tail: String::new() });
        let phase = match state {
            AllocState::Prepared => TaskPhase::Waiting,
            _ if state.is_terminal() => TaskPhase::Ended,
            _ => TaskPhase::Running,
        };
        let task = TaskStatus {
            name: alloc.group.to_string(),
            phase,
            attempt: 1,
            restart_attempt: 1,
            max_attempts: Some(4),
            pid: 1,
            started_at: None,
            last_exit,
            health: None,
            templates_changed: false,
            kept_volumes: Vec::new(),
            oom_kills: None,
        };
        AllocStatus::new(alloc.id, self.reports, state, vec![task])
    }

    fn schedule_exit(&mut self, alloc: &Alloc) {
        let has_an_end = self.state.jobs.get(alloc.job.as_ref()).is_some_and(|record| {
            let groups = &record.current().job.groups;
            groups.get(alloc.group.as_ref()).is_some_and(|group| group.kind.is_batch())
        });
        if has_an_end {
            let fails = self.rng.chance(BATCH_FAILS_PERMILLE);
            let ms = self.rng.within(10 * MINUTE, 8 * HOUR);
            self.schedule_after(ms, FleetEvent::Exit(alloc.id, !fails));
        } else {
            let ms = self.rng.below(2 * SERVICE_FAILS_MS);
            self.schedule_after(ms, FleetEvent::Exit(alloc.id, false));
        }
    }

    /// Reports an allocation's exit if it is still running. The exit is postponed while its node is down.
    pub fn report_exit(&mut self, id: AllocId, succeeded: bool) {
        let Some(alloc) = self.state.allocs.get(id).filter(|alloc| !alloc.is_terminal()).cloned() else {
            return;
        };
        let node = self.state.nodes.get(&alloc.node).unwrap();
        if node.liveness == Liveness::Down {
            self.schedule_after(10 * MINUTE, FleetEvent::Exit(id, succeeded));
            return;
        }
        let generation = node.generation;
        let (state, reason) = match succeeded {
            true => (AllocState::Complete, ExitReason::Exit(0)),
            false => (AllocState::Failed, ExitReason::Exit(1)),
        };
        self.stats.failures += u64::from(!succeeded);
        self.stats.completions += u64::from(succeeded);
        let status = self.status(&alloc, state, Some(reason));
        self.apply(Kind::AllocStatus { node: alloc.node, generation, statuses: vec![status] });
    }

    /// Randomly loses and cordons nodes.
    pub fn inject_node_faults(&mut self) {
        let nodes = self.size.nodes as u64;
        let permille = self.permille(NODE_FAULT_RATE);
        for _ in 0..nodes.div_ceil(1000) {
            if self.rng.chance(permille) {
                let node = self.some_node(nodes);
                let away = self.rng.within(MINUTE, 3 * HOUR);
                self.lose(node, away);
            }
            if self.rng.chance(permille) {
                let node = self.some_node(nodes);
                self.cordon(node, true);
                let after = self.rng.within(HOUR, 6 * HOUR);
                self.schedule_after(after, FleetEvent::Uncordon(node));
            }
        }
        // A fixed set of nodes flaps.
        let flap_chance = self.permille(FLAP_RATE);
        for number in 0..nodes.div_ceil(NODES_PER_FLAPPER) {
            if self.rng.chance(flap_chance) {
                let node = NodeId(1_000_000 + number * 7);
                let away = self.rng.within(MINUTE, 3 * MINUTE);
                self.stats.flaps += 1;
                self.lose(node, away);
            }
        }
    }

    fn some_node(&mut self, nodes: u64) -> NodeId {
        NodeId(1_000_000 + self.rng.below(nodes))
    }

    fn lose(&mut self, node: NodeId, away_ms: u64) {
        let record = self.state.nodes.get(&node).unwrap();
        if record.liveness == Liveness::Down {
            return;
        }
        let generation = record.generation;
        self.stats.losses += 1;
        self.apply(Kind::NodeLiveness(vec![LivenessChange { node, generation, liveness: Liveness::Down }]));
        let with_all = self.rng.chance(600);
        self.schedule_after(away_ms, FleetEvent::Recover(node, with_all));
    }

    /// Registers a lost node again. It keeps its allocations after a partition, and loses them after a
    /// reboot.
    pub fn recover(&mut self, node: NodeId, with_all: bool) {
        let record = self.state.nodes.get(&node).unwrap().clone();
        let allocs = record.allocs.iter().filter_map(|id| self.state.allocs.get(*id));
        let had: Vec<Alloc> = allocs
            .filter(|alloc| !alloc.is_terminal() && alloc.state != AllocState::Pending)
            .cloned()
            .collect();
        let kept = had.into_iter().filter(|_| with_all);
        let reported: Vec<_> = kept
            .map(|alloc| (INCARNATION, self.status(&alloc, alloc.state, None), alloc.resources))
            .collect();
        self.stats.returns += 1;
        let identity = record.identity.as_ref().clone();
        self.apply(Kind::RegisterNode { identity, reported, seen: None });
    }

    pub fn cordon(&mut self, node: NodeId, is_cordoned: bool) {
        self.stats.cordons += u64::from(is_cordoned);
        let eligibility = if is_cordoned { Eligibility::Cordoned } else { Eligibility::Eligible };
        self.apply(Kind::NodeEligibility { node, eligibility });
    }
}
