//! The agent's session with the leader.
//!
//! The agent finds the leader, registers, and keeps one bidirectional stream open. It sends heartbeats and
//! status reports on that stream, and receives assignments and requests. Log and exec streams use separate
//! connections, so that they never delay a heartbeat.

pub mod address;
mod apply;
pub mod connection;
pub mod dial;
mod disconnect;
mod exec;
mod heartbeat;
pub mod image_peers;
pub mod known_servers;
mod leader_search;
mod log_search;
mod logs;
mod report;
pub mod route;
mod rpc;
pub mod task_ops;
mod uplink;
