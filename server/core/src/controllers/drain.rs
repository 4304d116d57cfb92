//! Advances node drains: enforces the deadline, stops the allocations that go last, and completes the drain.
//!
//! The scheduler handles migrations, because they need placements.

use proto::time::Timestamp;

use super::{Controller, Step};
use crate::state::{DrainStep, Due, Kind, State};

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub struct DrainController;

impl Controller for DrainController {
    fn decide(&self, state: &State, now: Timestamp) -> Step {
        let mut step = Step::default();
        for node in state.nodes.draining() {
            match state.drain_due(*node, now) {
                Due::Later(None) => {}
                Due::Later(Some(at)) => step.wake_at = Some(step.wake_at.map_or(at, |wake| wake.min(at))),
                Due::Stop { .. } | Due::Complete => {
                    step.proposals.push(Kind::DrainNode { node: *node, step: DrainStep::Advance });
                }
            }
        }
        step
    }
}
