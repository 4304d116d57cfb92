//! Node ranking. Nodes on which the group failed to start rank last. The other criteria in order are
//! weighted affinities and spreads, fewest allocations of the group
//! in the failure domain, fewest on the node, load or bin packing, and lowest node ID.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use jobspec::expr::{Expr, NodeAttributes, Path};
use proto::ids::{AllocId, NodeId};
use proto::model::{Eligibility, Group, Liveness};
use server_core::state::{Alloc, NodeRecord, State, Strategy};

use super::capacity::{ClusterCapacity, NodeCapacity};
use super::reconcile::SlotRequest;
use super::rules::{Rules, attribute};

/// The scale of weighted scores. A spread value at exactly its target share costs `weight * SCALE`.
const SCALE: i64 = 1000;

/// A node's score. Lower is better.
type Score = (Option<(usize, AllocId)>, i64, usize, usize, u64, NodeId);

/// How a group ranks nodes.
pub struct Ranking {
    group: Group,
    affinities: Vec<(Expr, i64)>,
    spreads: Vec<SpreadRule>,
    /// The group spreads over failure domains, because it has no explicit spread.
    by_domain: bool,
    /// The relative CPU and memory load; see [`shares`].
    shares: (i128, i128),
    /// The allocations of the group that do not count toward the load.
    leaving: Vec<Alloc>,
    /// The nodes on which the group failed to start, ordered by the number of the last choice that selected them and
    /// then by their latest allocation.
    failed: RefCell<BTreeMap<NodeId, (usize, AllocId)>>,
}

struct SpreadRule {
    path: Path,
    weight: i64,
    targets: BTreeMap<String, u8>,
    /// Values of fitting nodes that have no target. They split the remaining share evenly.
    others: BTreeSet<String>,
}

impl Ranking {
    /// `fitting` lists the nodes that fit the group's first allocation.
    pub fn of(
        state: &State,
        rules: &Rules,
        capacities: &ClusterCapacity,
        fitting: &[NodeId],
        leaving: Vec<Alloc>,
    ) -> Self {
        let shares = shares(state, rules, capacities);
        let group = rules.group.clone();
        let affinity =
            |one: &proto::model::Affinity| (Expr::parse(&one.when).unwrap(), i64::from(one.weight));
        let spread = |one: &proto::model::Spread| {
            let path: Path = one.over.parse().unwrap();
            let values = fitting.iter().filter_map(|node| attribute(state, *node, &path));
            let others = values.filter(|value| !one.targets.contains_key(value)).collect();
            SpreadRule { path, weight: i64::from(one.weight), targets: one.targets.clone(), others }
        };
        let has_domains = state.nodes.iter().any(|(_, node)| node.identity.failure_domain.is_some());
        let failed = fitting
            .iter()
            .filter_map(|node| Some((*node, (0, rules.last_attempt_after_failure(state, *node)?))));
        Self {
            failed: RefCell::new(failed.collect()),
            affinities: group.placement.affinities.iter().map(affinity).collect(),
            spreads: group.placement.spread.iter().map(spread).collect(),
            by_domain: group.placement.spread.is_empty() && group.count > 1 && has_domains,
            group,
            shares,
            leaving,
        }
    }

    /// Selects a node for one allocation: its required node, else the node where it was restarted, else the
    /// best node. The node where it failed is the last resort.
    pub fn choose(
        &self,
        state: &State,
        request: &SlotRequest,
        fitting: &[NodeId],
        taken: &[NodeId],
        capacities: &ClusterCapacity,
    ) -> Option<NodeId> {
        let node = self.best(state, request, fitting, taken, capacities)?;
        self.failed.borrow_mut().entry(node).and_modify(|order| order.0 = taken.len() + 1);
        Some(node)
    }

    fn best(
        &self,
        state: &State,
        request: &SlotRequest,
        fitting: &[NodeId],
        taken: &[NodeId],
        capacities: &ClusterCapacity,
    ) -> Option<NodeId> {
        if let Some(only) = request.only {
            return fitting.iter().copied().find(|node| *node == only);
        }
        if let Some(prefer) = request.prefer.filter(|node| fitting.contains(node)) {
            return Some(prefer);
        }
        let others = fitting.iter().copied().filter(|node| Some(*node) != request.avoid);
        let best = others.min_by_key(|node| self.score(state, *node, taken, capacities));
        best.or_else(|| request.avoid.filter(|node| fitting.contains(node)))
    }

    fn score(&self, state: &State, node: NodeId, taken: &[NodeId], capacities: &ClusterCapacity) -> Score {
        let attributes = NodeAttributes::new(&state.nodes.get(&node).unwrap().identity);
        let affinity: i64 =
            self.affinities.iter().filter(|one| one.0.matches(&attributes)).map(|one| one.1).sum();
        let spread: i64 = self.spreads.iter().map(|rule| self.cost(state, rule, node, taken)).sum();
        let on_node = taken.iter().filter(|other| **other == node).count();
        let domain = attribute(state, node, &Path::failure_domain()).filter(|_| self.by_domain);
        // A node without a failure domain counts as its own domain.
        let in_domain = domain.map_or(on_node, |domain| {
            let is_there = |other: &&NodeId| {
                attribute(state, **other, &Path::failure_domain()).as_ref() == Some(&domain)
            };
            taken.iter().filter(is_there).count()
        });
        let failed = self.failed.borrow().get(&node).copied();
        let usage = match state.settings.placement {
            Strategy::Spread => self.load(node, capacities),
            Strategy::Pack => self.waste(node, capacities),
        };
        (failed, spread - SCALE * affinity, in_domain, on_node, usage, node)
    }

