//! Leader election with pre-vote, quorum checks and leadership transfer. openraft's own election timer is disabled.
//!
//! [`server_core::membership::election`] makes the decisions, and this module carries them out.

pub(super) mod leader_contact;
pub(super) mod leadership;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::ids::random_u64;
use proto::wire::v1;
use server_core::membership::election::{Answer, Asked, Standing, Step, Voters, answer, decide, successor};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::raft::codec;
use crate::raft::config::Timings;
use crate::raft::election::leader_contact::LeaderContact;
use crate::raft::fsm::Fsm;
use crate::raft::storage::log::Log;
use crate::raft::transport::dial::Purpose;
use crate::raft::transport::links::{Link, Links};
use crate::raft::transport::wire::place;
use crate::raft::types::{LogId, Membership, Peer, Raft, StorageError};

/// How long a leader waits for its successor: two election attempts and the expiry of a lease.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the target of a leadership transfer campaigns.
const TRANSFER_ATTEMPTS: u32 = 4;

/// The part of a server that stands for election, and answers those that want to. Clones are the same.
pub(crate) struct Elections<M: Fsm> {
    own: u64,
    raft: Raft<M>,
    log: Log<M>,
    links: Links,
    contact: LeaderContact,
    timings: Timings,
}

impl<M: Fsm> Clone for Elections<M> {
    fn clone(&self) -> Self {
        Self {
            own: self.own,
            raft: self.raft.clone(),
            log: self.log.clone(),
            links: self.links.clone(),
            contact: self.contact.clone(),
            timings: self.timings,
        }
    }
}

impl<M: Fsm> Elections<M> {
    pub(super) fn new(
        own: u64,
        raft: Raft<M>,
        log: Log<M>,
        links: Links,
        contact: LeaderContact,
        timings: Timings,
    ) -> Self {
        Self { own, raft, log, links, contact, timings }
    }

    #[cfg(test)]
    pub(super) const fn contact(&self) -> &LeaderContact {
        &self.contact
    }

    /// How long a candidate is given to win.
    pub(super) fn vote_within(&self) -> Duration {
        self.timings.vote_within()
    }

