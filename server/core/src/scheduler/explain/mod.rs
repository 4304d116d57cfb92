//! Explains why a group cannot be placed, with the number of nodes per cause.
//!
//! The text names the requested resources and never the free ones. Those change constantly, and a wait is
//! reported once per cause.

pub(super) mod advice;
pub(super) mod volumes;

use std::collections::BTreeMap;

use proto::ids::NodeId;
use proto::model::Group;
use proto::units::{show_cpu, show_size};

use super::capacity::ProposedCapacity;
use super::dependencies::has_unmet_dependency;
use super::filter::cache::FeasibilityCache;
use super::filter::constraints::ConstraintViolation;
use super::filter::{FilterReason, Request};
use crate::state::{ALLOCS_PER_NODE, Alloc, JobRecord, NodeRecord, State};

/// Predicts why one more allocation of a group cannot be placed, or returns `None` if a node can take it. `run`,
/// `status` and `why` all use this prediction for a failed slot.
///
/// Scans the nodes until one fits, unless the scheduler has already recorded a wait.
pub(crate) fn reschedule_blocker(state: &State, record: &JobRecord, group: &str) -> Option<String> {
    // A failed slot ignores dependencies, so a wait for a dependency does not apply to it.
    let wait = record.group(group).and_then(|group| group.wait.as_ref());
    if let Some(wait) = wait.filter(|_| !has_unmet_dependency(state, record, group)) {
        return Some(wait.message.clone());
    }
    // If the current version no longer has this group, nothing needs to be placed.
    let request = Request::new(state, record, group, &mut FeasibilityCache::default())?;
    let capacity = ProposedCapacity::new(state);
    let fits = capacity.table.fitting(request.need).any(|(row, _)| request.fits(row, &capacity));
    (!fits).then(|| explain_unplaced(&request, &capacity))
}

/// Explains why no node fits, listing the most frequent cause first.
pub(super) fn explain_unplaced(request: &Request, capacity: &ProposedCapacity<'_>) -> String {
    explain_unplaced_on(request, capacity, |_| true)
}

/// Like `explain_unplaced`, but considers only the selected nodes.
pub(super) fn explain_unplaced_on(
    request: &Request,
    capacity: &ProposedCapacity<'_>,
    is_selected: impl Fn(NodeId) -> bool,
) -> String {
    let all = capacity.state.nodes.len();
    if all == 0 {
        return "there are no nodes: start an agent".to_owned();
    }
    // Use the lowest node id as the example for each cause, because the row order is arbitrary.
    let mut causes: BTreeMap<FilterReason, (usize, NodeId)> = BTreeMap::new();
    for (row_index, row) in capacity.table.all().filter(|(_, row)| is_selected(row.node)) {
        if let Some(reason) = request.filter_reason(row_index, &row, capacity) {
            let (count, first) = causes.entry(reason).or_insert((0, row.node));
            *count += 1;
            *first = row.node.min(*first);
        }
    }
    let mut causes: Vec<_> = causes.into_iter().collect();
    causes.sort_by_key(|(reason, (count, _))| (std::cmp::Reverse(*count), *reason));
    let lines = causes.into_iter().map(|(reason, (count, first))| {
        let nodes = if all == 1 { "the only node".to_owned() } else { format!("{count} of {all} nodes") };
        describe_reason(capacity, request, reason, (&nodes, count), first)
    });
    lines.collect::<Vec<_>>().join(", ")
}

