//! The things that a rebalance moves, and how well each node suits them.

use std::collections::BTreeMap;

use proto::ids::NodeId;

use crate::scheduler::capacity::ProposedCapacity;
use crate::scheduler::colocation::whole_job;
use crate::scheduler::filter::Request;
use crate::scheduler::filter::cache::FeasibilityCache;
use crate::scheduler::filter::constraints::ConstraintViolation;
use crate::scheduler::score::WEIGHT;
use crate::scheduler::score::load::load_on;
use crate::scheduler::score::penalties::Penalties;
use crate::state::{Alloc, JobRecord, MoveCause, Obstacle, State};

/// The scheduler's criteria that precede the load: the affinity and spread cost, and the number of other copies in
/// the failure domain and on the node. Lower is better.
pub(super) type Rank = (i64, u32, u32);

/// A service group, or a whole colocated job, which has one copy.
pub(super) struct Unit<'s> {
    state: &'s State,
    pub(super) request: Request,
    pub(super) copies: Vec<Vec<&'s Alloc>>,
    /// The node of each copy after the moves that are planned so far.
    pub(super) nodes: Vec<NodeId>,
    pub(super) obstacle: Option<Obstacle>,
}

impl<'s> Unit<'s> {
    /// Returns the units of a job that have allocations.
    pub(super) fn all(state: &'s State, record: &'s JobRecord, cache: &mut FeasibilityCache) -> Vec<Self> {
        let groups = record.service_groups().take(if record.current().job.colocate { 1 } else { usize::MAX });
        groups.filter_map(|(group, _)| Self::new(state, record, group, cache)).collect()
    }

    pub(super) fn new(
        state: &'s State,
        record: &'s JobRecord,
        group: &'s str,
        cache: &mut FeasibilityCache,
    ) -> Option<Self> {
        let occupants = |group: &'s str| state.active_allocs(record, group).filter(|it| it.is_occupant());
        let (mut request, copies): (_, Vec<Vec<_>>) = if record.current().job.colocate {
            let allocs = record.service_groups().flat_map(|(group, _)| occupants(group));
            (whole_job(state, record, (group, MoveCause::Rebalance), cache)?, vec![allocs.collect()])
        } else {
            (Request::new(state, record, group, cache)?, occupants(group).map(|it| vec![it]).collect())
        };
        request.impaired.extend(Penalties::for_start_failures(state, &request).into_nodes());
        let nodes: Vec<NodeId> = copies.iter().filter_map(|allocs| Some(allocs.first()?.node)).collect();
        let obstacle = state.move_obstacle(record, group);
        (!nodes.is_empty()).then_some(Self { state, request, copies, nodes, obstacle })
    }

    pub(super) fn load_on(&self, node: NodeId) -> u64 {
        self.copies[0].iter().map(|alloc| u64::from(load_on(self.state, node, alloc.resources))).sum()
    }

    pub(super) fn count_by_node(&self) -> BTreeMap<NodeId, u32> {
        let mut counts = BTreeMap::new();
        self.nodes.iter().for_each(|node| *counts.entry(*node).or_default() += 1);
        counts
    }

    /// Returns the rank of `from` for one of its copies, and the other nodes that can take the copy with theirs.
    pub(super) fn options(
        &self,
        from: NodeId,
        capacity: &ProposedCapacity<'_>,
    ) -> (Rank, Vec<(Rank, NodeId)>) {
        let (state, request, table) = (self.state, &self.request, &capacity.table);
        let class_of = |node| state.nodes.class_of(node).unwrap_or_default();
        let mut others = self.count_by_node();
        others.entry(from).and_modify(|count| *count -= 1);
        let mut spreads = request.spreads(state, std::iter::empty());
        for (node, count) in &others {
            let values = spreads.values(state, class_of(*node), *node);
            (0..*count).for_each(|_| spreads.take(&values));
        }
        let mut fitting = Vec::new();
        for (index, row) in table.all().filter(|(_, row)| row.schedulable) {
            // The shares of a spread must not change with the moves, or they would never end.
            let violation = request.constraints.violation(state, table.class(index), row.node);
            if violation.is_none_or(|it| it == ConstraintViolation::SameValue) {
                spreads.add_feasible(&spreads.values(state, table.class(index), row.node));
            }
            fitting.extend((row.node != from && request.fits(index, capacity)).then_some(row.node));
        }
        let rank = |node: NodeId| {
            let (class, on_node) = (class_of(node), others.get(&node).copied().unwrap_or(0));
            let values = spreads.values(state, class, node);
            let cost = spreads.cost(&values) - WEIGHT * request.constraints.affinity(state, class, node);
            (cost, spreads.in_domain(&values).unwrap_or(on_node), on_node)
        };
        (rank(from), fitting.into_iter().map(|node| (rank(node), node)).collect())
    }

    /// Returns the allocations that must move, with their nodes. The copies are interchangeable, so a copy stays
    /// if its node is to have one.
    pub(super) fn moves(&self) -> Vec<(&'s Alloc, NodeId)> {
        let (mut free, mut leaving) = (self.nodes.clone(), Vec::new());
        for copy in &self.copies {
            match free.iter().position(|node| *node == copy[0].node) {
                Some(at) => _ = free.remove(at),
                None => leaving.push(copy),
            }
        }
        leaving.into_iter().zip(free).flat_map(|(copy, to)| copy.iter().map(move |it| (*it, to))).collect()
    }
}
