//! The minijob server: remembers and decides; never runs a task.
#![deny(unsafe_op_in_unsafe_fn)]
// A test that unwraps fails with the place and the reason, which is what it is for.
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod alerts;
pub mod api;
pub mod backup;
pub mod cluster;
pub mod fsm;
pub mod identity;
pub mod leader;
pub mod membership;
pub mod metrics;
pub mod raft;
pub mod server;
pub mod sessions;
pub mod status;
#[cfg(test)]
mod testing;
