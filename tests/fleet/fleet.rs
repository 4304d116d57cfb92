//! The simulation loop, which advances the clock in steps of minutes.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{AllocId, ClusterEpoch, NodeId, ServerId};
use proto::model::{NodeIdentity, Resources};
use proto::time::Timestamp;
use server_core::controllers::{AllocHealthController, Controller, GcController};
use server_core::state::{Applied, Changes, Command, Kind, Setting, SettingChange, SettingValue, State};
use support::rng::Rng;

use crate::leader::Leader;
use crate::stats::Stats;
use crate::workload::Workload;

pub const MINUTE: u64 = 60_000;
pub const HOUR: u64 = 60 * MINUTE;
pub const DAY: u64 = 24 * HOUR;
pub const INCARNATION: ClusterEpoch = ClusterEpoch(5);
/// The most rounds of scheduling and agent work per step.
const ROUNDS_PER_STEP: usize = 6;
/// The average number of allocations of a service job.
const PER_SERVICE: usize = 50;

/// The size and duration of a simulation.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub nodes: usize,
    /// The approximate number of concurrent allocations.
    pub allocs: usize,
    pub ms: u64,
    /// The length of one step.
    pub step_ms: u64,
    /// The interval between invariant checks.
    pub check_interval_ms: u64,
}

impl Size {
    pub const SMALL: Self =
        Self { nodes: 200, allocs: 2_000, ms: DAY, step_ms: 5 * MINUTE, check_interval_ms: 2 * HOUR };
    pub const FULL: Self =
        Self { nodes: 10_000, allocs: 100_000, ms: 7 * DAY, step_ms: MINUTE, check_interval_ms: 4 * HOUR };
}

/// A scheduled event.
#[derive(Clone, Debug)]
pub enum FleetEvent {
    /// An allocation exits, successfully (`true`) or not.
    Exit(AllocId, bool),
    /// A node returns, with (`true`) or without its allocations.
    Recover(NodeId, bool),
    Uncordon(NodeId),
    /// A finished batch job is purged.
    Purge(proto::ids::JobKey),
}

/// The simulated cluster.
pub struct Fleet {
    pub state: State,
    pub size: Size,
    pub now: u64,
    pub leader: Leader,
    pub stats: Stats,
    pub workload: Workload,
    pub rng: Rng,
    /// Nodes whose agents have new assignments.
    pub changed_nodes: BTreeSet<NodeId>,
    pub reports: u64,
    due: BTreeMap<(u64, u64), FleetEvent>,
    number: u64,
}

impl Fleet {
    pub fn new(size: Size, seed: u64) -> Self {
        let mut fleet = Self {
            state: State::default(),
            size,
            now: DAY,
            leader: Leader::default(),
            stats: Stats::default(),
            workload: Workload::new(size.allocs * 6 / 10 / PER_SERVICE, Rng::new(seed, "people")),
            rng: Rng::new(seed, "agents"),
            changed_nodes: BTreeSet::new(),
            reports: 0,
            due: BTreeMap::new(),
            number: 0,
        };
        fleet.apply(Kind::EstablishLeadership {
            server: ServerId(1),
            boot_nonce: 1,
            cluster_epoch: INCARNATION,
        });
        // The slots of the largest fleet need more addresses than the default range has.
        let value = SettingValue::Network("10.128.0.0/12".parse().expect("a network"));
        fleet.apply(Kind::SetSettings(vec![SettingChange { setting: Setting::ServiceRange, value }]));
        for number in 0..size.nodes {
            fleet.apply(Kind::RegisterNode { identity: machine(number), reported: vec![], seen: None });
        }
        fleet
    }

    /// Runs the simulation for its full duration.
    #[allow(
        clippy::print_stdout,
        reason = "the full simulation takes almost an hour, so it prints its progress"
    )]
    pub fn run(&mut self) {
        let (begin, mut check_at) = (self.now, self.now);
        while self.now < begin + self.size.ms {
            self.run_workload();
            self.process_due_events();
            self.inject_node_faults();
            self.settle();
            if self.now >= check_at {
                self.check_invariants();
                println!(
                    "{} h of {}: {}",
                    (self.now - begin) / HOUR,
                    self.size.ms / HOUR,
                    self.stats.brief()
                );
                check_at = self.now + self.size.check_interval_ms;
            }
            self.now = (self.now / self.size.step_ms + 1) * self.size.step_ms;
        }
        self.check_invariants();
    }

    pub fn apply(&mut self, kind: Kind) -> Applied {
        let applied = self.state.apply(Command::internal(Timestamp(self.now), kind));
        self.stats.commands += 1;
        let Changes { jobs, nodes, freed_nodes, .. } = applied.changes.clone();
        self.leader.dirty.extend(jobs);
        self.leader.gained.extend(freed_nodes);
        self.changed_nodes.extend(nodes.into_iter().map(|(node, _)| node));
        applied
    }

    /// Converts a rate per thousand minutes to a probability per step, in thousandths.
    pub const fn permille(&self, per_thousand_minutes: u64) -> u64 {
        per_thousand_minutes * self.size.step_ms / MINUTE
    }

    pub fn schedule_after(&mut self, after_ms: u64, due: FleetEvent) {
        self.number += 1;
        self.due.insert((self.now + after_ms, self.number), due);
    }

    /// Alternates between the leader and the agents until both are idle or the round limit is reached.
    /// Unfinished rollouts continue in the next step. The leader always runs last.
    fn settle(&mut self) {
        for _ in 0..ROUNDS_PER_STEP {
            let decided = self.decide();
            let acted = self.run_agents();
            if !decided && !acted && self.leader.is_idle(Timestamp(self.now)) {
                break;
            }
            // Advance far enough for blocked jobs to be retried and for running allocations to become
            // healthy.
            self.now += 1_100;
            for kind in AllocHealthController.decide(&self.state, Timestamp(self.now)).proposals {
                self.apply(kind);
            }
        }
        for kind in GcController.decide(&self.state, Timestamp(self.now)).proposals {
            self.apply(kind);
        }
        self.decide();
    }

    /// Processes the events that are due.
    fn process_due_events(&mut self) {
        while let Some(entry) = self.due.first_entry()
            && entry.key().0 <= self.now
        {
            match entry.remove() {
                FleetEvent::Exit(id, succeeded) => self.report_exit(id, succeeded),
                FleetEvent::Recover(node, with_all) => self.recover(node, with_all),
                FleetEvent::Uncordon(node) => self.cordon(node, false),
                FleetEvent::Purge(key) => drop(self.apply(Kind::StopJob { key, purge: true })),
            }
        }
    }
}

/// Returns the node with the given number. The fleet has mixed sizes, 40 racks and 3 zones.
pub fn machine(number: usize) -> NodeIdentity {
    const SIZES: [(u64, u64); 4] = [(16_000, 32), (16_000, 64), (32_000, 64), (64_000, 256)];
    let (cpu_millis, gib) = SIZES[number % SIZES.len()];
    let mut attributes = BTreeMap::from([("meta.rack".to_owned(), format!("r{}", number % 40))]);
    if number.is_multiple_of(5) {
        attributes.insert("meta.disk".into(), "ssd".into());
    }
    NodeIdentity {
        id: NodeId(1_000_000 + number as u64),
        name: format!("node-{number:05}"),
        machine_id: format!("machine-{number}"),
        boot_id: "first".into(),
        address: "10.0.0.1".into(),
        version: "0".into(),
        capacity: Resources { cpu_millis, memory_bytes: gib << 30 },
        attributes,
        failure_domain: Some(format!("zone-{}", number % 3)),
        leaving: None,
    }
}
