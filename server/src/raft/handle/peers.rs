//! The methods of the handle that involve other servers: membership changes, leadership transfer and linearizable reads.

use std::collections::BTreeSet;

use proto::wire::v1::raft_server::RaftServer;
use tokio::sync::{oneshot, watch};

use super::Handle;
use crate::raft::fsm::Fsm;
use crate::raft::members::{self, Member, MemberStatus, MembershipError};
use crate::raft::reads::ReadError;
use crate::raft::transport::service::Service;

/// Ends the pause of proposals. The loss of leadership cancels the task that transfers it.
struct ResumeOnDrop<'p>(&'p watch::Sender<bool>);

impl Drop for ResumeOnDrop<'_> {
    fn drop(&mut self) {
        self.0.send_replace(false);
    }
}

impl<M: Fsm> Handle<M> {
    /// Returns the Raft gRPC service, to be served on [`crate::raft::Config::addr`]. It does no
    /// authentication, so the caller must restrict it to servers. Holding it does not keep the log open.
    #[must_use]
    pub fn service(&self) -> RaftServer<Service<M>> {
        self.shared.service.clone().into_server()
    }

    /// Bootstraps a cluster of servers that were started with [`crate::raft::Bootstrap::Wait`]. `members`
    /// must include this server.
    ///
    /// Any number of servers may call this with the same members, in any order. If a peer has already
    /// requested this server's vote, the call does nothing, and [`Handle::members`] stays empty until that
    /// peer's cluster is formed.
    ///
    /// # Errors
    /// [`MembershipError::Refused`] if this server belongs to a different cluster, is not in `members`, or an
    /// id appears twice. [`MembershipError::Stopped`] if Raft has stopped.
    pub async fn bootstrap(&self, members: &[Member]) -> Result<(), MembershipError> {
        members::bootstrap(&self.shared.raft, members).await
    }

    /// Adds a server as a learner, which receives the log but does not vote. [`Handle::members`] shows its
    /// progress. A second call changes nothing, not even the address.
    ///
    /// # Errors
    /// See [`MembershipError`]. Rejected while another change is uncommitted.
    pub async fn add_learner(&self, member: &Member) -> Result<(), MembershipError> {
        self.await_change(members::add_learner(&self.shared.raft, member)).await
    }

    /// Updates a member's address and name. The caller must verify that the same server is at the new
    /// address. Idempotent.
    ///
    /// # Errors
    /// See [`MembershipError`]. Rejected for a non-member, and while another change is uncommitted.
    pub async fn update_address(&self, member: &Member) -> Result<(), MembershipError> {
        self.await_change(members::update_address(&self.shared.raft, member)).await
    }

    /// Promotes learners to voters. The caller must check that they have caught up, because a lagging voter
    /// enlarges the quorum without helping to reach it. Idempotent.
    ///
    /// # Errors
    /// See [`MembershipError`]. Rejected for a non-member, and while another change is uncommitted.
    pub async fn promote(&self, ids: &[u64]) -> Result<(), MembershipError> {
        self.await_change(members::promote(&self.shared.raft, ids)).await
    }

    /// Removes a voter or a learner. A leader that removes itself stays the leader until the change is
    /// committed. Does nothing for a non-member.
    ///
    /// # Errors
    /// See [`MembershipError`]. Rejected for the last voter, and while another change is uncommitted.
    pub async fn remove(&self, id: u64) -> Result<(), MembershipError> {
        self.await_change(members::remove(&self.shared.raft, id)).await
    }

    /// Returns all members, sorted by id. On a follower, the list may miss the latest change.
    #[must_use]
    pub fn members(&self) -> Vec<MemberStatus> {
        members::status(&self.shared.raft)
    }

    /// Returns whether this server is the leader and the only member, and has applied all acknowledged
    /// writes. Its reads then need no quorum check.
    #[must_use]
    pub fn is_sole_leader(&self) -> bool {
        let metrics = self.shared.raft.server_metrics();
        let metrics = metrics.borrow();
        let mut members = metrics.membership_config.membership().nodes();
        let is_caught_up =
            || self.shared.resumed.is_none_or(|it| it.is_caught_up(&self.shared.raft.metrics().borrow()));
        metrics.state.is_leader() && members.all(|(id, _)| *id == metrics.id) && is_caught_up()
    }

    /// Transfers leadership to one of `targets`, pausing proposals for at most `TRANSFER_TIMEOUT`. This
    /// server stays the leader if no target takes over in time. Cancel-safe.
    pub async fn transfer_leadership_to(&self, targets: &BTreeSet<u64>) {
        self.shared.pausing.send_replace(true);
        let _resume = ResumeOnDrop(&self.shared.pausing);
        self.shared.elections.transfer_leadership(Some(targets)).await;
    }

    /// Waits until all previously acknowledged writes are applied here, so that a following read is
    /// linearizable. Returns the read index.
    ///
    /// Concurrent callers share one quorum check. Takes at most `READ_INDEX_TIMEOUT`, or twice that if a
    /// check was already running.
    ///
    /// # Errors
    /// See [`ReadError`]. Succeeds only on a leader that a quorum confirms.
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        let (reader, answer) = oneshot::channel();
        let result = async {
            self.shared.readers.send(reader).await.map_err(|_| ReadError::Stopped)?;
            answer.await.unwrap_or(Err(ReadError::Stopped))
        };
        tokio::select! {
            result = result => result,
            () = self.leader_lost() => Err(ReadError::NotLeader { addr: None }),
        }
    }

    /// Waits for a membership change. Reports its outcome as unknown if contact with the leader is lost
    /// first.
    async fn await_change(
        &self,
        change: impl Future<Output = Result<(), MembershipError>>,
    ) -> Result<(), MembershipError> {
        tokio::select! {
            result = change => result,
            () = self.leader_lost() => Err(MembershipError::Unknown),
        }
    }
}
