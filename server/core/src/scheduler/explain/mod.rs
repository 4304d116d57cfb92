//! Explains why a group cannot be placed, with the number of nodes per cause.
//!
//! The text names the requested resources and never the free ones. Those change constantly, and a wait is
//! reported once per cause.

pub(super) mod advice;
pub(super) mod next_reschedule;
pub(super) mod volumes;

use std::collections::BTreeMap;

use proto::ids::NodeId;
use proto::model::Group;
use proto::units::{show_cpu, show_size};

use super::capacity::ProposedCapacity;
use super::filter::constraints::Against;
use super::filter::{FilterReason, Request};
use crate::state::{ALLOCS_PER_NODE, Alloc, NodeRecord, State};

/// Returns the causes, the most frequent first.
pub(super) fn why_not(state: &State, ask: &Request, room: &ProposedCapacity<'_>) -> String {
    why_not_on(state, ask, room, |_| true)
}

/// Returns the causes on certain nodes.
pub(super) fn why_not_on(
    state: &State,
    ask: &Request,
    room: &ProposedCapacity<'_>,
    is_meant: impl Fn(NodeId) -> bool,
) -> String {
    let all = state.nodes.len();
    if all == 0 {
        return "there are no nodes: start an agent".to_owned();
    }
    // The first node of each cause is the one of the lowest id: where nodes sit says nothing.
    let mut causes: BTreeMap<FilterReason, (usize, NodeId)> = BTreeMap::new();
    for (seat, row) in room.fleet.all().filter(|(_, row)| is_meant(row.node)) {
        if let Some(obstacle) = ask.obstacle(state, seat, &row, room) {
            let (count, first) = causes.entry(obstacle).or_insert((0, row.node));
            *count += 1;
            *first = row.node.min(*first);
        }
    }
    let mut causes: Vec<_> = causes.into_iter().collect();
    causes.sort_by_key(|(obstacle, (count, _))| (std::cmp::Reverse(*count), *obstacle));
    let lines: Vec<String> = causes
        .iter()
        .map(|(obstacle, (count, first))| {
            let nodes = if all == 1 { "the only node".to_owned() } else { format!("{count} of {all} nodes") };
            say((state, room), ask, *obstacle, (&nodes, *count), *first)
        })
        .collect();
    lines.join(", ")
}

/// Says what stands in the way on `nodes`, which are so many; `first` is one of them.
pub(super) fn say(
    (state, room): (&State, &ProposedCapacity<'_>),
    ask: &Request,
    obstacle: FilterReason,
    (nodes, count): (&str, usize),
    first: NodeId,
) -> String {
    let s = if count == 1 { "s" } else { "" };
    match obstacle {
        FilterReason::Down if count == 1 => format!("{nodes} is down"),
        FilterReason::Down => format!("{nodes} are down"),
        FilterReason::Cordoned if count == 1 => format!("{nodes} is cordoned"),
        FilterReason::Cordoned => format!("{nodes} are cordoned"),
        FilterReason::Constraint(rule) => against(ask, rule, nodes, count),
        FilterReason::CannotStart => format!("{nodes} cannot start it{}", start_error(state, ask)),
        FilterReason::Full if count == 1 => {
            format!("{nodes} has {ALLOCS_PER_NODE} allocations, the most there can be")
        }
        FilterReason::Full => format!("{nodes} have {ALLOCS_PER_NODE} allocations, the most there can be"),
        FilterReason::Cpu => {
            let asked = u32::try_from(ask.need.cpu_millis).map_or_else(|_| "too much".to_owned(), show_cpu);
            format!("{nodes} lack{s} cpu ({asked} asked)")
        }
        FilterReason::Memory => {
            format!("{nodes} lack{s} memory ({} asked)", show_size(ask.need.memory_bytes))
        }
        FilterReason::Port(port) => {
            let verb = if count == 1 { "has" } else { "have" };
            format!(
                "{nodes} {verb} port {port} in use{}",
                state.nodes.get(&first).map_or_else(String::new, |node| holder(state, node, port))
            )
        }
        FilterReason::DynamicPorts => format!("{nodes} lack{s} dynamic ports"),
        FilterReason::Reserved => {
            let is = if count == 1 { "is" } else { "are" };
            let keeper = room.kept_from(first, ask).map_or_else(String::new, |job| format!(" `{job}`"));
            format!("{nodes} {is} kept for the job{keeper}, which comes first")
        }
    }
}

/// Says which rule of the job keeps nodes out.
fn against(ask: &Request, rule: Against, nodes: &str, count: usize) -> String {
    let (is, has, does) = if count == 1 { ("is", "has", "does") } else { ("are", "have", "do") };
    let placement = &ask.spec().placement;
    let distinct = placement.distinct.as_deref().unwrap_or_default();
    match rule {
        Against::Pin => format!(
            "{nodes} {is} not `{}`, the one that the job wants",
            placement.node.as_deref().unwrap_or_default()
        ),
        Against::NoVolume => {
            let (paths, names): (Vec<&str>, Vec<&str>) =
                ask.spec().given_volumes().partition(|volume| volume.starts_with('/'));
            match (names.is_empty(), paths.is_empty()) {
                (true, _) => format!("{nodes} {does} not give jobs {}", paths.join(", ")),
                (false, true) => format!("{nodes} {has} not all of the volumes {}", names.join(", ")),
                (false, false) => {
                    let (names, paths) = (names.join(", "), paths.join(", "));
                    format!("{nodes} {has} not all of the volumes {names}, or {does} not give jobs {paths}")
                }
            }
        }
        Against::Constraint(number) => match ask.spec().conditions().nth(number) {
            Some(Group::NEEDS_ENGINE) => format!("{nodes} {has} no container engine that answers"),
            text => format!("{nodes} {is} ruled out by `{}`", text.unwrap_or_default()),
        },
        Against::NoValue => format!("{nodes} {has} no `{distinct}`, which must be distinct"),
        Against::SameValue if distinct == "node" => format!("{nodes} {has} one of the group already"),
        Against::SameValue => format!("{nodes} {has} the `{distinct}` of another of the group"),
    }
}

/// Returns the reason that the node gave, from the last failure of the group.
fn start_error(state: &State, ask: &Request) -> String {
    let Some(group) = state.jobs.get(ask.job.as_ref()).and_then(|record| record.group(&ask.group)) else {
        return String::new();
    };
    let last = group.failed.values().max_by_key(|slot| (slot.failed_at, slot.last));
    let alloc = last.and_then(|slot| state.allocs.get(slot.last));
    let end = alloc.and_then(|alloc| alloc.tasks.iter().find_map(|task| task.last_end.as_ref()));
    end.map(|end| format!(" ({})", end.reason)).unwrap_or_default()
}

/// Returns who holds a static port on a node.
pub(super) fn holder_of<'s>(state: &'s State, node: &NodeRecord, port: u16) -> Option<&'s Alloc> {
    let holds = |alloc: &&Alloc| alloc.counted && alloc.ports.iter().any(|(_, taken)| *taken == port);
    node.allocs.iter().filter_map(|id| state.allocs.get(*id)).find(holds)
}

/// Names who holds a static port on a node.
fn holder(state: &State, node: &NodeRecord, port: u16) -> String {
    let holder = holder_of(state, node, port);
    let name = holder.map(|alloc| format!(" by {}", alloc.name())).unwrap_or_default();
    if name.is_empty() {
        format!(" on {}", node.identity.name)
    } else {
        format!("{name} on {}", node.identity.name)
    }
}