    /// Stands for election whenever that is due, until the consensus core is gone.
    pub(super) async fn run(self) {
        let mut metrics = self.raft.server_metrics();
        let mut election_timeout = self.election_timeout();
        loop {
            let (voters, state, vote) = {
                let metrics = metrics.borrow_and_update();
                (voters(metrics.membership_config.membership()), metrics.state, metrics.vote)
            };
            let leads = state.is_leader();
            let silent_for = self.silent_for(&voters);
            let step = decide(Standing {
                own: self.own,
                voters: &voters,
                leads,
                stands: state.is_candidate(),
                silent_for,
                patience: if leads { self.timings.election_min } else { election_timeout },
                stands_back_for: self.contact.stands_back_for(self.own),
            });
            if leads && matches!(step, Step::Wait(_)) {
                // It may have been given up a moment ago, and a majority has taken its messages since: then nobody is asked any more.
                self.contact.found(&vote);
            }
            let pause = match step {
                Step::Rest => None,
                Step::Wait(time) => Some(time),
                Step::StandAtOnce => {
                    self.campaign().await;
                    Some(self.timings.vote_within())
                }
                Step::AskWhoFollows => {
                    if !self.check_quorum(&voters).await {
                        self.contact.lose(vote, silent_for);
                    }
                    Some(self.timings.heartbeat / 4)
                }
                Step::Canvass => {
                    self.contact.lose(vote, silent_for);
                    election_timeout = self.election_timeout();
                    Some(self.pre_vote(&voters).await.unwrap_or(self.timings.heartbeat / 4))
                }
            };
            let changed = match pause {
                None => metrics.changed().await,
                // A pause after an election is kept whatever changes, or two candidates would chase each other.
                Some(pause) if step == Step::Canvass => {
                    sleep(pause).await;
                    Ok(())
                }
                Some(pause) => timeout(pause, metrics.changed()).await.unwrap_or(Ok(())),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Time since somebody was known to lead: we heard it, or a majority took our messages.
    fn silent_for(&self, voters: &Voters) -> Duration {
        self.contact.silent_for().min(voters.silence(self.own, &self.links.followed()))
    }

    /// The silence that this server waits for, anew each time: the shortest and some chance.
    fn election_timeout(&self) -> Duration {
        let Timings { election_min, election_max, .. } = self.timings;
        election_min + chance(election_max.saturating_sub(election_min))
    }

    /// How long a candidate that asks is given to stand. By chance, because two that ask at once let each other go first.
    fn head_start(&self) -> Duration {
        self.timings.heartbeat / 2 + chance(self.timings.heartbeat / 2)
    }

    /// Asks for votes in earnest.
    async fn campaign(&self) {
        // The core being gone is seen by who waits for its next change.
        self.raft.trigger().elect().await.ok();
    }

    /// Asks the other voters whether they would vote for us, and stands if a majority would; then returns how long to wait before anything else is
    /// tried.
    async fn pre_vote(&self, voters: &Voters) -> Option<Duration> {
        let within = self.timings.vote_within();
        let last_log = self.log.last().await.ok()?;
        let grants = |answer: &v1::RaftPreVoted| answer.result() == v1::RaftPreVoteResult::Granted;
        let would = self.poll(voters, last_log, grants, Purpose::Log, within).await;
        let to_win = within / 4 + chance(within * 3 / 4);
        if !(would && self.contact.goes_first(self.own, self.timings.election_min, to_win)) {
            return None;
        }
        tracing::info!("the leader is silent: standing for election");
        self.campaign().await;
        Some(to_win)
    }

    /// Finds out whether a majority still follows us, and takes as long for it as others may take before they stand. Their disks may be slow, or
    /// we may have stood still ourselves: so what counts is not how long they have been silent, but what they say now.
    async fn check_quorum(&self, voters: &Voters) -> bool {
        let Timings { heartbeat, election_min, election_max, .. } = self.timings;
        let deadline = Instant::now() + election_max.saturating_sub(election_min);
        // The leader that lives may be our successor.
        let hears_us = |answer: &v1::RaftPreVoted| {
            answer.result() == v1::RaftPreVoteResult::LeaderLives && answer.follows == self.own
        };
        while self.silent_for(voters) >= election_min {
            let left = deadline.saturating_duration_since(Instant::now());
            // On the connection that no entries wait for; and as one without a log, whom nobody takes for a candidate.
            if self.poll(voters, None, hears_us, Purpose::Snapshots, left).await {
                self.contact.leader();
            } else if Instant::now() + heartbeat / 4 >= deadline {
                return false;
            } else {
                sleep(heartbeat / 4).await;
            }
        }
        true
    }

    /// Asks the other voters whether they would vote for a log that ends there; returns whether so many agree that they decide together with us.
    async fn poll(
        &self,
        voters: &Voters,
        last_log: Option<LogId>,
        agrees: impl Fn(&v1::RaftPreVoted) -> bool,
        over: Purpose,
        within: Duration,
    ) -> bool {
        let (mut agreed, mut there) = (BTreeSet::from([self.own]), BTreeSet::from([self.own]));
        let mut asked: FuturesUnordered<_> =
            self.others(voters).map(|link| ask(link, over, last_log, within)).collect();
        while !voters.is_majority(&agreed)
            && let Some((voter, answer)) = asked.next().await
        {
            there.extend(answer.map(|_| voter));
            agreed.extend(answer.filter(&agrees).map(|_| voter));
        }
        self.contact.asked(voters.is_majority(&there));
        voters.is_majority(&agreed)
    }

    /// Says whether we would vote for a server whose log ends there.
    pub(super) async fn answer(
        &self,
        candidate: u64,
        its_log: Option<LogId>,
    ) -> Result<v1::RaftPreVoteResult, StorageError> {
        let last_log = self.log.last().await?.map(place);
        let voters = voters(self.raft.server_metrics().borrow().membership_config.membership());
        let silent_for = self.silent_for(&voters);
        let asked = Asked { silent_for, lease: self.timings.lease(), last_log };
        Ok(match answer(asked, its_log.map(place)) {
            Answer::Granted if self.contact.lets_go_first(candidate, self.head_start()) => {
                v1::RaftPreVoteResult::Granted
            }
            Answer::Granted => v1::RaftPreVoteResult::AnotherStands,
            Answer::LeaderLives => v1::RaftPreVoteResult::LeaderLives,
            Answer::LogIsBehind => v1::RaftPreVoteResult::LogIsBehind,
        })
    }

    /// Stands at once, because the leader asks us to; a few times, because another voter may still wait for the end of its lease.
    pub(super) async fn take_over(&self, from: u64) {
        let mut metrics = self.raft.server_metrics();
        for _ in 0..TRANSFER_ATTEMPTS {
            if self.raft.trigger().elect().await.is_err() {
                return;
            }
            let led = metrics.wait_for(|now| now.current_leader.is_some_and(|leader| leader != from));
            if timeout(TRANSFER_TIMEOUT / TRANSFER_ATTEMPTS, led).await.is_ok() {
                return;
            }
        }
    }

    /// Asks the freshest of the others, or of these targets, to lead and waits until one does, for `TRANSFER_TIMEOUT` at most. Nothing when we do not
    /// lead or are alone. No more may be proposed meanwhile.
    pub(super) async fn transfer_leadership(&self, targets: Option<&BTreeSet<u64>>) {
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        if let Ok(None) | Err(_) = timeout_at(deadline, self.try_transfer_leadership(targets)).await {
            return;
        }
        let mut metrics = self.raft.server_metrics();
        let own = self.own;
        let led = metrics.wait_for(|now| now.current_leader.is_some_and(|leader| leader != own));
        match timeout_at(deadline, led).await {
            Ok(_) => tracing::info!("another server leads"),
            Err(_) => tracing::warn!("no other server took over in time"),
        }
    }

    /// Returns who was asked and agreed.
    async fn try_transfer_leadership(&self, targets: Option<&BTreeSet<u64>>) -> Option<u64> {
        let mut metrics = self.raft.metrics();
        // Whoever has all of the log wins at once.
        let (next, peer, vote) = loop {
            {
                let now = metrics.borrow_and_update();
                let others = now.replication.iter().flatten();
                let others = others.filter(|(id, _)| targets.is_none_or(|targets| targets.contains(id)));
                let matched: Vec<_> = others.map(|(id, matched)| (*id, matched.map(place))).collect();
                let membership = now.membership_config.membership();
                let next = successor(self.own, &voters(membership), &matched)?;
                let is_fresh = now.replication.iter().flatten().any(|(id, matched)| {
                    *id == next && matched.map(|matched| matched.index) >= now.last_log_index
                });
                if is_fresh {
                    break (next, membership.get_node(&next).cloned()?, now.vote);
                }
            }
            metrics.changed().await.ok()?;
        };
        let mut link = self.links.to(next, &peer).ok()?;
        let request = v1::RaftTakeOver { route: Some(link.route()), vote: codec::encode_vote(&vote) };
        tracing::info!(next = peer.name, "handing the lead over");
        let answered = link.log.take_over(request).await.ok()?;
        answered.into_inner().stands.then_some(next)
    }

    fn others(&self, voters: &Voters) -> impl Iterator<Item = Link> {
        let peers: Vec<(u64, Peer)> = {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow();
            let nodes = metrics.membership_config.membership().nodes();
            let ids = voters.all();
            nodes.filter(|(id, _)| ids.contains(id)).map(|(id, peer)| (*id, peer.clone())).collect()
        };
        let (own, links) = (self.own, self.links.clone());
        peers
            .into_iter()
            .filter(move |(id, _)| *id != own)
            .filter_map(move |(id, peer)| links.to(id, &peer).ok())
    }
}

/// Asks one server whether it would vote for us; returns who it is and what it says.
async fn ask(
    mut link: Link,
    over: Purpose,
    last_log: Option<LogId>,
    within: Duration,
) -> (u64, Option<v1::RaftPreVoted>) {
    let request = v1::RaftPreVote { route: Some(link.route()), last_log: codec::encode_mark(last_log) };
    let client = if over == Purpose::Log { &mut link.log } else { &mut link.snapshots };
    let answer = match timeout(within, client.pre_vote(request)).await {
        Ok(Ok(answer)) => Some(answer.into_inner()),
        Ok(Err(status)) => {
            link.note(&status);
            None
        }
        Err(_) => None,
    };
    (link.target, answer)
}

fn voters(membership: &Membership) -> Voters {
    Voters(membership.get_joint_config().clone())
}

/// Some part of a time, by chance.
fn chance(of: Duration) -> Duration {
    of.mul_f64((random_u64() >> 32) as f64 / f64::from(u32::MAX))
}
