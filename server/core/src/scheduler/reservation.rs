//! Reserves a node for a job that has waited long, so that smaller jobs cannot starve it.
//!
//! A node is reserved only if enough of its allocations will end by themselves or are already stopping. The
//! node with the smallest shortfall is chosen. Nothing else is placed there, so the shortfall only shrinks.
//! The reservation moves if another node gets closer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proto::ids::{JobKey, NodeId};
use proto::model::{Desired, Resources};
use proto::time::Timestamp;

use super::SchedulerState;
use super::capacity::ProposedCapacity;
use super::colocation::{whole_job, whole_slot};
use super::filter::{FilterReason, Request};
use super::holds::{Holders, hold_job};
use super::precedence::Precedence;
use super::reconcile::{SlotRequest, only_nodes, reconcile};
use crate::fence::Fences;
use crate::state::{Alloc, JobRecord, Row, State};

/// How long a group must be blocked before a node is reserved for it.
const RESERVE_AFTER: Duration = Duration::from_secs(30);
/// One node may be reserved, plus one more per this many nodes. The limit exists because reserved capacity
/// stays idle.
const NODES_PER_RESERVATION: usize = 50;
/// The maximum number of jobs considered per update. The others follow once these are placed.
const MAX_JOBS_CONSIDERED: usize = 100;

/// The reserved nodes, each with the group that it is reserved for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Reservations {
    nodes: BTreeMap<NodeId, Reservation>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Reservation {
    job: Arc<JobKey>,
    group: String,
    precedence: Precedence,
    /// Allocations on the node were preempted for this group.
    is_preemption: bool,
}

impl Reservations {
    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Updates each reservation with its job's current priority.
    pub(super) fn refresh(&mut self, state: &State) {
        for reservation in self.nodes.values_mut() {
            if let Some(record) = state.jobs.get(&reservation.job) {
                reservation.precedence = Precedence::of(record);
            }
        }
    }

    /// Reserves a node on which allocations are preempted for `request`.
    pub(super) fn reserve(&mut self, node: NodeId, request: &Request) {
        self.nodes.insert(node, Reservation::new(request, true));
    }

    pub(super) fn is_for(&self, node: NodeId, request: &Request) -> bool {
        self.nodes.get(&node).is_some_and(|reservation| reservation.is_for(request))
    }

    /// Returns whether allocations on the node are being preempted for a different group.
    pub(super) fn is_preempting_for_other(&self, node: NodeId, request: &Request) -> bool {
        self.nodes.get(&node).is_some_and(|it| it.is_preemption && !it.is_for(request))
    }

    /// Returns the preemption reservations whose job is still blocked and whose node still has stopping
    /// allocations.
    fn pending_preemptions(&self, state: &State, waiting: &BTreeSet<JobKey>) -> Self {
        let has_stopping_allocs = |node: &NodeId| {
            let mut allocs = state.nodes.get(node).into_iter().flat_map(|node| state.allocs_on(node));
            allocs.any(|alloc| alloc.holds_resources && alloc.desired != Desired::Run)
        };
        let holds = |(node, reservation): &(&NodeId, &Reservation)| {
            reservation.is_preemption && waiting.contains(&*reservation.job) && has_stopping_allocs(node)
        };
        let nodes = self.nodes.iter().filter(holds).map(|(node, reservation)| (*node, reservation.clone()));
        Self { nodes: nodes.collect() }
    }

    /// Returns the job that the node is reserved for, unless `request` owns the reservation or takes
    /// precedence over it.
    pub(super) fn blocking(&self, node: NodeId, request: &Request) -> Option<&JobKey> {
        let reservation = self.nodes.get(&node)?;
        let comes_before =
            (request.precedence, &request.group) < (reservation.precedence, &reservation.group);
        (!reservation.is_for(request) && !comes_before).then_some(&*reservation.job)
    }
}

impl Reservation {
    fn new(request: &Request, is_preemption: bool) -> Self {
        let job = request.job.clone();
        Self { job, group: request.group.clone(), precedence: request.precedence, is_preemption }
    }

    fn is_for(&self, request: &Request) -> bool {
        self.job == request.job && self.group == request.group
    }
}

impl SchedulerState {
    #[must_use]
    pub fn has_reservations(&self) -> bool {
        !self.reservations.is_empty()
    }

    /// Returns the reserved nodes, each with its job and group.
    #[cfg(any(test, feature = "testing"))]
    pub fn reservations(&self) -> impl Iterator<Item = (NodeId, &JobKey, &str)> {
        self.reservations.nodes.iter().map(|(node, it)| (*node, &*it.job, it.group.as_str()))
    }

