//! Places system groups. Each allocation has a fixed node, so only feasibility is checked.

use std::collections::BTreeSet;

use proto::ids::NodeId;

use super::capacity::ProposedCapacity;
use super::explain;
use super::filter::Request;
use super::place::Outcome;
use super::reconcile::{GroupWork, Want};
use super::score::{Choice, Taken};
use crate::state::State;

/// Takes room on every node that a slot is for.
pub(super) fn find_places(
    state: &State,
    ask: &Request,
    work: &GroupWork,
    room: &mut ProposedCapacity<'_>,
) -> Outcome {
    let mut outcome = Outcome::default();
    let mut full: BTreeSet<NodeId> = BTreeSet::new();
    for want in &work.place {
        let Some(node) = want.only else { continue };
        match take(state, ask, room, node) {
            Some(choice) => {
                let taken = Taken { choice, runner_up: None };
                outcome.take(state, ask, want, &taken, room, 1);
            }
            None => {
                full.insert(node);
                outcome.lost.push(*want);
            }
        }
    }
    if !full.is_empty() {
        outcome.why = explain::why_not_on(state, ask, room, |node| full.contains(&node));
    } else if work.is_nowhere {
        outcome.why = explain::why_not(state, ask, room);
    }
    outcome
}

fn take(state: &State, ask: &Request, room: &mut ProposedCapacity<'_>, node: NodeId) -> Option<Choice> {
    let seat = room.fleet.seat(node)?;
    if !ask.fits(state, seat, room) {
        return None;
    }
    room.take(seat, node, ask);
    Some(Choice::only(node, seat))
}

/// Returns whether one of these nodes now takes what is only for it, as what runs once per node is and what has its data there.
pub(super) fn may_fit(
    state: &State,
    ask: &Request,
    room: &ProposedCapacity<'_>,
    wants: &[Want],
    gained: &BTreeSet<NodeId>,
) -> bool {
    let nodes = wants.iter().filter_map(|want| want.only).filter(|node| gained.contains(node));
    nodes.filter_map(|node| room.fleet.seat(node)).any(|seat| ask.fits(state, seat, room))
}
