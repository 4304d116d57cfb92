//! Agent sessions: one control stream per node, its lease, and calls from the server to the agent.

mod agent_rpc;
mod catalog;
pub mod desired;
mod duplicates;
mod exec;
mod hub;
mod images;
mod inbox;
mod leases;
mod logs;
mod node_reports;
mod node_time;
mod pending_changes;
mod reverse_conn;
mod service;
pub mod session;
#[cfg(test)]
pub(crate) mod testing;

use std::time::Duration;

pub use exec::ExecChannels;
pub use hub::Hub;
pub use images::ImageSender;
pub use leases::LeaseTable;
pub use node_reports::ExternalServiceReports;
pub use service::CloseConnection;

/// Time for an agent to send the first message on a new stream.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);