    /// Returns the reserved fractions of CPU and memory before the placement, in units of 2^-20. Each allocation adds
    /// 64 millicores and 64 MiB, and the node itself adds one of each. A node with leaving allocations wins a tie.
    fn load(&self, node: NodeId, capacities: &ClusterCapacity) -> u64 {
        let NodeCapacity { cpu, memory, allocs, .. } = *capacities.node(node);
        let load = |cpu_millis: u64, memory_bytes: u64, overhead: u64| {
            ((cpu_millis + overhead) << 20) / cpu.0 + ((memory_bytes + (overhead << 20)) << 20) / memory.0
        };
        let leaving = self.leaving.iter().filter(|alloc| alloc.node == node);
        let leaving: u64 =
            leaving.map(|it| load(it.resources.cpu_millis, it.resources.memory_bytes, 64)).sum();
        let all = load(cpu.1.min(cpu.0), memory.1.min(memory.0), 64 * allocs as u64 + 1);
        all.saturating_sub(if leaving > 0 { leaving + 4 } else { 0 })
    }

    /// Returns the spread penalty of a node. It grows with the value's allocations and equals the weight at
    /// the target share.
    fn cost(&self, state: &State, rule: &SpreadRule, node: NodeId, taken: &[NodeId]) -> i64 {
        let named: i64 = rule.targets.values().map(|percent| i64::from(*percent)).sum();
        // Values without a share are treated as having a very small one.
        let share_of_others = ((100 - named).max(1), 100 * rule.others.len().max(1) as i64);
        let cost = |count: i64, (share, of): (i64, i64)| {
            rule.weight * SCALE * count * of / (share * i64::from(self.group.count.max(1)))
        };
        let Some(value) = attribute(state, node, &rule.path) else {
            // A node without the attribute costs twice as much as a full value, or as one allocation if that
            // exceeds the share.
            return 2 * cost(1, share_of_others).max(rule.weight * SCALE);
        };
        let count =
            taken.iter().filter(|other| attribute(state, **other, &rule.path).as_ref() == Some(&value));
        let count = count.count() as i64 + 1;
        cost(count, rule.targets.get(&value).map_or(share_of_others, |percent| (i64::from(*percent), 100)))
    }

    /// Returns the free capacity after placement plus 32 times the stranded capacity, in thousandths.
    /// Stranded capacity is the imbalance between CPU and memory use beyond three quarters of the free
    /// capacity.
    fn waste(&self, node: NodeId, capacities: &ClusterCapacity) -> u64 {
        let (capacity, requested) = (capacities.node(node), self.group.resources());
        // CPU use is `a / d` and memory use is `b / d`. Shares are in sixty-fourths.
        let d = i128::from(capacity.cpu.0) * i128::from(capacity.memory.0);
        let a = i128::from(capacity.cpu.1 + requested.cpu_millis) * i128::from(capacity.memory.0);
        let b = i128::from(capacity.memory.1 + requested.memory_bytes) * i128::from(capacity.cpu.0);
        let (cpu, memory) = self.shares;
        let imbalance = (a * memory - b * cpu).abs();
        let free = 64 * (2 * d - a - b);
        ((1000 * free + 1000 * (32 * imbalance - 24 * free).max(0)) / (64 * d)) as u64
    }
}

/// Returns the CPU and memory utilization of the group's eligible nodes, scaled so that the larger is 64.
/// Each utilization is first raised by 50 thousandths.
fn shares(state: &State, rules: &Rules, capacities: &ClusterCapacity) -> (i128, i128) {
    let takes_work =
        |node: &NodeRecord| node.liveness == Liveness::Up && node.eligibility == Eligibility::Eligible;
    let nodes = state.nodes.iter().filter(|(_, node)| takes_work(node) && rules.allow_class(&node.identity));
    let capacities: Vec<_> = nodes.map(|(id, _)| capacities.node(*id)).collect();
    let used = |of: &dyn Fn(&NodeCapacity) -> (u64, u64)| {
        let used: u64 = capacities.iter().map(|capacity| of(capacity).1.min(of(capacity).0)).sum();
        let all: u64 = capacities.iter().map(|capacity| of(capacity).0).sum();
        50 + if all == 0 { 0 } else { i128::from(used) * 1000 / i128::from(all) }
    };
    let (cpu, memory) = (used(&|capacity| capacity.cpu), used(&|capacity| capacity.memory));
    let most = cpu.max(memory);
    let share = |of: i128| (2 * 64 * of + most) / (2 * most);
    (share(cpu), share(memory))
}
