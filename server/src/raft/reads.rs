//! Linearizable reads, which see every write that was acknowledged before they started.
//!
//! A leader may have been replaced without noticing, so a quorum must confirm its leadership first. Concurrent
//! readers share the heartbeats that confirm it.

use std::time::Duration;

use openraft::LinearizerOption;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::time::timeout;

use super::fsm::Fsm;
use super::types::Raft;

/// How long a reader waits for a quorum to confirm the leader.
pub(super) const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("this server is not the leader")]
    NotLeader {
        /// The leader's address, if known.
        addr: Option<String>,
    },
    /// No quorum confirmed this server's leadership in time.
    #[error("timed out waiting for a quorum to confirm the leader")]
    Unconfirmed,
    /// The server is stopping or has failed.
    #[error("the server is stopping")]
    Stopped,
}

/// Waits until a quorum confirms this server's leadership and all earlier commits are applied. Returns the
/// read index.
pub(super) async fn confirm<M: Fsm>(raft: &Raft<M>) -> Result<u64, ReadError> {
    // Accept no acknowledgment from before the read, so that its correctness does not depend on clocks.
    let max_ack_age = Some(Duration::ZERO);
    let options = LinearizerOption::new(max_ack_age, true).with_wait_timeout(READ_INDEX_TIMEOUT);

    // openraft's timeout does not cover the time to apply the entries.
    let confirmed = timeout(READ_INDEX_TIMEOUT, raft.ensure_linearizable(options)).await;
    match confirmed.map_err(|_| ReadError::Unconfirmed)? {
        Ok(id) => Ok(id.index()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
            Err(ReadError::NotLeader { addr: forward.leader_node.map(|peer| peer.addr) })
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(ReadError::Unconfirmed),
        Err(RaftError::Fatal(_)) => Err(ReadError::Stopped),
    }
}
