//! Leader election with pre-vote, quorum checks and leadership transfer. openraft's own election timer is disabled.
//!
//! [`server_core::membership::election`] makes the decisions, and this module carries them out.

pub(super) mod leader_contact;
pub(super) mod leadership;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use proto::ids::random_u64;
use proto::wire::v1;
use server_core::membership::election::{
    ElectionState, ElectionStep, LogPosition, PreVoteResult, VoterState, Voters, answer_pre_vote, decide,
    successor,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::raft::codec;
use crate::raft::config::Timings;
use crate::raft::election::leader_contact::LeaderContact;
use crate::raft::fsm::Fsm;
use crate::raft::storage::log::Log;
use crate::raft::transport::dial::Purpose;
use crate::raft::transport::links::{Link, Links};
use crate::raft::types::{LogId, Membership, Peer, Raft, Vote};

/// How long a leader waits for its successor to catch up and to win the election.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of election timeouts for which a server starts no election after it has transferred its leadership. If
/// it receives no requests, it would otherwise miss its successor's election and compete with it.
const ABSTENTION_TIMEOUTS: u32 = 3;

/// How often the wait for an election doubles. With the default timings, it grows to about 13 s.
const MAX_DOUBLINGS: u32 = 5;

/// Starts elections and answers the pre-vote requests of other servers. Cheap to clone.
pub(crate) struct Elections<M: Fsm> {
    pub(super) own_id: u64,
    pub(super) raft: Raft<M>,
    pub(super) log: Log<M>,
    pub(super) links: Links,
    pub(super) contact: LeaderContact,
    pub(super) timings: Timings,
}

impl<M: Fsm> Elections<M> {
    /// Runs the election timer and the leader's quorum check until Raft stops.
    pub(super) async fn run(self: Arc<Self>) {
        self.campaign_after_restart().await;

        let mut metrics = self.raft.server_metrics();
        let mut election_timeout = self.election_timeout();
        // The elections that this server has started since its last contact with a leader.
        let mut elections = 0;
        loop {
            let (voters, state, vote) = {
                let metrics = metrics.borrow_and_update();
                (voters(metrics.membership_config.membership()), metrics.state, metrics.vote)
            };
            let is_leader = state.is_leader();
            let since_contact = self.silent_for(&voters);
            if since_contact < self.timings.election_min {
                elections = 0;
            }
            let step = decide(ElectionState {
                own_id: self.own_id,
                voters: &voters,
                is_leader,
                is_candidate: state.is_candidate(),
                since_contact,
                timeout: if is_leader { self.timings.election_min } else { election_timeout },
                hold_off: self.contact.defer_for(self.own_id),
            });
            if is_leader && matches!(step, ElectionStep::Wait(_)) {
                // The leader may have been marked as lost just before a quorum acknowledged its messages. No
                // quorum check follows in that case, so clear the mark here.
                self.contact.mark_found(&vote);
            }
            let pause = match step {
                ElectionStep::Idle => None,
                ElectionStep::Wait(time) => Some(time),
                ElectionStep::CampaignNow => {
                    self.campaign().await;
                    Some(self.timings.vote_timeout())
                }
                ElectionStep::CheckQuorum => {
                    if !self.check_quorum(&voters).await {
                        self.contact.mark_lost(vote, since_contact);
                    }
                    Some(self.timings.heartbeat / 4)
                }
                ElectionStep::PreVote => {
                    self.contact.mark_lost(vote, since_contact);
                    election_timeout = self.election_timeout();
                    let wait = self.pre_vote(&voters, elections).await;
                    elections += u32::from(wait.is_some());
                    Some(wait.unwrap_or(self.timings.heartbeat / 4))
                }
            };
            let changed = match pause {
                None => metrics.changed().await,
                // Only a new leader ends the delay after a pre-vote, or two candidates could keep interrupting
                // each other.
                Some(pause) if step == ElectionStep::PreVote => {
                    let elected = metrics.wait_until(|now| now.vote.committed && now.vote != vote);
                    if let Ok(Err(_)) = timeout(pause, elected).await {
                        return;
                    }

                    // The new leader's first contact may not have been recorded yet.
                    if metrics.borrow_watched().vote != vote {
                        sleep(self.timings.heartbeat / 4).await;
                    }
                    Ok(())
                }
                Some(pause) => timeout(pause, metrics.changed()).await.unwrap_or(Ok(())),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Starts an election without waiting for the election timeout, if this server was the leader before its restart
    /// and a quorum grants its pre-vote.
    async fn campaign_after_restart(&self) {
        let metrics = self.raft.server_metrics();
        let was_leader = || is_leader_vote(&metrics.borrow_watched().vote, self.own_id);
        if !was_leader() {
            return;
        }

        let voters = voters(metrics.borrow_watched().membership_config.membership());
        // A successor may make contact during the pre-vote, so check the vote again.
        if self.wins_pre_vote(&voters).await && was_leader() {
            self.campaign().await;
        }
    }

    /// Returns the time since the last contact with a leader or, on the leader, since a quorum last
    /// acknowledged it.
    fn silent_for(&self, voters: &Voters) -> Duration {
        self.contact.silent_for().min(voters.time_since_quorum(self.own_id, &self.links.ack_ages()))
    }

    /// Returns a new random election timeout between `election_min` and `election_max`.
    fn election_timeout(&self) -> Duration {
        let Timings { election_min, election_max, .. } = self.timings;
        election_min + jitter(election_max.saturating_sub(election_min))
    }

    /// Returns how long this server defers to a candidate after granting its pre-vote. Randomized, because
    /// two simultaneous candidates defer to each other.
    fn head_start(&self) -> Duration {
        self.timings.heartbeat / 2 + jitter(self.timings.heartbeat / 2)
    }

    /// Starts a real election.
    async fn campaign(&self) {
        // If Raft has stopped, the caller finds out on its next wait for metrics.
        self.raft.trigger().elect(false).await.ok();
    }

    /// Runs a pre-vote and starts an election if a quorum grants it. Returns how long to wait for the result,
    /// or `None` if no election was started. The wait doubles with each of the `failed` elections, because with
    /// slow disks each retry would otherwise cancel an election that is about to succeed.
    async fn pre_vote(&self, voters: &Voters, failed: u32) -> Option<Duration> {
        let time_limit = self.timings.vote_timeout();
        let has_quorum = self.wins_pre_vote(voters).await;
        let backoff = time_limit * (2_u32.pow(failed.min(MAX_DOUBLINGS)) - 1);
        let election_wait = time_limit / 4 + jitter(time_limit * 3 / 4) + backoff;
        if !(has_quorum
            && self.contact.try_become_candidate(self.own_id, self.timings.election_min, election_wait))
        {
            return None;
        }
        tracing::info!("lost contact with the leader; starting an election");
        self.campaign().await;
        Some(election_wait)
    }

    /// Requests pre-votes, and returns whether a quorum grants them.
    async fn wins_pre_vote(&self, voters: &Voters) -> bool {
        let Ok(last_log) = self.log.last().await else { return false };
        let grants = |answer: &v1::PreVoteResponse| answer.result() == v1::RaftPreVoteResult::Granted;
        self.poll(voters, last_log, grants, Purpose::Log, self.timings.vote_timeout()).await
    }

    /// Asks the voters whether they still follow this leader, for at most `election_max - election_min`.
    /// Missed acknowledgments alone prove nothing, because their disks may be slow or this process may have
    /// been paused.
    async fn check_quorum(&self, voters: &Voters) -> bool {
        let Timings { heartbeat, election_min, election_max, .. } = self.timings;
        let deadline = Instant::now() + election_max.saturating_sub(election_min);
        // The live leader that a voter reports may be this server's successor, so check its id.
        let follows_us = |answer: &v1::PreVoteResponse| {
            answer.result() == v1::RaftPreVoteResult::LeaderAlive && answer.follows == self.own_id
        };
        while self.silent_for(voters) >= election_min {
            let remaining = deadline.saturating_duration_since(Instant::now());
            // Use the snapshot connection, which has no entries queued. Report an empty log, so that no voter
            // treats this server as a candidate.
            if self.poll(voters, None, follows_us, Purpose::Snapshots, remaining).await {
                self.contact.record_contact();
            } else if Instant::now() + heartbeat / 4 >= deadline {
                return false;
            } else {
                sleep(heartbeat / 4).await;
            }
        }
        true
    }

    /// Sends a pre-vote request to the other voters. Returns whether this server and the voters whose
    /// response satisfies `agrees` form a quorum.
    async fn poll(
        &self,
        voters: &Voters,
        last_log: Option<LogId>,
        agrees: impl Fn(&v1::PreVoteResponse) -> bool,
        purpose: Purpose,
        time_limit: Duration,
    ) -> bool {
        let (mut agreed, mut responded) = (BTreeSet::from([self.own_id]), BTreeSet::from([self.own_id]));
        let mut requests: FuturesUnordered<_> =
            self.others(voters).map(|link| request_pre_vote(link, purpose, last_log, time_limit)).collect();
        while !voters.is_majority(&agreed)
            && let Some((voter, answer)) = requests.next().await
        {
            responded.extend(answer.map(|_| voter));
            agreed.extend(answer.filter(&agrees).map(|_| voter));
        }
        self.contact.record_poll(voters.is_majority(&responded));
        voters.is_majority(&agreed)
    }

    /// Answers a pre-vote request from a candidate whose log ends at `candidate_log`.
    pub(super) async fn handle_pre_vote(
        &self,
        candidate: u64,
        candidate_log: Option<LogId>,
    ) -> io::Result<v1::RaftPreVoteResult> {
        let last_log = self.log.last().await?.map(log_position);
        let voters = voters(self.raft.server_metrics().borrow_watched().membership_config.membership());
        let vote = self.raft.server_metrics().borrow_watched().vote;

        // A leader that requests a pre-vote has restarted, so its lease has ended. Its quorum checks report no log.
        let has_leader_restarted = is_leader_vote(&vote, candidate) && candidate_log.is_some();
        let since_contact = if has_leader_restarted { Duration::MAX } else { self.silent_for(&voters) };

        let voter_state = VoterState { since_contact, lease: self.timings.lease(), last_log };
        Ok(match answer_pre_vote(voter_state, candidate_log.map(log_position)) {
            PreVoteResult::Granted if self.contact.try_grant_pre_vote(candidate, self.head_start()) => {
                v1::RaftPreVoteResult::Granted
            }
            PreVoteResult::Granted => v1::RaftPreVoteResult::OtherCandidate,
            PreVoteResult::LeaderAlive => v1::RaftPreVoteResult::LeaderAlive,
            PreVoteResult::LogIsBehind => v1::RaftPreVoteResult::LogIsBehind,
        })
    }

    /// Transfers leadership to the most up-to-date voter, restricted to `targets` if given. Waits at most
    /// `TRANSFER_TIMEOUT` for a new leader. Does nothing on a follower or a single server. The caller must
    /// pause proposals first.
    pub(super) async fn transfer_leadership(&self, targets: Option<&BTreeSet<u64>>) {
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        if let Ok(None) | Err(_) = timeout_at(deadline, self.try_transfer_leadership(targets)).await {
            return;
        }
        let mut metrics = self.raft.server_metrics();
        let own = self.own_id;
        let elected = metrics.wait_until(|now| now.current_leader.is_some_and(|leader| leader != own));
        match timeout_at(deadline, elected).await {
            Ok(_) => tracing::info!("transferred leadership"),
            Err(_) => tracing::warn!("leadership transfer timed out"),
        }
    }

    /// Asks a successor to start an election. Returns its id if it agreed.
    async fn try_transfer_leadership(&self, targets: Option<&BTreeSet<u64>>) -> Option<u64> {
        let mut metrics = self.raft.metrics();
        // Wait until the successor has the whole log, so that it wins immediately.
        let (next, peer, vote) = loop {
            {
                let now = metrics.borrow_and_update();
                let others = now.replication.iter().flatten();
                let others = others.filter(|(id, _)| targets.is_none_or(|targets| targets.contains(id)));
                let matched: Vec<_> = others.map(|(id, matched)| (*id, matched.map(log_position))).collect();
                let membership = now.membership_config.membership();
                let next = successor(self.own_id, &voters(membership), &matched)?;
                let is_caught_up = now.replication.iter().flatten().any(|(id, matched)| {
                    *id == next && matched.map(|matched| matched.index) >= now.last_log_index
                });
                if is_caught_up {
                    break (next, membership.get_node(&next).cloned()?, now.vote);
                }
            }
            metrics.changed().await.ok()?;
        };
        let mut link = self.links.get(next, &peer).ok()?;
        tracing::info!(next = peer.name, "transferring leadership");
        self.contact.abstain(self.timings.election_max * ABSTENTION_TIMEOUTS);
        link.request_election(&vote).await.ok()?.then_some(next)
    }

    fn others(&self, voters: &Voters) -> impl Iterator<Item = Link> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let ids = voters.all();
        let nodes = metrics.membership_config.membership().nodes();
        let others = nodes.filter(|(id, _)| ids.contains(id) && **id != self.own_id);
        let peers: Vec<(u64, Peer)> = others.map(|(id, peer)| (*id, peer.clone())).collect();
        peers.into_iter().filter_map(|(id, peer)| self.links.get(id, &peer).ok())
    }
}

/// Sends one pre-vote request. Returns the server's id and its response, if any.
async fn request_pre_vote(
    mut link: Link,
    purpose: Purpose,
    last_log: Option<LogId>,
    time_limit: Duration,
) -> (u64, Option<v1::PreVoteResponse>) {
    let request = v1::PreVoteRequest { route: Some(link.route()), last_log: codec::encode(&last_log) };
    let client = if purpose == Purpose::Log { &mut link.log } else { &mut link.snapshots };
    let answer = match timeout(time_limit, client.pre_vote(request)).await {
        Ok(Ok(answer)) => Some(answer.into_inner()),
        Ok(Err(status)) => {
            link.log_rejection(&status);
            None
        }
        Err(_) => None,
    };
    (link.target, answer)
}

/// Returns whether `vote` has made `server` the leader.
pub(super) fn is_leader_vote(vote: &Vote, server: u64) -> bool {
    vote.committed && vote.leader_id.node_id == server
}

fn voters(membership: &Membership) -> Voters {
    Voters(membership.get_joint_config().clone())
}

/// Returns a random duration between zero and `max`.
fn jitter(max: Duration) -> Duration {
    max.mul_f64((random_u64() >> 32) as f64 / f64::from(u32::MAX))
}

fn log_position(id: LogId) -> LogPosition {
    LogPosition { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}
