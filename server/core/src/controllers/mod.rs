//! Controllers: each takes the state and the time, and returns the commands to propose and the time of its
//! next run.

mod alloc_health;
mod drain;
mod gc;
pub mod liveness;
pub mod mass_loss;
mod template_restarts;

pub use alloc_health::AllocHealthController;
pub use drain::DrainController;
pub use gc::GcController;
pub use mass_loss::MassLossController;
pub use template_restarts::next_template_restarts;

use proto::time::Timestamp;

use crate::state::{Kind, State};

/// What a rule wants.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Step {
    /// Commands to propose, in this order.
    pub proposals: Vec<Kind>,
    /// When to decide again even if nothing changes.
    pub wake_at: Option<Timestamp>,
}

/// A leader's duty. Deciding again on the same facts, once what was proposed is applied, proposes nothing.
pub trait Controller {
    /// Decides.
    fn decide(&self, state: &State, now: Timestamp) -> Step;

    /// Returns whether a change of the state is a reason to decide; otherwise only time is.
    fn on_change(&self) -> bool {
        true
    }
}
