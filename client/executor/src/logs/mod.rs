//! Task log files: naming, writing and rotation.
//!
//! Each output stream of a task is a sequence of files `TASK.stdout.N` with increasing N. Only the newest
//! file is written, and the oldest ones are deleted. The files contain the task's bytes unchanged; timestamps
//! are stored in separate files ([`times`]).

pub mod extra;
pub mod files;
pub mod journald;
pub mod redact;
pub mod times;
pub mod writer;

pub use extra::Destinations;
pub use files::{Policy, Stream};
