//! The minijob server. It stores the cluster state and makes scheduling decisions, but never runs tasks.
#![deny(unsafe_op_in_unsafe_fn)]
// Tests may unwrap: the panic reports the location and the cause.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod acme;
pub mod alerts;
pub mod api;
pub mod backup;
pub mod caller;
pub mod cluster;
mod errors;
pub mod fsm;
pub mod identity;
mod image_copies;
pub mod leader;
mod limits;
pub mod membership;
pub mod metrics;
pub mod raft;
pub mod recovery;
pub mod secrets;
pub mod server;
pub mod sessions;
pub mod status;
mod sync_arc;
#[cfg(test)]
mod testing;
mod volumes;
