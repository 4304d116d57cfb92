//! Ranks the nodes on which a group has recently failed to start, and those with faulty links, below all others.
//!
//! They are not excluded, because the cause, such as a package upgrade or a registry outage, usually passes. Only
//! a colocated job that leaves its node because of a start failure skips them.
//! The failures are read from the terminal allocations, so garbage collection can only shorten the penalty.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::{AllocId, NodeId};

use crate::scheduler::filter::Request;
use crate::state::{Alloc, LinkFault, State};

/// How long a failure counts. Afterward the node is used again, so that the group does not stay unbalanced.
pub(in crate::scheduler) const MEMORY: Duration = Duration::from_hours(1);

/// The penalty of each node with a start failure. The node that was tried longest ago has the lowest one, so
/// that retries go through all nodes in turn.
#[derive(Default)]
pub(in crate::scheduler) struct Penalties(BTreeMap<NodeId, u32>);

impl Penalties {
    /// Finds the nodes on which the requested specification failed to start and has not been healthy since.
    pub(in crate::scheduler) fn for_start_failures(state: &State, request: &Request) -> Self {
        let Some(record) = state.jobs.get(&request.job) else { return Self::default() };
        let alloc = |id: &AllocId| {
            state.allocs.get(*id).filter(|it| *it.group == request.group && request.version.has_spec_of(it))
        };
        let is_recent =
            |alloc: &&Alloc| alloc.ended_at.is_some_and(|at| state.age_of(at, state.now) < MEMORY);
        let has_failed = |alloc: &&Alloc| alloc.failed_to_start() || record.records_start_failure(alloc);
        let failed = record.terminal.iter().filter_map(alloc).filter(has_failed);
        let mut failed: BTreeMap<NodeId, AllocId> =
            failed.filter(is_recent).map(|it| (it.node, it.id)).collect();
        if failed.is_empty() {
            return Self::default();
        }
        let mut latest = failed.clone();
        for alloc in record.terminal.iter().chain(&record.live).filter_map(alloc) {
            latest.entry(alloc.node).and_modify(|id| *id = alloc.id.max(*id));
            if alloc.healthy && failed.get(&alloc.node).is_some_and(|id| *id < alloc.id) {
                failed.remove(&alloc.node);
            }
        }
        let mut nodes: Vec<NodeId> = failed.into_keys().collect();
        nodes.sort_by_key(|node| latest.get(node));
        Self(nodes.into_iter().zip(1..).collect())
    }

    /// Adds the nodes on which the group could start, but may not be reachable.
    pub(super) fn with_link_faults(mut self, state: &State) -> Self {
        for node in
            state.nodes.with_link_fault().filter(|node| node.link_fault().is_some_and(LinkFault::moves_work))
        {
            self.0.entry(node.identity.id).or_insert(1);
        }
        self
    }

    pub(in crate::scheduler) fn into_nodes(self) -> impl Iterator<Item = NodeId> {
        self.0.into_keys()
    }

    /// Returns a node's penalty, which is 0 if the group has not failed to start there.
    pub(super) fn penalty(&self, node: NodeId) -> u32 {
        self.0.get(&node).copied().unwrap_or(0)
    }

    /// Records a placement on `node`, and returns its new penalty.
    pub(super) fn record_attempt(&mut self, node: NodeId) -> u32 {
        let highest = self.0.values().max().copied().unwrap_or(0);
        self.0.entry(node).and_modify(|penalty| *penalty = highest + 1);
        self.penalty(node)
    }
}
