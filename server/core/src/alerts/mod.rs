//! Alerting: [`conditions`] finds problems in the state, [`routing`] decides which notifications to send, and [`render`] formats
//! them for each receiver.

pub mod conditions;
mod observed;
pub mod render;
mod rollouts;
pub mod routing;

pub use observed::{Observed, Resolved};
