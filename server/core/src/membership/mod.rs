//! Decisions about the set of servers: bootstrap, elections, leadership transfer, dead-server cleanup and certificates.

pub mod autopilot;
pub mod bootstrap;
pub mod election;
pub mod enrollment;
pub mod leadership_transfer;
pub mod recovery;
