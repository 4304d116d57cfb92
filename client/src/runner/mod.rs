//! Runs the allocations that are assigned to this node.
//!
//! [`allocs`] has one actor per allocation. It uses [`tasks`] to prepare and start tasks, [`checks`] to run
//! health checks, and [`exec`] to run commands in the context of a task.

pub mod allocs;
pub mod checks;
pub mod exec;
pub mod tasks;
