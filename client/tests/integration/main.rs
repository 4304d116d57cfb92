//! Tests with a real executor and real processes. They share one binary because linking is slow.

#![allow(clippy::unwrap_used, reason = "a test may fail by panicking")]

#[macro_use]
mod support;

mod agent;
mod conformance;
mod isolation_as_root;
mod launcher;
mod measure;
mod recovery;
mod tasks;