    /// Recomputes the reservations for the blocked jobs, and returns the nodes that are no longer reserved.
    ///
    /// Considers the first 100 jobs that have been blocked for 30 s. Each costs one scan of all nodes. The
    /// allocations of a sufficiently large node are scanned once per call.
    pub fn update_reservations(
        &mut self,
        state: &State,
        waiting: &BTreeSet<JobKey>,
        now: Timestamp,
    ) -> BTreeSet<NodeId> {
        let mut starving: Vec<&Arc<JobRecord>> = waiting
            .iter()
            .filter_map(|key| state.jobs.get(key))
            .filter(|record| record.groups.values().any(|group| is_starving(group.wait.as_ref(), now)))
            .collect();
        starving.sort_by_key(|record| Precedence::of(record));
        let mut reservations = self.reservations.pending_preemptions(state, waiting);
        let mut exiting = BTreeMap::new();
        let limit = 1 + state.nodes.len() / NODES_PER_RESERVATION + reservations.nodes.len();

        let mut capacity = ProposedCapacity::new(state);
        let mut holders = if starving.is_empty() { Holders::default() } else { Holders::new(state) };
        for record in starving.into_iter().take(MAX_JOBS_CONSIDERED) {
            holders.begin_job(record, self.preparations.as_ref(), &mut capacity, &mut self.feasibility_cache);

            for diff in reconcile(state, record, now, &Fences::default(), &mut self.feasibility_cache) {
                if reservations.nodes.len() >= limit {
                    break;
                }
                let wait = record.group(&diff.group).and_then(|group| group.wait.as_ref());
                if !diff.needs_capacity() || !is_starving(wait, now) {
                    continue;
                }
                let cache = &mut self.feasibility_cache;
                let (request, slots) = match diff.needs_node {
                    Some(cause) => {
                        (whole_job(state, record, (&diff.group, cause), cache), vec![whole_slot(record)])
                    }
                    None => (Request::new(state, record, &diff.group, cache), diff.place),
                };
                let Some(request) = request else { continue };
                if let Some(node) = closest(&capacity, &request, &slots, &reservations, &mut exiting) {
                    reservations.nodes.insert(node, Reservation::new(&request, false));
                }
            }

            hold_job(record, self.preparations.as_ref(), &mut capacity, &mut self.feasibility_cache);
        }
        let before = std::mem::replace(&mut self.reservations, reservations);
        before.nodes.into_keys().filter(|node| !self.reservations.nodes.contains_key(node)).collect()
    }
}

fn is_starving(wait: Option<&crate::state::Wait>, now: Timestamp) -> bool {
    wait.is_some_and(|wait| wait.count > 0 && now.since(wait.since) >= RESERVE_AFTER)
}

/// Returns the node with the smallest shortfall among those that will eventually have enough capacity.
/// `exiting` caches [`exiting_resources`].
fn closest(
    capacity: &ProposedCapacity<'_>,
    request: &Request,
    slots: &[SlotRequest],
    reservations: &Reservations,
    exiting: &mut BTreeMap<NodeId, Resources>,
) -> Option<NodeId> {
    let only = only_nodes(slots);
    let state = capacity.state;
    // Filter by total size first. A job that is too large for every node may be blocked forever, so it must
    // be cheap to check.
    let large = capacity.table.all().filter(|(_, row)| row.schedulable && request.need.fits(row.total()));
    let selected = large.filter(|(_, row)| only.as_ref().is_none_or(|only| only.contains(&row.node)));
    let open = selected.filter(|(_, row)| !reservations.nodes.contains_key(&row.node));
    let lacking = open.filter(|(row_index, row)| {
        let reason = request.filter_reason(*row_index, row, capacity);
        matches!(reason, Some(FilterReason::Cpu | FilterReason::Memory))
    });
    let enough = lacking.filter(|(_, row)| {
        let freed = *exiting.entry(row.node).or_insert_with(|| exiting_resources(state, row.node));
        request.need.fits(row.free().plus(freed))
            && request.ports_will_be_free(row.node, capacity, |alloc| will_exit(state, alloc))
    });
    enough.map(|(_, row)| (shortfall(&row, request), row.node)).min().map(|(_, node)| node)
}

/// Returns the resources of a node's batch and stopping allocations.
fn exiting_resources(state: &State, id: NodeId) -> Resources {
    let Some(node) = state.nodes.get(&id) else { return Resources::default() };
    let ending = state.allocs_on(node).filter(|alloc| alloc.holds_resources && will_exit(state, alloc));
    ending.fold(Resources::default(), |sum, alloc| sum.plus(alloc.resources))
}

fn will_exit(state: &State, alloc: &Alloc) -> bool {
    alloc.desired != Desired::Run || state.spec_of(alloc).is_some_and(|group| group.kind.is_batch())
}

/// Returns a node's largest shortfall, in thousandths of the request.
fn shortfall(row: &Row, request: &Request) -> u64 {
    let permille = |free: u64, requested: u64| requested.saturating_sub(free) * 1000 / requested.max(1);
    let cpu = permille(row.cpu_millis.free, request.need.cpu_millis);
    cpu.max(permille(row.memory_bytes.free, request.need.memory_bytes))
}
