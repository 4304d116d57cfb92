//! The agent's part of service names.

pub mod catalog;
mod link;
mod local;
mod supervisor;

pub use link::Inputs;
pub use local::LocalAllocs;
pub use supervisor::{Status, Supervisor, end_processes, shut_down, turn_off};
