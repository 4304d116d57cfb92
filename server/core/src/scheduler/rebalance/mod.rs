//! Plans the moves of `minijob rebalance`, and finds the services whose copies share a node.
//!
//! The plan is a local search that ends when no single move is an improvement, so a second plan is empty.
//! `docs/design/scheduler.md` defines an improvement.

mod unit;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proto::ids::NodeId;

use super::capacity::ProposedCapacity;
use super::filter::cache::FeasibilityCache;
use super::score::load::load_on;
use crate::state::{Alloc, JobRecord, Obstacle, State, Strategy};
use unit::Unit;

/// The most copies that one plan moves. It limits the time of the search and the size of the command.
const MOVES_MAX: usize = 1000;
/// Two loads count as equal if they differ by less than this fraction of the higher one.
const TOLERANCE: u64 = 20;

#[derive(Debug, Default)]
pub struct RebalancePlan<'s> {
    pub moves: Vec<(&'s Alloc, NodeId)>,
    /// One allocation of each group that would move if it had no obstacle.
    pub left: Vec<(&'s Alloc, Obstacle)>,
}

/// Plans the moves that spread the copies of the selected jobs and, unless the cluster packs, even out the load.
/// All other jobs count toward the load and stay where they are.
#[must_use]
pub fn plan_rebalance<'s>(
    state: &'s State,
    is_selected: impl Fn(&JobRecord) -> bool,
    allow_downtime: bool,
) -> RebalancePlan<'s> {
    let mut cache = FeasibilityCache::default();
    let records = state.jobs.values().filter(|record| is_selected(record));
    let (mut units, blocked): (Vec<_>, Vec<_>) = records
        .flat_map(|record| Unit::all(state, record, &mut cache))
        .partition(|unit| unit.obstacle.as_ref().is_none_or(|it| !it.blocks(allow_downtime)));
    let mut search = Search::new(state);
    // Downtime is the last resort.
    units.sort_by_key(|unit| unit.obstacle.is_some());
    let harmless = units.partition_point(|unit| unit.obstacle.is_none());
    search.run(&mut units[..harmless]);
    search.run(&mut units);
    let left = blocked.into_iter().filter_map(|unit| {
        let from =
            unit.count_by_node().into_keys().find(|from| search.better_node(&unit, *from, true).is_some())?;
        let alloc = *unit.copies.iter().flatten().find(|alloc| alloc.node == from)?;
        let is_rebalancing = state.jobs.get(&alloc.job).is_some_and(|it| it.rebalance.is_active());
        (!is_rebalancing).then_some((alloc, unit.obstacle?))
    });
    RebalancePlan { left: left.collect(), moves: units.iter().flat_map(Unit::moves).collect() }
}

struct Search<'s> {
    state: &'s State,
    /// A move frees nothing here, because its old allocation runs until the new one is healthy.
    capacity: ProposedCapacity<'s>,
    /// The load of each node after all rollouts and planned moves. Batch allocations end, so they do not count.
    loads: BTreeMap<NodeId, u64>,
    moves: usize,
}

impl<'s> Search<'s> {
    fn new(state: &'s State) -> Self {
        let mut loads: BTreeMap<NodeId, u64> = state.nodes.iter().map(|(id, _)| (*id, 0)).collect();
        for record in state.jobs.values() {
            for alloc in state.live_allocs(record).filter(|it| it.is_active()) {
                let is_replaced =
                    record.replacement_of(&alloc.group, alloc.index).is_some_and(|it| it != alloc.id);
                if let Some(spec) = record.spec_of(alloc).filter(|spec| !spec.kind.is_batch() && !is_replaced)
                {
                    let node = record.rebalance.target_of(alloc.id).unwrap_or(alloc.node);
                    *loads.entry(node).or_default() += u64::from(load_on(state, node, spec.resources()));
                }
            }
        }
        Self { state, capacity: ProposedCapacity::new(state), loads, moves: 0 }
    }

    fn load(&self, node: NodeId) -> u64 {
        self.loads.get(&node).copied().unwrap_or(0)
    }

