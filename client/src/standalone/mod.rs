//! Runs job files on one host or in one container without servers (`minijob supervise`).
//!
//! The supervisor takes the role of the servers: it sends assignments to the allocation manager, so tasks run
//! exactly as on a cluster node. [`client_core::standalone`] decides what to assign.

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
