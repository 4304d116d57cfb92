//! The agent without servers, for one container or one machine: job files in, the same allocations, tasks and drivers below.
//!
//! It takes the place of the servers: it greets the manager of allocations with a position of its own and gives it orders, which
//! makes everything beneath run exactly as on a node of a cluster. What to order is decided in [`client_core::standalone`].
//!
//! Reading order: `supervisor` is the loop; `state` what is here and the numbers given; `ports` picks free ones; `relay` passes
//! output on and `watcher` says when there is some; `init` is what a first process owes its machine.

pub mod init;
mod ports;
mod relay;
mod state;
mod supervisor;
mod watcher;

pub use client_core::standalone::events::{Then, What};
use client_core::standalone::slots;
use proto::ids::JobVersion;
use proto::model::Job;
pub use relay::Output;
pub use supervisor::{Config, Line, Order, Sinks, StartError, Supervisor};

/// Returns a sentence for everything that keeps these jobs from running together on one machine.
#[must_use]
pub fn clashes(jobs: &[Job]) -> Vec<String> {
    slots::clashes(&slots::slots(jobs, JobVersion(1)))
}
