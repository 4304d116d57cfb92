//! Publishes the current leader on a watch channel.

use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::raft::election::leader_contact::{ContactState, LeaderContact};
use crate::raft::fsm::Fsm;
use crate::raft::types::{Peer, Raft};

/// Who leads, as far as this server knows.
///
/// A term is not a reign: a server that restarts may lead again in the term it led before; so may one that no majority answered for a while.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The newest term this server has seen.
    pub term: u64,
    /// Whether this server leads. It may have been deposed a moment ago and not know it yet; only a commit proves it.
    pub leading: bool,
    /// Where the leader listens, if one is known.
    pub leader: Option<String>,
    /// When whoever led was last heard, once that is longer ago than an election waits for: by this server or, where it led itself, by a
    /// majority. Nobody leads then, as far as this server knows, and nobody can tell it what becomes of what waits here.
    pub silent_since: Option<Instant>,
    /// Whether this server hears too few others for any election to end its silence: who can asks another server.
    pub is_cut_off: bool,
}

impl Leadership {
    fn of(metrics: &RaftServerMetrics<u64, Peer>, heard: &ContactState) -> Self {
        let nodes = metrics.membership_config.membership();
        let silent_since = heard.lost_since(&metrics.vote);
        let leader = metrics.current_leader.filter(|_| silent_since.is_none());
        let leader = leader.and_then(|id| nodes.get_node(&id));
        Leadership {
            term: metrics.vote.leader_id.term,
            leading: metrics.state.is_leader() && silent_since.is_none(),
            leader: leader.map(|peer| peer.addr.clone()),
            silent_since,
            is_cut_off: silent_since.is_some() && heard.is_cut_off,
        }
    }
}

/// Keeps the fact up to date until the consensus core is gone, which leads nobody.
///
/// A leader that is alone has nobody to tell that it lives and no election to lose: while it is, the core's clock stands still, which
/// was most of what an idle server cost.
pub(crate) async fn follow<M: Fsm>(raft: Raft<M>, contact: LeaderContact, fact: watch::Sender<Leadership>) {
    let mut metrics = raft.server_metrics();
    let mut heard = contact.watch();
    loop {
        let (now, is_alone) = {
            let metrics = metrics.borrow_and_update();
            let now = Leadership::of(&metrics, &heard.borrow_and_update());
            // Whoever is to learn the log counts too: it hears heartbeats. A leader that was removed is not alone: its clock tells it
            // when to step down.
            let mut members = metrics.membership_config.membership().nodes();
            let is_alone = now.leading && members.all(|(id, _)| *id == metrics.id);
            (now, is_alone)
        };
        raft.runtime_config().tick(!is_alone);
        if now.leading && !fact.borrow().leading {
            // A majority has just voted for it.
            contact.leader();
        }
        fact.send_if_modified(|known| {
            let changed = *known != now;
            *known = now;
            changed
        });
        let gone = tokio::select! {
            changed = metrics.changed() => changed.is_err(),
            changed = heard.changed() => changed.is_err(),
        };
        if gone {
            fact.send_modify(|known| {
                known.leading = false;
                known.leader = None;
            });
            return;
        }
    }
}
