//! Properties that hold for every decision.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proto::ids::NodeId;
use proto::model::Liveness;

use super::*;
use crate::state::{NodeRecord, Outcome, Plan};

/// A random cluster. A node is `(cpu, cordoned)` and a job is `(count, cpu, port)`, with CPU in units of 100
/// millicores.
#[derive(Clone, Debug)]
struct Scenario {
    nodes: Vec<(u64, bool)>,
    jobs: Vec<(u32, u64, Option<u16>)>,
    lost: Option<u64>,
}

fn scenarios() -> impl Strategy<Value = Scenario> {
    let nodes = proptest::collection::vec((1u64..40, proptest::bool::weighted(0.2)), 1..6);
    let jobs =
        proptest::collection::vec((0u32..7, 1u64..12, proptest::option::weighted(0.3, 80u16..83)), 1..6);
    (nodes, jobs, proptest::option::of(0u64..6)).prop_map(|(nodes, jobs, lost)| Scenario {
        nodes,
        jobs,
        lost,
    })
}

fn build(scenario: &Scenario) -> World {
    let mut world = World::new(0);
    for (number, (cpu, cordoned)) in scenario.nodes.iter().enumerate() {
        let mut identity = node_identity(number as u64);
        identity.capacity.cpu_millis = cpu * 100;
        world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
        if *cordoned {
            cordon(&mut world, number as u64);
        }
    }
    // Half of the jobs are already running, so there are allocations to keep and to stop.
    let half = scenario.jobs.len() / 2;
    for (number, wanted) in scenario.jobs.iter().enumerate().take(half) {
        world.put(job_of(number, *wanted));
    }
    world.settle_healthy();
    if let Some(lost) = scenario.lost.filter(|lost| *lost < scenario.nodes.len() as u64) {
        world.lose(world.node(lost));
    }
    for (number, wanted) in scenario.jobs.iter().enumerate() {
        let (count, cpu, port) = *wanted;
        world.put(job_of(number, (if number < half { count / 2 } else { count }, cpu, port)));
    }
    world
}

fn job_of(number: usize, (count, cpu, port): (u32, u64, Option<u16>)) -> Job {
    let job = with_resources(job(&format!("job{number}"), count), cpu * 100, 1 << 20);
    port.map_or(job.clone(), |port| on_port(job, port))
}

proptest! {
    #[test]
    fn plan_for_current_state_is_never_rejected(scenario in scenarios()) {
        let mut world = build(&scenario);
        let decision = decide(&world.state);
        let outcome = world.plan(decision.plan).outcome;
        prop_assert_eq!(outcome, Outcome::Planned { rejected: vec![] });
        prop_assert_eq!(world.state.check(), vec![]);
    }

    #[test]
    fn second_decision_proposes_nothing(scenario in scenarios()) {
        let mut world = build(&scenario);
        let first = decide(&world.state);
        prop_assert_eq!(&first, &decide(&world.state), "the same input produced a different decision");
        world.plan(first.plan);
        let again = decide(&world.state).plan;
        // A wait message may change because a port has a new holder, but no allocation moves.
        prop_assert_eq!((again.items, again.stops, again.updates), Default::default());
        world.settle();
    }

    #[test]
    fn placement_is_independent_of_later_jobs(scenario in scenarios()) {
        let world = build(&scenario);
        let keys: Vec<JobKey> = world.state.jobs.iter().map(|(key, _)| key.clone()).collect();
        for first in &keys {
            let alone = schedule(&world.state, std::slice::from_ref(first), world.state.now);
            let mut order = vec![first.clone()];
            order.extend(keys.iter().filter(|key| *key != first).rev().cloned());
            let among = schedule(&world.state, &order, world.state.now);
            let of_first = |decision: &Decision| {
                decision.placements.iter().filter(|placed| placed.job == *first).cloned().collect::<Vec<_>>()
            };
            prop_assert_eq!(of_first(&alone), of_first(&among));
            prop_assert_eq!(alone.blocked.contains(first), among.blocked.contains(first));
        }
    }

    #[test]
    fn placements_match_the_naive_ranking(scenario in scenarios()) {
        let mut world = build(&scenario);
        let placement = crate::state::Strategy::Pack;
        world.apply(Kind::PutSettings(crate::state::Settings { placement, ..Default::default() }));
        let mut naive = Naive::new(&world.state);
        for placed in decide(&world.state).placements {
            let ranks = naive.ranks(&placed.job, &placed.group);
            let best = ranks.iter().min().expect("a feasible node");
            let (copies, waste, _) = ranks.iter().find(|rank| rank.2 == placed.node).expect("it fits");
            // The node table has limited precision, so scores may differ by two thousandths.
            prop_assert!(*copies == best.0 && *waste <= best.1 + 2, "{}: {:?}", placed, ranks);
            naive.allocate(&placed.job, &placed.group, placed.node);
        }
    }

    #[test]
    fn waiting_groups_fit_nowhere_after_the_plan(scenario in scenarios()) {
        let mut world = build(&scenario);
        let decision = decide(&world.state);
        let Plan { waits, .. } = decision.plan.clone();
        world.plan(decision.plan);
        let mut naive = Naive::new(&world.state);
        for wait in waits.iter().filter(|wait| wait.count > 0) {
            prop_assert_eq!(naive.ranks(&wait.job, &wait.group), vec![], "{:?}", wait);
        }
    }
}

