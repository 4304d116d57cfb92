//! Reads the task log files that [`executor::logs`] writes.
//!
//! [`reader`] reads and follows one stream. [`ordered`] merges the streams of a task by time. [`search`] finds
//! lines in many streams.

pub mod ordered;
pub mod reader;
pub mod search;
mod source;
mod tail;
