//! Chooses the node of a colocated job, and holds capacity there for the groups that have not started yet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::NodeId;
use proto::model::{Group, Job, JobType, Resources, Task};
use proto::time::Timestamp;

use super::capacity::ProposedCapacity;
use super::decision::PlacementInfo;
use super::explain::volumes::explain_unplaced_slots;
use super::filter::Request;
use super::filter::cache::FeasibilityCache;
use super::filter::constraints::ConstraintViolation;
use super::preparation::PlannedMove;
use super::reconcile::{GroupDiff, SlotRequest};
use super::score::Candidates;
use super::score::load::DepartingLoad;
use super::score::penalties::Penalties;
use crate::state::{JobRecord, MoveCause, RolloutStep, State, VersionRecord, reruns_after_move};

/// The time between two checks that a node which is preparing a job can still take it.
const TARGET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The number of allocations of a group that need room, and the version that they receive.
type Demand<'r> = Vec<(&'r String, &'r Arc<VersionRecord>, u32)>;

pub(super) enum Search {
    /// The job has this node after the decision, or once that node has prepared it.
    Found(Option<NodeId>),
    /// The job keeps this node until another one fits.
    Stays(Option<NodeId>),
    /// No node fits this request for the whole job.
    Failed(Box<Request>),
}

/// Finds a node if the job needs one, and changes `diffs` to start the job there, to move it, or to wait. With a
/// `planned` move, the job waits until its next node is prepared.
pub(super) fn find_node(
    state: &State,
    record: &JobRecord,
    diffs: &mut [GroupDiff],
    (mut planned, now): (Option<&mut PlannedMove>, Timestamp),
    capacity: &ProposedCapacity<'_>,
    cache: &mut FeasibilityCache,
) -> Search {
    let need = diffs.iter().enumerate().find_map(|(at, diff)| Some((at, diff.needs_node?)));
    let Some((at, cause)) = need else { return Search::Found(record.node) };
    let Some(mut whole) = whole_job(state, record, (&diffs[at].group, cause), cache) else {
        return Search::Found(record.node);
    };
    whole.impaired.extend(planned.iter().flat_map(|planned| planned.failed_nodes()));
    let mut slot = whole_slot(record);
    if cause == MoveCause::Rebalance {
        slot.only = record.rebalance.pending().next().map(|(_, it)| it.to);
    }
    let mut still_fits = |node: &NodeId| {
        let rest = merge(state, record, &whole.group, &missing(state, record, *node, &[]), cache);
        let row = capacity.table.index_of(*node);
        rest.zip(row).is_some_and(|(rest, row)| rest.for_held_slot().fits(row, capacity))
    };
    let best = |slot: SlotRequest| {
        let mut candidates =
            Candidates::collect(state, &whole, capacity, std::iter::empty(), DepartingLoad::default(), 1);
        Some(candidates.take_best(&mut whole.clone(), &mut capacity.clone(), &slot)?.choice.node)
    };
    let own = record.node.filter(|node| cause == MoveCause::Start && still_fits(node));
    // A node that has begun to pull the images remains the target, even if another one now scores higher.
    let target = planned.as_ref().and_then(|planned| planned.target).filter(|_| slot.only.is_none());
    let kept_target = target.and_then(|target| best(SlotRequest { only: Some(target), ..slot }));

    let Some(node) = own.or(kept_target).or_else(|| best(slot)) else {
        let retry_at = planned.as_mut().and_then(|planned| planned.give_up(now));
        let obstacle = planned.and_then(|planned| planned.obstacle.clone());
        if cause == MoveCause::Rebalance {
            diffs.iter_mut().for_each(|diff| diff.deferred.clear());
            let unavailable = || super::target_unavailable(state, &slot);
            diffs[at].steps.push(obstacle.map_or_else(unavailable, RolloutStep::FailRebalance));
            return Search::Found(record.node);
        }
        // Preemption would stop other jobs for one that may fail on their node too.
        if let Some(retry_at) = retry_at {
            diffs[at].wake_by(retry_at);
            keep_running(diffs, obstacle.as_deref());
            return Search::Stays(record.node);
        }
        if diffs.iter().all(|diff| diff.deferred.is_empty()) {
            return Search::Stays(record.node);
        }
        let causes = explain_unplaced_slots(&whole, capacity, &[slot]);
        let message = match cause {
            _ if slot.has_data => causes,
            MoveCause::Drain => {
                format!("its node is draining, and no other node fits the whole job: {causes}")
            }
            _ => format!("no node fits the whole job (`colocate`): {causes}"),
        };
        diffs.iter_mut().for_each(|diff| diff.block_deferred(&message));
        return Search::Failed(Box::new(whole));
    };
    let moves = record.node.is_some_and(|own| own != node);
    if let Some(planned) = planned.filter(|_| moves)
        && !planned.choose(node, now)
    {
        // The job has no allocation there yet, so a change of that node does not cause a decision.
        diffs[at].wake_by(now.plus(TARGET_CHECK_INTERVAL));
        report_if_slow(diffs, planned, &state.node_name(node), now);
        keep_running(diffs, planned.obstacle.as_deref());
        return Search::Found(Some(node));
    }

    for diff in diffs.iter_mut() {
        let deferred = std::mem::take(&mut diff.deferred);
        diff.place.extend(deferred.into_iter().map(|slot| SlotRequest { only: Some(node), ..slot }));
        if moves {
            // The move changes the slots, so the next decision starts over.
            diff.place.clear();
            diff.steps.clear();
        }
    }
    diffs[at].steps.extend(moves.then_some(RolloutStep::Move(node, cause)));
    Search::Found(Some(node))
}

