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
pub use registry::Registration;
pub use relay::Output;
pub use sinks::{Line, Observer, Report, Sinks};
pub use supervisor::{Config, StartError, Supervisor, SupervisorCommand};
