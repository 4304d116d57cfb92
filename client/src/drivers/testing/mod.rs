//! Test fixtures for drivers and for the code that uses them.

pub mod conformance;
#[cfg(test)]
pub mod mock;
