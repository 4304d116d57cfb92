//! The agent's decisions as pure functions: no clock, I/O, concurrency or randomness.
//!
//! [`assignments`] decides which allocations to start and stop. [`task_machine`] is the state machine of one
//! task, and [`lifecycle`] orders the tasks of an allocation. The `client` crate performs the effects that
//! these modules return.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may fail by panicking"))]

pub mod alloc_lifecycle;
pub mod alloc_status;
pub mod assignments;
pub mod catalog;
pub mod checks;
pub mod fence;
pub mod forecast;
pub mod foreign_writers;
pub mod hold;
pub mod identity;
pub mod images;
pub mod ingress;
pub mod lifecycle;
pub mod names;
pub mod node_conditions;
pub mod one_off;
pub mod oom;
pub mod ports;
pub mod problems;
pub mod registry;
pub mod restart;
pub mod resume;
pub mod retention;
pub mod role;
pub mod spec;
pub mod standalone;
pub mod starts;
pub mod stop_order;
pub mod systemd;
pub mod task_machine;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod volume_claims;
