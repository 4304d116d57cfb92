//! Runs job files on one host or in one container without servers (`minijob supervise`).
//!
//! The supervisor takes the role of the servers: it sends assignments to the allocation manager, so tasks run
//! exactly as on a cluster node. [`client_core::standalone`] decides what to assign.

pub mod init;
mod registry;
mod relay;
mod sinks;
mod state;
mod supervisor;
mod watcher;

pub use client_core::standalone::events::{AfterExit, StatusEventKind};
use client_core::standalone::slots;
use proto::ids::JobVersion;
use proto::model::Job;
pub use registry::Registration;
pub use relay::Output;
pub use sinks::{Line, Observer, Report, Sinks};
pub use supervisor::{Config, StartError, Supervisor, SupervisorCommand};

/// Returns an error message for each port conflict that prevents these jobs from running on one host.
#[must_use]
pub fn port_conflicts(jobs: &[Job]) -> Vec<String> {
    slots::port_conflicts(&slots::slots(jobs, JobVersion(1)))
}
