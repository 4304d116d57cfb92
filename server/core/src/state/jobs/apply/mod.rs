//! The commands that change jobs.

mod colocation;
mod rebalance;
mod submit;
pub(in crate::state) mod versions;
