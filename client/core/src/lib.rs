//! Every decision of the agent, and nothing else: no clock, no I/O, no tasks, no randomness.
//!
//! Reading order: `spec` is what an allocation runs; `assignments` what to do about what servers want; `restart` and
//! `task_machine` what happens to one task; `alloc_lifecycle` and `lifecycle` whose turn it is; `fence` until when; `alloc_status` what that makes of the
//! allocation, `registry` what others find of it in Consul, `registrator` what they find there of containers that others started; `retention` is what is kept of it afterwards, `images` of what containers were made of;
//! `systemd` is how units of systemd are; `take_over` is what becomes of containers that were there before.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may fail by panicking"))]

pub mod alloc_lifecycle;
pub mod alloc_status;
pub mod assignments;
pub mod checks;
pub mod fence;
pub mod images;
pub mod lifecycle;
pub mod node_conditions;
pub mod registry;
pub mod restart;
pub mod retention;
pub mod spec;
pub mod standalone;
pub mod systemd;
pub mod take_over;
pub mod task_machine;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
