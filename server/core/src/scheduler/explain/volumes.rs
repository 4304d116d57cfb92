//! Explains why a slot cannot start on the node that holds its volumes, and suggests a fix.

use std::collections::BTreeSet;

use proto::ids::NodeId;

use crate::scheduler::capacity::ProposedCapacity;
use crate::scheduler::filter::{FilterReason, Request};
use crate::scheduler::reconcile::Want;
use crate::state::{JobRecord, State};

/// Nodes that a cause names.
const NODES_NAMED: usize = 3;

/// Returns why these found no place: of what has its data somewhere what is the matter there.
pub(crate) fn why_lost(state: &State, ask: &Request, room: &ProposedCapacity<'_>, lost: &[Want]) -> String {
    let homes: BTreeSet<NodeId> = lost.iter().filter_map(|want| want.only).collect();
    let at_home = homes.iter().filter_map(|home| {
        let (name, obstacle) = in_the_way(state, ask, room, *home)?;
        let which = match obstacle {
            FilterReason::Cordoned if state.nodes.is_draining(*home) => "which is drained".to_owned(),
            _ => super::say((state, room), ask, obstacle, ("which", 1), *home),
        };
        Some(format!("its data is on {name}, {which}"))
    });
    let mut causes: Vec<String> = at_home.take(NODES_NAMED).collect();
    if homes.len() > NODES_NAMED {
        causes.push(format!("and so on {} more nodes", homes.len() - NODES_NAMED));
    }
    if lost.iter().any(|want| want.only.is_none()) {
        causes.push(super::why_not(state, ask, room));
    }
    causes.join("; ")
}

/// Says what would help a slot that waits for its data; none where no slot does.
pub(crate) fn advice(
    state: &State,
    record: &JobRecord,
    ask: &Request,
    room: &ProposedCapacity<'_>,
) -> Option<String> {
    let is_free = |index: &u32| record.filler_of(&ask.group, *index).is_none();
    let free = (0..ask.spec().count).filter(is_free);
    let mut homes = free.filter_map(|index| record.home_of(&ask.group, index));
    let (home, (name, obstacle)) =
        homes.find_map(|home| Some((home, in_the_way(state, ask, room, home)?)))?;
    let first = match obstacle {
        FilterReason::Down => format!("start the agent of {name} again"),
        FilterReason::Cordoned if state.nodes.is_draining(home) => {
            format!("`minijob node drain {name} --cancel` lets it begin there")
        }
        FilterReason::Cordoned => format!("`minijob node uncordon {name}` lets it begin there"),
        FilterReason::CannotStart => format!("mend the cause, then `minijob restart {}`", record.key),
        FilterReason::Constraint(_) => format!("`minijob node status {name}` shows what that node is"),
        _ => format!("`minijob node status {name}` shows what takes its room"),
    };
    Some(format!("{first}; `minijob volume forget {}` lets it begin elsewhere, without its data", record.key))
}

/// Returns the name of the node that has the data, and what stands in the way there.
fn in_the_way<'s>(
    state: &'s State,
    ask: &Request,
    room: &ProposedCapacity<'_>,
    home: NodeId,
) -> Option<(&'s str, FilterReason)> {
    let node = state.nodes.get(&home)?;
    let seat = room.fleet.seat(home)?;
    let obstacle = ask.obstacle(state, seat, &room.fleet.row(seat), room)?;
    Some((node.identity.name.as_str(), obstacle))
}