/// Describes one filter reason. `nodes` is the subject of the sentence, `count` is the number of nodes, and
/// `first` is an example node.
pub(super) fn describe_reason(
    capacity: &ProposedCapacity<'_>,
    request: &Request,
    reason: FilterReason,
    (nodes, count): (&str, usize),
    first: NodeId,
) -> String {
    let state = capacity.state;
    let (s, is, has) = if count == 1 { ("s", "is", "has") } else { ("", "are", "have") };
    match reason {
        FilterReason::Down => format!("{nodes} {is} down"),
        FilterReason::Cordoned => format!("{nodes} {is} cordoned"),
        FilterReason::Constraint(rule) => describe_constraint(request, rule, nodes, count),
        FilterReason::Impaired => {
            let node = state.nodes.get(&first);
            let cause = node
                .and_then(|node| Some(node.start_blocker(request.spec())?.down_message(&node.identity.name)));
            format!("{nodes} cannot start it ({})", cause.unwrap_or_default())
        }
        FilterReason::Full => format!("{nodes} {has} reached the limit of {ALLOCS_PER_NODE} allocations"),
        FilterReason::Cpu => {
            let requested =
                u32::try_from(request.need.cpu_millis).map_or_else(|_| "too much".to_owned(), show_cpu);
            format!("{nodes} lack{s} cpu ({requested} requested)")
        }
        FilterReason::Memory => {
            format!("{nodes} lack{s} memory ({} requested)", show_size(request.need.memory_bytes))
        }
        FilterReason::Port(port) => {
            let holder = request.port_holder(state, first, port);
            let place =
                state.nodes.get(&first).map(|node| port_holder_suffix(node, holder, &request.job.namespace));
            format!("{nodes} {has} port {port} in use{}", place.unwrap_or_default())
        }
        FilterReason::Reserved => {
            let job = capacity.reservations.blocking(first, request);
            let job = job.filter(|job| job.namespace == request.job.namespace);
            let job_name = job.map_or_else(|| "another job".to_owned(), |job| format!("job `{job}`"));
            format!("{nodes} {is} reserved for {job_name}, which takes precedence")
        }
    }
}

fn describe_constraint(request: &Request, rule: ConstraintViolation, nodes: &str, count: usize) -> String {
    let (is, has, does) = if count == 1 { ("is", "has", "does") } else { ("are", "have", "do") };
    let placement = &request.spec().placement;
    let distinct = placement.distinct.as_deref().unwrap_or_default();
    match rule {
        ConstraintViolation::Pin => format!(
            "{nodes} {is} not `{}`, the node that the job is pinned to",
            placement.node.as_deref().unwrap_or_default()
        ),
        ConstraintViolation::NoVolume => {
            let (paths, names): (Vec<&str>, Vec<&str>) =
                request.spec().host_volumes().partition(|volume| volume.starts_with('/'));
            match (names.is_empty(), paths.is_empty()) {
                (true, _) => format!("{nodes} {does} not allow mounting {}", paths.join(", ")),
                (false, true) => format!("{nodes} {does} not have all of the volumes {}", names.join(", ")),
                (false, false) => {
                    let (names, paths) = (names.join(", "), paths.join(", "));
                    format!(
                        "{nodes} {does} not have all of the volumes {names}, or {does} not allow mounting {paths}"
                    )
                }
            }
        }
        ConstraintViolation::Constraint(number) => match request.spec().all_constraints().nth(number) {
            Some(Group::DOCKER_CONSTRAINT) => format!("{nodes} {has} no reachable Docker daemon"),
            text => format!("{nodes} {is} excluded by `{}`", text.unwrap_or_default()),
        },
        ConstraintViolation::NoValue => format!("{nodes} {has} no `{distinct}`, which must be distinct"),
        ConstraintViolation::StaleData => format!("{nodes} {has} an old or incomplete copy of its volumes"),
        ConstraintViolation::ForeignData => {
            format!("{nodes} {has} the data of another allocation in its volumes")
        }
        ConstraintViolation::SameValue if distinct == "node" => {
            format!("{nodes} already {has} an allocation of the group")
        }
        ConstraintViolation::SameValue => {
            format!("{nodes} {has} the same `{distinct}` as another allocation of the group")
        }
    }
}

/// Formats the holder of a port and its node as a message suffix. Every reader of the waiting job sees the message,
/// so it names no job of another namespace.
fn port_holder_suffix(node: &NodeRecord, holder: Option<&Alloc>, namespace: &str) -> String {
    let by = |alloc: &Alloc| match alloc.job.namespace == namespace {
        true => format!(" by {}", alloc.name()),
        false => " by a job of another namespace".to_owned(),
    };
    format!("{} on {}", holder.map(by).unwrap_or_default(), node.identity.name)
}