/// Reports the wait for the node `target`. Most preparations find their images present, and end too soon for that.
fn report_if_slow(diffs: &mut [GroupDiff], planned: &PlannedMove, target: &str, now: Timestamp) {
    let is_slow = now.since(planned.chosen_at) >= TARGET_CHECK_INTERVAL;
    if is_slow && planned.obstacle.is_none() {
        let message = format!("waiting for node {target} to pull the images and check the tasks");
        diffs.iter_mut().for_each(|diff| diff.await_preparation(&message));
    }
}

/// Drops the placements that need another node. With an `obstacle`, they are reported as blocked.
fn keep_running(diffs: &mut [GroupDiff], obstacle: Option<&str>) {
    for diff in diffs {
        match obstacle {
            Some(obstacle) => diff.block_deferred(obstacle),
            None => diff.deferred.clear(),
        }
    }
}

/// Returns the slot that stands for the whole job.
pub(super) fn whole_slot(record: &JobRecord) -> SlotRequest {
    let only = record.data_nodes().first().copied();
    SlotRequest { only, has_data: only.is_some(), avoid: record.node, ..SlotRequest::new(0) }
}

/// Returns the request for everything that the job runs on a new node. It is made in the name of `group`.
pub(super) fn whole_job(
    state: &State,
    record: &JobRecord,
    (group, cause): (&str, MoveCause),
    cache: &mut FeasibilityCache,
) -> Option<Request> {
    let (current, is_afresh) = (record.current(), record.starts_afresh(cause));
    let mut demand = Demand::new();
    for (name, spec) in current.job.groups.iter().filter(|(_, spec)| !spec.kind.is_per_node()) {
        let reruns = is_afresh && reruns_after_move(&current.job, name, spec);
        let count = if reruns { record.count(name) } else { unfinished(record, name, spec) };
        if is_afresh {
            demand.push((name, current, count));
        } else {
            demand.extend(refills(record, name, count));
        }
    }
    let mut whole = merge(state, record, group, &demand, cache)?;
    if cause == MoveCause::StartFailure {
        // Each node is tried once, so a failure that affects all nodes does not keep the job moving.
        let requests = current.job.groups.keys().filter_map(|name| Request::new(state, record, name, cache));
        let failed = requests.flat_map(|request| Penalties::for_start_failures(state, &request).into_nodes());
        whole.impaired.extend(failed.chain(record.node));
    }
    Some(whole)
}

/// Counts the first `count` slots of a group by the version that they receive when they are empty.
fn refills<'r>(record: &'r JobRecord, name: &'r String, count: u32) -> Demand<'r> {
    let mut by_version = BTreeMap::new();
    for index in 0..count {
        let version = record.slot_version(name, index).unwrap_or(record.current());
        by_version.entry(version.version).or_insert((name, version, 0)).2 += 1;
    }
    by_version.into_values().collect()
}

/// Returns whether a node other than the job's own could take the job now, if it moved for `cause`.
pub(super) fn fits_another_node(
    state: &State,
    record: &JobRecord,
    cause: MoveCause,
    cache: &mut FeasibilityCache,
) -> bool {
    let Some(group) = record.current().job.groups.keys().next() else { return false };
    let Some(whole) = whole_job(state, record, (group, cause), cache) else { return false };

    let capacity = ProposedCapacity::new(state);
    let mut others = capacity.table.all().filter(|(_, row)| row.schedulable && Some(row.node) != record.node);
    others.any(|(index, _)| whole.fits(index, &capacity))
}

/// Why a node does not meet the placement rules of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mismatch {
    Excluded,
    /// Docker is unreachable while it restarts, which says nothing about the version.
    NoDocker,
}

pub(super) fn mismatch(state: &State, request: &Request, node: NodeId) -> Option<Mismatch> {
    let is_docker = |at| request.spec().all_constraints().nth(at) == Some(Group::DOCKER_CONSTRAINT);

    match request.constraints.violation(state, state.nodes.class_of(node)?, node)? {
        ConstraintViolation::SameValue => None,
        ConstraintViolation::Constraint(at) if is_docker(at) => Some(Mismatch::NoDocker),
        _ => Some(Mismatch::Excluded),
    }
}

