//! A leader that was killed and leads on when it is back.
//!
//! Its log holds all that it had acknowledged, but how far that was committed is written a moment later than it is known. So until it has
//! committed what it found at its start, its machine may be older than what clients have seen.

use openraft::storage::RaftLogStorage;
use openraft::{RaftMetrics, Vote};
use tokio::time::{Instant, timeout_at};

use super::fsm::Fsm;
use super::reads::ReadError;
use super::storage::log::Log;
use super::types::{Peer, Raft};

/// What such a leader has found.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resumed {
    /// As whom it leads on; whoever leads by another vote was elected, and begins with an entry of its own.
    vote: Vote<u64>,
    /// The end of its log.
    end: u64,
}

impl Resumed {
    /// Looks at a server that has just started; none: it does not lead on.
    pub(super) async fn of<M: Fsm>(raft: &Raft<M>, mut log: Log<M>, own: u64) -> Option<Self> {
        let vote = raft.with_raft_state(|state| *state.vote_ref()).await.ok()?;
        let leads_on = vote.is_committed() && vote.leader_id().voted_for() == Some(own);
        let end = if leads_on { log.get_log_state().await.ok()?.last_log_id? } else { return None };
        Some(Self { vote, end: end.index })
    }

    /// Returns whether everything that it had acknowledged is applied by now.
    pub(super) fn is_over(&self, now: &RaftMetrics<u64, Peer>) -> bool {
        now.vote != self.vote || now.last_applied.map(|id| id.index) >= Some(self.end)
    }

    /// Waits until it is.
    ///
    /// # Errors
    /// When that takes too long, or the server stops.
    pub(super) async fn over<M: Fsm>(&self, raft: &Raft<M>, until: Instant) -> Result<(), ReadError> {
        let mut metrics = raft.metrics();
        match timeout_at(until, metrics.wait_for(|now| self.is_over(now))).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ReadError::Stopped),
            Err(_) => Err(ReadError::Unconfirmed),
        }
    }
}
