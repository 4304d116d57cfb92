//! The replicated log, built on openraft.
//!
//! The rest of the server uses [`Handle`], [`Fsm`] and plain structs, and never an openraft type. The openraft adapter in
//! turn uses only the [`storage::LogStore`] trait, and never sled.

mod batcher;
mod codec;
mod config;
mod election;
mod error;
mod fsm;
mod handle;
mod members;
mod reads;
mod recovery;
pub mod snapshot;
pub mod storage;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod transport;
mod types;
mod writes;

pub use config::{Bootstrap, Config, Timings};
pub use election::leadership::Leadership;
pub use error::{ProposeError, StartError};
pub use fsm::{Fsm, FsmSnapshot, RestoreError};
pub use handle::{Handle, Metrics};
pub use members::{Member, MemberStatus, MembershipError};
pub use reads::ReadError;
pub(crate) use recovery::StoppedLog;
pub(crate) use snapshot::free_bytes;
pub use storage::format::FORMAT as DISK_VERSION;
pub use transport::auth::require_role;
pub(crate) use transport::dial::CONNECTION_WINDOW_BYTES;
pub use transport::dial::{BadAddress, ClusterKeyDialer, Dial, PlainDialer, Purpose, TlsDialer, endpoint};
pub use transport::route::ClusterId;
pub(crate) use transport::route::PEER_WIRE_OLDEST;
pub use transport::service::Service;
