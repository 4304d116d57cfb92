//! Reads the task log files that [`executor::logs`] writes.
//!
//! [`reader`] reads and follows one stream. [`ordered`] merges the streams of a task by time.

pub mod ordered;
pub mod reader;
mod source;
mod tail;
