//! Publishes the current leader on a watch channel.

use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::raft::election::leader_contact::{ContactState, LeaderContact};
use crate::raft::fsm::Fsm;
use crate::raft::types::{Raft, TypeConfig};

/// The current leader, as far as this server knows.
///
/// A Raft term is not a leader epoch. A server can become the leader again in the same term, after losing
/// and regaining its quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The newest term this server has seen.
    pub term: u64,
    /// Whether this server is the leader. The value can be briefly stale; only a commit proves leadership.
    pub is_leader: bool,
    /// The leader's address, if known.
    pub leader: Option<String>,
    /// The time of the last leader contact, set once that is more than an election timeout ago. On a former
    /// leader, the time of the last response from a quorum. While it is set, pending requests cannot
    /// complete.
    pub silent_since: Option<Instant>,
    /// Whether this server cannot reach a quorum and therefore cannot elect a leader. Clients should try
    /// another server.
    pub is_cut_off: bool,
}

impl Leadership {
    #[must_use]
    pub const fn has_leader(&self) -> bool {
        self.is_leader || self.leader.is_some()
    }

    fn from_metrics<M: Fsm>(
        metrics: &RaftServerMetrics<TypeConfig<M>>,
        contact_state: &ContactState,
    ) -> Self {
        let nodes = metrics.membership_config.membership();
        let silent_since = contact_state.lost_since(&metrics.vote);
        let leader = metrics.current_leader.filter(|_| silent_since.is_none());
        let leader = leader.and_then(|id| nodes.get_node(&id));
        Leadership {
            term: metrics.vote.leader_id.term,
            is_leader: metrics.state.is_leader() && silent_since.is_none(),
            leader: leader.map(|peer| peer.addr.clone()),
            silent_since,
            is_cut_off: silent_since.is_some() && contact_state.is_cut_off,
        }
    }
}

/// Publishes leadership changes until Raft stops, and then publishes that there is no leader.
///
/// Also disables openraft's tick while this server is the only member. It needs no heartbeats or elections,
/// and the tick would be most of its idle CPU use.
pub(crate) async fn publish<M: Fsm>(
    raft: Raft<M>,
    contact: LeaderContact,
    sender: watch::Sender<Leadership>,
) {
    let mut metrics = raft.server_metrics();
    let mut contact_state = contact.watch();
    let mut was_alone = false;
    loop {
        let (now, is_alone) = {
            let metrics = metrics.borrow_and_update();
            let now = Leadership::from_metrics(&metrics, &contact_state.borrow_and_update());
            // Learners count as members, because they need heartbeats.
            let mut members = metrics.membership_config.membership().nodes();
            let is_alone = now.is_leader && members.all(|(id, _)| *id == metrics.id);
            (now, is_alone)
        };
        if is_alone != was_alone {
            raft.runtime_config().tick(!is_alone);
            was_alone = is_alone;
        }
        if now.is_leader && !sender.borrow().is_leader {
            // Winning an election counts as a response from a quorum.
            contact.record_contact();
        }
        sender.send_if_modified(|current| std::mem::replace(current, now) != *current);
        let is_closed = tokio::select! {
            changed = metrics.changed() => changed.is_err(),
            changed = contact_state.changed() => changed.is_err(),
        };
        if is_closed {
            sender.send_modify(|current| {
                current.is_leader = false;
                current.leader = None;
            });
            return;
        }
    }
}
