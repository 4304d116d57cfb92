//! Controllers: each takes the state and the time, and returns the commands to propose and the time of its
//! next run.

mod alloc_health;
mod drain;
mod gc;
pub mod liveness;
pub mod mass_loss;
mod schedule;
mod watchdog;

pub use alloc_health::AllocHealthController;
pub use drain::DrainController;
pub use gc::GcController;
pub use mass_loss::MassLossController;
pub use schedule::ScheduleController;
pub use watchdog::Watchdog;

use proto::time::Timestamp;

use crate::state::{Kind, State};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Step {
    /// The commands to propose, in order.
    pub proposals: Vec<Kind>,
    /// When to run again even if the state does not change.
    pub wake_at: Option<Timestamp>,
}

/// A control loop that runs on the leader. Once its proposals are applied, a second run at the same time
/// proposes nothing.
pub trait Controller {
    /// Returns the commands to propose and the next wake-up time.
    fn decide(&self, state: &State, now: Timestamp) -> Step;

    /// Returns whether the controller runs after every state change, or only on its timer.
    fn on_change(&self) -> bool {
        true
    }

    /// Returns whether the controller runs exactly at its wake-up time, without waiting to batch its work.
    fn is_punctual(&self) -> bool {
        false
    }
}
