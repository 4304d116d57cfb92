//! Protects reads on a leader that restarts and resumes leadership without an election.
//!
//! Its log contains every acknowledged write, but the commit index is persisted with a delay. Until it has
//! applied the entries that it found at startup, its state may be older than the state that clients have
//! seen.

use openraft::storage::RaftLogStorage;
use openraft::{RaftMetrics, Vote};
use tokio::time::{Instant, timeout_at};

use super::fsm::Fsm;
use super::reads::ReadError;
use super::storage::log::Log;
use super::types::{Peer, Raft};

/// The startup position of a leader that resumed leadership.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResumedLeader {
    /// The vote under which it resumed. Any other vote means an election, and an elected leader commits a new
    /// entry first.
    vote: Vote<u64>,
    /// The last log index at startup.
    last_index: u64,
}

impl ResumedLeader {
    /// Inspects a server that has just started. Returns `None` unless it resumed as the leader.
    pub(super) async fn detect<M: Fsm>(raft: &Raft<M>, mut log: Log<M>, own: u64) -> Option<Self> {
        let vote = raft.with_raft_state(|state| *state.vote_ref()).await.ok()?;
        let is_resumed = vote.is_committed() && vote.leader_id().voted_for() == Some(own);
        let end = if is_resumed { log.get_log_state().await.ok()?.last_log_id? } else { return None };
        Some(Self { vote, last_index: end.index })
    }

    /// Returns whether all entries from before the restart are applied, or the vote has changed.
    pub(super) fn is_caught_up(&self, now: &RaftMetrics<u64, Peer>) -> bool {
        now.vote != self.vote || now.last_applied.map(|id| id.index) >= Some(self.last_index)
    }

    /// Waits until `is_caught_up` returns true.
    ///
    /// # Errors
    /// Fails if the deadline passes or the server stops.
    pub(super) async fn wait_caught_up<M: Fsm>(
        &self,
        raft: &Raft<M>,
        until: Instant,
    ) -> Result<(), ReadError> {
        let mut metrics = raft.metrics();
        match timeout_at(until, metrics.wait_for(|now| self.is_caught_up(now))).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ReadError::Stopped),
            Err(_) => Err(ReadError::Unconfirmed),
        }
    }
}