/// Returns whether the placement rules of `group` in the current version exclude `node`.
pub(super) fn excludes(
    state: &State,
    record: &JobRecord,
    group: &str,
    node: NodeId,
    cache: &mut FeasibilityCache,
) -> bool {
    let request = Request::new(state, record, group, cache);
    request.is_some_and(|request| mismatch(state, &request, node) == Some(Mismatch::Excluded))
}

/// Holds the capacity for the job's empty slots on `node`, so that no other job takes it while they wait for a
/// dependency. `placed` are the job's placements in this decision.
pub(super) fn hold_capacity(
    state: &State,
    record: &JobRecord,
    (node, placed): (NodeId, &[PlacementInfo]),
    capacity: &mut ProposedCapacity<'_>,
    cache: &mut FeasibilityCache,
) {
    let demand = missing(state, record, node, placed);
    let Some((group, ..)) = demand.iter().find(|(.., count)| *count > 0 && !record.stopped) else { return };
    if let Some(rest) = merge(state, record, group, &demand, cache) {
        capacity.hold(node, rest);
    }
}

/// Returns the number of slots that have neither completed nor failed permanently.
pub(super) fn unfinished(record: &JobRecord, name: &str, spec: &Group) -> u32 {
    let ended = record.group(name).map_or(0, |group| {
        group.done.len() + group.failed.values().filter(|slot| slot.due.is_none()).count()
    });
    spec.count.saturating_sub(u32::try_from(ended).unwrap_or(u32::MAX))
}

/// Returns the slots that have no allocation on `node` yet.
fn missing<'r>(state: &State, record: &'r JobRecord, node: NodeId, placed: &[PlacementInfo]) -> Demand<'r> {
    let current = record.current();
    let mut demand = Demand::new();
    for (name, spec) in current.job.groups.iter().filter(|(_, spec)| !spec.kind.is_per_node()) {
        let occupants = record.filled.get(name.as_str()).into_iter().flat_map(imbl::OrdMap::values);
        let here = occupants.filter(|id| state.allocs.get(**id).is_some_and(|it| it.node == node)).count()
            + placed.iter().filter(|it| it.group == *name).count();
        let count = unfinished(record, name, spec).saturating_sub(u32::try_from(here).unwrap_or(u32::MAX));
        demand.push((name, record.slot_version(name, 0).unwrap_or(current), count));
    }
    demand
}

/// Builds the request of an imaginary group that has the resources, ports, volumes and placement rules of all of
/// `demand`. Filtering, scoring, preemption and explanations then treat the job like one allocation.
fn merge(
    state: &State,
    record: &JobRecord,
    name: &str,
    demand: &Demand<'_>,
    cache: &mut FeasibilityCache,
) -> Option<Request> {
    let mut all = Group::new(JobType::Service, BTreeMap::new());
    let (mut task, mut resources, mut ports) = (Task::new(""), Resources::default(), Vec::new());
    for (group, version, count) in demand.iter().filter(|(.., count)| *count > 0) {
        let request = Request::for_version(state, record, (version, group), cache)?;
        let (spec, rules) = (request.spec(), &mut all.placement);
        resources = (0..*count).fold(resources, |sum, _| sum.plus(spec.resources()));
        ports.extend_from_slice(&request.static_ports);
        if let Some(pin) = &spec.placement.node {
            // Slots of two versions can name different nodes, and both must be satisfied.
            if rules.node.get_or_insert_with(|| pin.clone()) != pin {
                append_new(&mut rules.constraints, &[format!("node.name == {pin:?}")]);
            }
        }
        append_new(&mut rules.constraints, &spec.placement.constraints);
        append_new(&mut rules.affinities, &spec.placement.affinities);
        let volumes = spec.volumes.values().map(|it| (format!("{:?}", it.source), it.clone()));
        all.volumes.extend(volumes);
        all.depends_on.extend_from_slice(&spec.depends_on);
        if let Some(container) = spec.tasks.values().find(|it| it.container().is_some()) {
            task.program = container.program.clone();
        }
    }
    all.tasks.insert(name.to_owned(), Box::new(Task { resources, ..task }));
    let current = record.current();
    let job = Job::new(current.job.key.clone(), JobType::Service, [(name.to_owned(), all)]);
    let job = Arc::new(Job { priority: current.job.priority, ..job });
    let version = Arc::new(VersionRecord { job, ..current.as_ref().clone() });
    Some(Request { static_ports: ports, ..Request::for_version(state, record, (&version, name), cache)? })
}

/// Skips duplicates, because every group has a copy of the job's own placement rules.
fn append_new<T: Clone + PartialEq>(list: &mut Vec<T>, items: &[T]) {
    let new: Vec<T> = items.iter().filter(|item| !list.contains(item)).cloned().collect();
    list.extend(new);
}
