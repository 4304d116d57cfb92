//! The agent's part of service names.

pub mod catalog;
