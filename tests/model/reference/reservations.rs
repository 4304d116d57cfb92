//! Node reservations for starving groups and for groups that preempt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::ids::{JobKey, NodeId, Revision};
use proto::model::{Desired, Group};
use server_core::state::{Alloc, JobRecord, State};

use super::capacity::{ClusterCapacity, NodeCapacity};
use super::holds::Holds;
use super::reconcile::SlotRequest;
use super::rules::Rules;
use super::{diff_of, present};

const STARVATION_THRESHOLD: Duration = Duration::from_secs(30);

/// The order of groups, smallest first: higher priority, then older job, then group name.
pub type Precedence = (u8, Revision, String);

/// The group that a node is reserved for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reservation {
    pub job: JobKey,
    pub group: String,
    precedence: Precedence,
    /// The reservation was made by preemption.
    by_preemption: bool,
}

/// The reservations by node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reservations(pub BTreeMap<NodeId, Reservation>);

pub fn precedence_of(record: &JobRecord, group: &str) -> Precedence {
    (u8::MAX - record.current().job.priority, record.created, group.to_owned())
}

impl Reservations {
    /// Returns the reservations with the jobs' current priorities.
    pub fn refreshed(&self, state: &State) -> Self {
        let mut now = self.clone();
        for reservation in now.0.values_mut() {
            if let Some(record) = state.jobs.get(&reservation.job) {
                reservation.precedence = precedence_of(record, &reservation.group);
            }
        }
        now
    }

    /// Returns the reservations for a priority above the given one.
    pub fn above(&self, priority: u8) -> Self {
        let mut higher = self.clone();
        higher.0.retain(|_, reservation| u8::MAX - reservation.precedence.0 > priority);
        higher
    }

    /// Reserves a node for a group that preempts on it.
    pub fn reserve(&mut self, node: NodeId, record: &JobRecord, group: &str) {
        self.0.insert(node, Reservation::of(record, group, true));
    }

    /// Returns whether the node is unreserved, reserved for this group, or reserved for a group of lower
    /// precedence.
    pub fn allow(&self, node: NodeId, record: &JobRecord, group: &str) -> bool {
        self.0.get(&node).is_none_or(|reservation| {
            reservation.is(record, group) || precedence_of(record, group) < reservation.precedence
        })
    }

    /// Returns whether another group is preempting on the node.
    pub fn is_preempted_by_other(&self, node: NodeId, record: &JobRecord, group: &str) -> bool {
        self.0
            .get(&node)
            .is_some_and(|reservation| reservation.by_preemption && !reservation.is(record, group))
    }

    pub fn is_for(&self, node: NodeId, record: &JobRecord, group: &str) -> bool {
        self.0.get(&node).is_some_and(|reservation| reservation.is(record, group))
    }
}

impl Reservation {
    fn of(record: &JobRecord, group: &str, preempts: bool) -> Self {
        let job = record.key.as_ref().clone();
        Self {
            job,
            group: group.to_owned(),
            precedence: precedence_of(record, group),
            by_preemption: preempts,
        }
    }

    fn is(&self, record: &JobRecord, group: &str) -> bool {
        self.job == *record.key && self.group == *group
    }
}

/// Recomputes the reservations. `waiting` holds the jobs that had unplaced allocations in the last decision.
pub fn update_reservations(state: &State, waiting: &BTreeSet<JobKey>, before: &Reservations) -> Reservations {
    // A preemption reservation lasts while its job waits and an allocation on the node is still stopping.
    let is_ending = |node: NodeId| {
        let mut allocs = state.allocs.iter().map(|(_, alloc)| alloc);
        allocs.any(|alloc| alloc.holds_resources && alloc.node == node && alloc.desired != Desired::Run)
    };
    let mut reserved = before.clone();
    reserved.0.retain(|node, reservation| {
        reservation.by_preemption && waiting.contains(&reservation.job) && is_ending(*node)
    });
    // Add reservations for starving groups in order of precedence.
    let most = reserved.0.len() + 1 + state.nodes.len() / 50;
    let mut groups: Vec<(Precedence, &JobRecord, &String)> = Vec::new();
    for record in waiting.iter().filter_map(|key| state.jobs.get(key)).filter(|record| !record.stopped) {
        let names = record.current().job.groups.keys();
        groups.extend(
            names
                .filter(|name| is_starving(state, record, name))
                .map(|name| (precedence_of(record, name), &**record, name)),
        );
    }
    groups.sort_by_key(|(precedence, ..)| precedence.clone());
    for (_, record, group) in groups {
        let requests = diff_of(state, record, group).requests;
        if reserved.0.len() < most && !requests.is_empty() {
            let node = closest(state, record, group, &requests, &reserved);
            reserved.0.extend(node.map(|node| (node, Reservation::of(record, group, false))));
        }
    }
    reserved
}

fn is_starving(state: &State, record: &JobRecord, group: &str) -> bool {
    let wait = record.group(group).and_then(|memory| memory.wait.as_ref());
    wait.is_some_and(|wait| wait.count > 0 && state.now.since(wait.since) >= STARVATION_THRESHOLD)
}

/// Returns the node with the smallest shortfall among those that will fit once their stopping and batch
/// allocations finish.
fn closest(
    state: &State,
    record: &JobRecord,
    group: &str,
    requests: &[SlotRequest],
    reserved: &Reservations,
) -> Option<NodeId> {
    let spec = &record.current().job.groups[group];
    let rules = Rules::of(record, group);
    let taken: Vec<NodeId> = present(state, record, group).map(|alloc| alloc.node).collect();

    let mut now = ClusterCapacity::of(state);
    let mut then = ClusterCapacity::without(state, |alloc| will_finish(state, alloc));
    Holds::new(state).begin_job(record, &mut [&mut now, &mut then]);

    let is_candidate = |node: &NodeId| {
        requests.iter().any(|request| request.only.is_none_or(|only| only == *node))
            && !reserved.0.contains_key(node)
            && !now.node(*node).has_enough(spec)
            && then.node(*node).fits(spec)
    };
    let nodes = rules.eligible_nodes(state, &taken).into_iter().filter(is_candidate);
    nodes.min_by_key(|node| (shortfall(now.node(*node), spec), *node))
}

/// Returns whether an allocation will finish without intervention, because it is stopping or belongs to a
/// batch group.
fn will_finish(state: &State, alloc: &Alloc) -> bool {
    let version = state.jobs.get(alloc.job.as_ref()).and_then(|record| record.version(alloc.version));
    let group = version.and_then(|version| version.job.groups.get(&*alloc.group));
    alloc.desired != Desired::Run || group.is_some_and(|group| group.kind.is_batch())
}

/// Returns the larger of the CPU and memory shortfalls, in thousandths of the request.
fn shortfall(capacity: &NodeCapacity, spec: &Group) -> u64 {
    let request = spec.resources();
    let missing = |request: u64, (all, taken): (u64, u64)| {
        (request + taken).saturating_sub(all) * 1000 / request.max(1)
    };
    missing(request.cpu_millis, capacity.cpu).max(missing(request.memory_bytes, capacity.memory))
}
