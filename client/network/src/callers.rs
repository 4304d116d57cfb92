//! Finds the allocation from which a redirected connection or query comes.

use proto::ids::AllocId;
use tokio::net::TcpStream;

use crate::tables::Tables;

/// Returns the allocation that opened an accepted connection. Without firewall rules, no task can open one.
pub async fn identify(_: &Tables, _: &TcpStream) -> Option<AllocId> {
    None
}