    /// Separates the copies of each unit first, because those moves are needed anyway and also shift load.
    fn run(&mut self, units: &mut [Unit<'s>]) {
        loop {
            let before = self.moves;
            for unit in units.iter_mut() {
                while self.separate(unit) {}
            }
            while self.relieve(units) {}
            if self.moves == before {
                return;
            }
        }
    }

    /// Moves one copy to a node with a better rank. Returns whether there was one.
    fn separate(&mut self, unit: &mut Unit<'s>) -> bool {
        let mut sources: Vec<(NodeId, u32)> = unit.count_by_node().into_iter().collect();
        sources.sort_by_key(|(node, copies)| Reverse((*copies, self.load(*node))));
        sources.into_iter().any(|(from, _)| self.try_move(unit, from, false))
    }

    /// Moves one copy off the most loaded node that can give one up. Returns whether there was one.
    fn relieve(&mut self, units: &mut [Unit<'s>]) -> bool {
        let schedulable = self.state.nodes.iter().filter(|(_, node)| node.is_schedulable());
        let mut sources: Vec<(u64, NodeId)> = schedulable.map(|(id, _)| (self.load(*id), *id)).collect();
        sources.sort_unstable();
        let lowest = sources.first().map_or(0, |(load, _)| *load);
        sources.into_iter().rev().any(|(load, from)| {
            let mut here: Vec<&mut Unit<'s>> =
                units.iter_mut().filter(|it| it.nodes.contains(&from)).collect();
            // A copy that already moves can change its target for free. Otherwise the best one halves the gap.
            here.sort_by_cached_key(|unit| {
                let stays =
                    unit.nodes.iter().zip(&unit.copies).all(|(at, copy)| *at != from || copy[0].node == from);
                (stays, (2 * unit.load_on(from)).abs_diff(load - lowest))
            });
            here.into_iter().any(|unit| self.try_move(unit, from, true))
        })
    }

    fn try_move(&mut self, unit: &mut Unit<'s>, from: NodeId, for_load: bool) -> bool {
        let to = self.better_node(unit, from, for_load).filter(|_| self.moves < MOVES_MAX);
        let Some((to, row)) = to.and_then(|to| Some((to, self.capacity.table.index_of(to)?))) else {
            return false;
        };
        self.capacity.take(row, to, &unit.request, None);
        unit.request.constraints.record_placement(self.state, to);
        self.loads.entry(from).and_modify(|load| *load = load.saturating_sub(unit.load_on(from)));
        *self.loads.entry(to).or_default() += unit.load_on(to);
        unit.nodes.iter_mut().filter(|node| **node == from).take(1).for_each(|node| *node = to);
        self.moves += 1;
        true
    }

    /// Returns the best node that has a better rank than `from`, or with `for_load` the same rank and clearly less load.
    fn better_node(&self, unit: &Unit<'_>, from: NodeId, for_load: bool) -> Option<NodeId> {
        let spreads = self.state.settings.placement == Strategy::Spread;
        let is_relief = |to: NodeId| {
            let gap = self.load(from).saturating_sub(self.load(to));
            // A gap of one copy would only change sides.
            gap > self.load(from) / TOLERANCE && gap > unit.load_on(from).max(unit.load_on(to)) * 5 / 4
        };
        let (own, options) = unit.options(from, &self.capacity);
        let better = options
            .into_iter()
            .filter(|(rank, to)| *rank < own || (*rank == own && for_load && spreads && is_relief(*to)));
        let usage = |to| if spreads { self.load(to) } else { u64::MAX - self.load(to) };
        better.min_by_key(|(rank, to)| (*rank, usage(*to), unit.load_on(*to))).map(|(_, to)| to)
    }
}

/// Returns a warning for each service of the job whose copies all run on one node, although the scheduler would
/// prefer another node for one of them. Says nothing while a rollout is changing their nodes.
#[must_use]
pub fn shared_node_warnings(state: &State, record: &JobRecord) -> Vec<String> {
    let (key, current) = (&record.key, record.current());
    let warning = |group: &String| {
        let mut nodes = state.active_allocs(record, group).map(|alloc| alloc.node);
        let node = nodes.next().filter(|first| nodes.all(|node| node == *first))?;
        let unit = Unit::new(state, record, group, &mut FeasibilityCache::default())
            .filter(|it| it.nodes.len() > 1)?;
        let (own, options) = unit.options(node, &ProposedCapacity::new(state));
        let (_, other) = options.into_iter().filter(|(rank, _)| *rank < own).min()?;
        let remedy = match &unit.obstacle {
            None => format!("; spread them with `minijob rebalance {key}`"),
            Some(Obstacle::Rollout) => return None,
            Some(obstacle) => {
                format!("; `minijob rebalance` leaves the service there, because {}", obstacle.describe(key))
            }
        };
        let (name, copies) = (proto::names::group_name(&key.to_string(), group), unit.nodes.len());
        let (node, other) = (state.node_name(node), state.node_name(other));
        Some(format!(
            "all {copies} copies of {name} run on node {node}, although {other} is eligible too{remedy}"
        ))
    };
    let is_exempt = current.job.colocate || current.deployment.is_timed() || state.nodes.len() < 2;
    let services = record.service_groups().filter(|(_, spec)| spec.count > 1 && !is_exempt);
    services.filter_map(|(group, _)| warning(group)).collect()
}