/// A naive reimplementation of node ranking with its own resource accounting.
struct Naive {
    state: State,
    free: BTreeMap<NodeId, (u64, u64)>,
    ports: BTreeMap<NodeId, Vec<u16>>,
    copies: BTreeMap<(JobKey, String, NodeId), u32>,
    /// The cluster's CPU and memory load at the time each group was first evaluated.
    loads: BTreeMap<(JobKey, String), (f64, f64)>,
}

impl Naive {
    fn new(state: &State) -> Self {
        let mut naive = Self {
            state: state.clone(),
            free: BTreeMap::new(),
            ports: BTreeMap::new(),
            copies: BTreeMap::new(),
            loads: BTreeMap::new(),
        };
        for (id, node) in state.nodes.iter() {
            let capacity = node.identity.capacity;
            naive.free.insert(*id, (capacity.cpu_millis, capacity.memory_bytes));
        }
        for (_, alloc) in state.allocs.iter().filter(|(_, alloc)| alloc.holds_resources) {
            let (cpu, memory) = naive.free[&alloc.node];
            let left = (cpu - alloc.resources.cpu_millis, memory - alloc.resources.memory_bytes);
            naive.free.insert(alloc.node, left);
            naive.ports.entry(alloc.node).or_default().extend(alloc.ports.iter().map(|(_, port)| *port));
            if !alloc.lost && !alloc.is_terminal() {
                let key = (alloc.job.as_ref().clone(), alloc.group.to_string(), alloc.node);
                *naive.copies.entry(key).or_default() += 1;
            }
        }
        naive
    }

    fn request_of(&self, job: &JobKey, group: &str) -> (Resources, Vec<u16>) {
        let group = &self.state.jobs.get(job).expect("job").current().job.groups[group];
        let fixed = group.ports.values().filter_map(|port| port.number);
        (group.resources(), fixed.collect())
    }

    /// Returns the rank of every feasible node. Nodes are ordered by fewest allocations of the group, then
    /// least waste, then lowest ID.
    fn ranks(&mut self, job: &JobKey, group: &str) -> Vec<(u32, u64, NodeId)> {
        let (request, ports) = self.request_of(job, group);
        let now = self.load();
        let load = *self.loads.entry((job.clone(), group.to_owned())).or_insert(now);
        let mut ranks = Vec::new();
        for (id, node) in self.state.nodes.iter() {
            let (cpu, memory) = self.free[id];
            let held = self.ports.get(id).cloned().unwrap_or_default();
            let up = node.liveness == Liveness::Up && node.eligibility == Eligibility::Eligible;
            let fits = request.cpu_millis <= cpu && request.memory_bytes <= memory;
            if !up || !fits || ports.iter().any(|port| held.contains(port)) {
                continue;
            }
            let full = |free: u64, all: u64, ask: u64| (all - free + ask) as f64 / all as f64;
            let capacity = node.identity.capacity;
            let cpu = full(cpu, capacity.cpu_millis, request.cpu_millis);
            let memory = full(memory, capacity.memory_bytes, request.memory_bytes);
            let share = |of: f64| (64.0 * of / load.0.max(load.1)).round() / 64.0;
            let imbalance = (cpu * share(load.1) - memory * share(load.0)).abs();
            let free = 2.0 - cpu - memory;
            let waste = (1000.0 * (free + 32.0 * (imbalance - 0.75 * free).max(0.0))) as u64;
            let copies = self.copies.get(&(job.clone(), group.to_owned(), *id)).copied().unwrap_or(0);
            ranks.push((copies, waste, *id));
        }
        ranks
    }

    /// Returns the cluster's CPU and memory utilization in thousandths, plus an offset of 50.
    fn load(&self) -> (f64, f64) {
        let nodes = || {
            let up = |node: &&NodeRecord| {
                node.liveness == Liveness::Up && node.eligibility == Eligibility::Eligible
            };
            self.state.nodes.iter().map(|(_, node)| &**node).filter(up)
        };
        let part = |all: fn(&NodeRecord) -> u64, free: &dyn Fn(&NodeRecord) -> u64| {
            let (all, free): (u64, u64) = (nodes().map(all).sum(), nodes().map(free).sum());
            (50 + ((all - free) * 1000).checked_div(all).unwrap_or(0)) as f64
        };
        let cpu = part(|node| node.identity.capacity.cpu_millis, &|node| self.free[&node.identity.id].0);
        let memory = part(|node| node.identity.capacity.memory_bytes, &|node| self.free[&node.identity.id].1);
        (cpu, memory)
    }

    fn allocate(&mut self, job: &JobKey, group: &str, node: NodeId) {
        let (request, ports) = self.request_of(job, group);
        let (cpu, memory) = self.free[&node];
        self.free.insert(node, (cpu - request.cpu_millis, memory - request.memory_bytes));
        self.ports.entry(node).or_default().extend(ports);
        *self.copies.entry((job.clone(), group.to_owned(), node)).or_default() += 1;
    }
}
