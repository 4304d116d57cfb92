//! Errors from starting the Raft node and from proposing commands.

use std::io;
use std::path::PathBuf;

use super::storage;
use crate::errors::causes;

/// An error starting the Raft node. Nothing is left running, and the data directory can be reopened.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot open the log")]
    Store(#[source] storage::Error),
    /// The state cannot be rebuilt from the snapshots and the log.
    #[error("cannot load the state")]
    State(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The data directory belongs to another server.
    #[error(
        "{} holds the log of another server: its members are {members:?}, but this server is {server_id:x}",
        path.display()
    )]
    OtherServer {
        path: PathBuf,
        /// The server ids in the stored membership.
        members: Vec<String>,
        server_id: u64,
    },
    #[error("the election and heartbeat timings are inconsistent")]
    Timings(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
    #[error("cannot start Raft")]
    Core(#[source] Box<dyn std::error::Error + Send + Sync>),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This server is not the leader. The command is not in the log.
    #[error("this server is not the leader")]
    NotLeader {
        /// The leader's address, if known.
        addr: Option<String>,
    },
    /// The proposal queue is full. The command is not in the log, so a retry is safe.
    #[error("too many pending commands")]
    Unavailable,
    /// The command is in the log, but the proposal timed out, or this server lost leadership or stopped. The
    /// command may still be applied. A retry must use the same request id.
    #[error("the command was proposed but its outcome is not known")]
    Unknown,
    #[error("the command is {bytes} bytes, which exceeds the limit of {max}")]
    TooLarge { bytes: usize, max: usize },
    /// The server is stopping or has failed. The command is not in the log.
    #[error("the server is stopping")]
    Stopped,
}

/// Converts an error for openraft, which stores errors as strings. Includes the whole chain of causes.
pub(super) fn to_io_error(error: impl std::error::Error) -> io::Error {
    io::Error::other(causes(&error))
}
