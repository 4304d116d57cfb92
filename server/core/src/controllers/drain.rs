//! Advances node drains: enforces the deadline, stops the allocations that go last, and completes the drain.
//!
//! The scheduler replaces the other allocations, because they need placements.

use proto::time::Timestamp;

use super::{Controller, Step};
use crate::state::{DrainAction, DrainStep, Kind, State};

/// Proposes the next step for each draining node.
#[derive(Clone, Copy, Debug, Default)]
pub struct DrainController;

impl Controller for DrainController {
    fn decide(&self, state: &State, now: Timestamp) -> Step {
        let mut step = Step::default();
        for node in state.nodes.draining() {
            match state.next_drain_action(*node, now) {
                DrainAction::Wait(until) => step.wake_at = step.wake_at.into_iter().chain(until).min(),
                DrainAction::Stop { .. } | DrainAction::Complete => {
                    step.proposals.push(Kind::DrainNode { node: *node, step: DrainStep::Advance });
                }
            }
        }
        step
    }
}
