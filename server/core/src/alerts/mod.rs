//! Alerting: [`conditions`] finds problems in the state, [`routing`] decides which notifications to send, and [`render`] formats
//! them for each receiver.

mod causes;
pub mod clock_skew;
pub mod conditions;
mod failover;
pub mod hosts;
mod interruptions;
mod jobs;
mod links;
mod maintenance;
mod memory;
mod observed;
pub mod render;
mod rollouts;
pub mod routes;
pub mod routing;
#[cfg(test)]
mod tests;
mod tokens;

pub use causes::describe;
pub use jobs::REBOOT_GRACE;
pub use observed::{Observed, Resolved};
