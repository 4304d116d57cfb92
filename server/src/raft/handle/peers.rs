//! The methods of the handle that involve other servers: membership changes, leadership transfer and linearizable reads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use proto::wire::v1::raft_server::RaftServer;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Handle, is_caught_up_leader};
use crate::raft::fsm::Fsm;
use crate::raft::members::{Member, MemberStatus, MembershipError, peer};
use crate::raft::reads::{self, ReadError};
use crate::raft::transport::service::Service;
use crate::raft::types::Peer;
use crate::raft::writes::{WriteResult, retry_while_leader};

/// Time to commit the two entries of a membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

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
        let raft = &self.shared.raft;
        let first: BTreeMap<u64, Peer> = members.iter().map(|member| (member.id, peer(member))).collect();
        if first.len() != members.len() {
            return Err(MembershipError::Refused("two members have the same id".into()));
        }
        match raft.initialize(first.clone()).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                let current = raft
                    .with_raft_state(|state| state.membership_state.effective().membership().clone())
                    .await;
                let current = current.map_err(|_| MembershipError::Stopped)?;
                let current: BTreeMap<u64, Peer> =
                    current.nodes().map(|(id, peer)| (*id, peer.clone())).collect();
                // An empty membership means that a peer bootstrapped first and has already requested this
                // server's vote.
                let is_initialized = current.is_empty() || current == first;
                let reason = "this server already belongs to a cluster; use add, promote or remove to change its members";
                if is_initialized { Ok(()) } else { Err(MembershipError::Refused(reason.into())) }
            }
            Err(RaftError::APIError(error)) => Err(MembershipError::Refused(error.to_string())),
            Err(RaftError::Fatal(_)) => Err(MembershipError::Stopped),
        }
    }

    /// Adds a server as a learner, which receives the log but does not vote. [`Handle::members`] shows its
    /// progress. A second call changes nothing, not even the address.
    ///
    /// # Errors
    /// See [`MembershipError`]. Rejected while another change is uncommitted.
    pub async fn add_learner(&self, member: &Member) -> Result<(), MembershipError> {
        self.await_change(|| self.shared.raft.add_learner(member.id, peer(member), false)).await
    }

    /// Updates a member's address and name. The caller must verify that the same server is at the new
    /// address. Idempotent.
    ///
    /// # Errors
    /// See [`MembershipError`]. Rejected for a non-member, and while another change is uncommitted.
    pub async fn update_address(&self, member: &Member) -> Result<(), MembershipError> {
        let metrics = self.shared.raft.server_metrics();
        let stored = metrics.borrow_watched().membership_config.membership().get_node(&member.id).cloned();
        match stored {
            None => Err(MembershipError::Refused(format!("{} is not a member", member.name))),
            Some(stored) if stored == peer(member) => Ok(()),
            Some(_) => {
                let change = ChangeMembers::SetNodes(BTreeMap::from([(member.id, peer(member))]));
                self.await_change(|| self.shared.raft.change_membership(change.clone(), true)).await
            }
        }
    }

    /// Promotes learners to voters. The caller must check that they have caught up, because a lagging voter
    /// enlarges the quorum without helping to reach it. Idempotent.
    ///
    /// # Errors
    /// See [`MembershipError`]. Rejected for a non-member, and while another change is uncommitted.
    pub async fn promote(&self, ids: &[u64]) -> Result<(), MembershipError> {
        let change = ChangeMembers::AddVoterIds(ids.iter().copied().collect());
        self.await_change(|| self.shared.raft.change_membership(change.clone(), true)).await
    }

    /// Removes a voter or a learner. A leader that removes itself stays the leader until the change is
    /// committed. Does nothing for a non-member.
    ///
    /// # Errors
    /// See [`MembershipError`]. Rejected for the last voter, and while another change is uncommitted.
    pub async fn remove(&self, id: u64) -> Result<(), MembershipError> {
        let stored = self.shared.raft.server_metrics().borrow_watched().membership_config.clone();
        let change = if stored.membership().voter_ids().any(|voter| voter == id) {
            ChangeMembers::RemoveVoters(BTreeSet::from([id]))
        } else if stored.membership().get_node(&id).is_some() {
            ChangeMembers::RemoveNodes(BTreeSet::from([id]))
        } else {
            return Ok(());
        };
        self.await_change(|| self.shared.raft.change_membership(change.clone(), false)).await
    }

    /// Returns all members, sorted by id. On a follower, the list may miss the latest change.
    #[must_use]
    pub fn members(&self) -> Vec<MemberStatus> {
        let metrics = self.shared.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let matched = |id: u64| metrics.replication.as_ref()?.get(&id).copied().flatten().map(|id| id.index);
        let status = |(id, peer): (&u64, &Peer)| MemberStatus {
            member: Member { id: *id, addr: peer.addr.clone(), name: peer.name.clone() },
            is_voter: voters.contains(id),
            is_leader: metrics.current_leader == Some(*id),
            matched: matched(*id),
        };
        membership.nodes().map(status).collect()
    }

    /// Returns whether this server is the leader and the only member, and has applied all acknowledged
    /// writes. Its reads then need no quorum check.
    #[must_use]
    pub fn is_sole_leader(&self) -> bool {
        let metrics = self.shared.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut members = metrics.membership_config.membership().nodes();
        is_caught_up_leader(&metrics) && members.all(|(id, _)| *id == metrics.id)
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
    /// Concurrent callers share one quorum check. Takes at most `READ_INDEX_TIMEOUT`.
    ///
    /// # Errors
    /// See [`ReadError`]. Succeeds only on a leader that a quorum confirms.
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        tokio::select! {
            result = reads::confirm(&self.shared.raft) => result,
            () = self.leader_lost() => Err(ReadError::NotLeader { addr: None }),
        }
    }

    /// Waits for a membership change. Reports its outcome as unknown if contact with the leader is lost
    /// first.
    async fn await_change<F: Future<Output = WriteResult<M>>>(
        &self,
        change: impl Fn() -> F,
    ) -> Result<(), MembershipError> {
        let change = retry_while_leader(&self.shared.raft, change);
        let result = tokio::select! {
            result = timeout(CHANGE_TIMEOUT, change) => result.map_err(|_| MembershipError::Unknown)?,
            () = self.leader_lost() => return Err(MembershipError::Unknown),
        };
        result.map(drop).map_err(|error| match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
                MembershipError::NotLeader { addr: forward.leader_node.map(|peer| peer.addr) }
            }
            RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
                MembershipError::Refused(error.to_string())
            }
            // A precondition fails if another change comes between the two entries of this one.
            RaftError::APIError(
                ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_),
            ) => MembershipError::Unknown,
            RaftError::Fatal(_) => MembershipError::Stopped,
        })
    }
}
