//! All decisions of a server: the replicated state machine, the scheduler, the controllers, job health, alerts and membership.
//!
//! The crate does no I/O, reads no clock, starts no thread and uses no randomness or unordered collection. The current time and
//! random seeds are arguments, so equal inputs give equal results. `clippy.toml` beside the manifest enforces these rules.
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod alerts;
pub mod blocks;
pub mod catalog;
pub mod controllers;
mod duration;
pub mod fence;
pub mod format;
pub mod health;
pub mod job_diff;
pub mod membership;
pub mod ownership;
pub mod scheduler;
pub mod sizing;
pub mod state;
#[cfg(any(test, feature = "testing"))]
#[allow(missing_docs)]
pub mod testing;
