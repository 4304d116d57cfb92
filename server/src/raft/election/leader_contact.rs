//! Tracks the last contact with the leader, and the pre-vote granted since then.

use std::time::Duration;

use server_core::membership::election::Backing;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::raft::types::Vote;

/// When this server last heard a leader, and which candidate it has backed since. Where it leads itself, it counts as heard when a
/// majority has answered. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct LeaderContact(watch::Sender<ContactState>);

/// What was heard. Who watches it is told only when somebody is lost, or found again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ContactState {
    leader_at: Instant,
    /// Its times count from `leader_at`.
    backing: Backing,
    /// Whose lead is not heard any more, and since when.
    lost: Option<(Vote, Instant)>,
    /// Whether too few others answered, when they were asked last, to decide anything together with us.
    pub(crate) is_cut_off: bool,
}

impl ContactState {
    /// Returns since when nobody hears a leader whom this vote made; none: it was heard a moment ago, or nothing is known against it.
    pub(crate) fn lost_since(&self, vote: &Vote) -> Option<Instant> {
        self.lost.filter(|(lost, _)| lost == vote).map(|(_, since)| since)
    }
}

impl LeaderContact {
    /// The start counts as a sign of life: whoever has just started knows nothing.
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(ContactState {
            leader_at: Instant::now(),
            backing: Backing::default(),
            lost: None,
            is_cut_off: false,
        }))
    }

    /// The leader has said something; or we lead, and a majority has.
    pub(crate) fn leader(&self) {
        self.0.send_if_modified(|heard| {
            heard.leader_at = Instant::now();
            heard.backing = Backing::default();
            heard.is_cut_off = false;
            heard.lost.take().is_some()
        });
    }

    /// Whoever leads by this vote has been silent for so long that it does not count any more, until it is heard.
    pub(crate) fn lose(&self, vote: Vote, silent_for: Duration) {
        self.0.send_if_modified(|heard| {
            let is_news = heard.lost_since(&vote).is_none();
            if is_news {
                let now = Instant::now();
                heard.lost = Some((vote, now.checked_sub(silent_for).unwrap_or(now)));
            }
            is_news
        });
    }

    /// Whoever leads by this vote is there after all.
    pub(crate) fn found(&self, vote: &Vote) {
        self.0.send_if_modified(|heard| {
            let is_news = heard.lost_since(vote).is_some();
            if is_news {
                (heard.lost, heard.is_cut_off) = (None, false);
            }
            is_news
        });
    }

    /// The others were asked something: so many answered that they decide together with us, or not.
    pub(crate) fn asked(&self, enough: bool) {
        self.0.send_if_modified(|heard| std::mem::replace(&mut heard.is_cut_off, !enough) == enough);
    }

    /// Another candidate has our vote: it is given this time to win.
    pub(crate) fn voted(&self, candidate: u64, time: Duration) {
        self.back(|backing, silent_for| backing.voted(candidate, silent_for + time));
    }

    /// A candidate would get our vote; returns whether it may go first, and gives it this time to stand.
    pub(crate) fn lets_go_first(&self, candidate: u64, time: Duration) -> bool {
        self.back(|backing, silent_for| backing.asked(candidate, silent_for, time))
    }

    /// A majority would vote for us; returns whether that still holds, and gives us this time to win. Their answers were on their way for some
    /// time: they are void if the silence is shorter than our `patience` now, or if we have let another one go first.
    pub(crate) fn goes_first(&self, own: u64, patience: Duration, time: Duration) -> bool {
        self.back(|backing, silent_for| {
            let holds = silent_for >= patience && backing.holds_back(own, silent_for).is_zero();
            if holds {
                backing.voted(own, silent_for + time);
            }
            holds
        })
    }

    /// Changes whom we back, by how long the leader has been silent, in one step: questions of others come at any time.
    fn back<T: Default>(&self, change: impl FnOnce(&mut Backing, Duration) -> T) -> T {
        let mut said = T::default();
        self.0.send_if_modified(|heard| {
            said = change(&mut heard.backing, heard.leader_at.elapsed());
            false
        });
        said
    }

    /// Time since the leader said something.
    pub(crate) fn silent_for(&self) -> Duration {
        self.0.borrow().leader_at.elapsed()
    }

    /// How long we still stand back.
    pub(crate) fn stands_back_for(&self, own: u64) -> Duration {
        let heard = self.0.borrow();
        heard.backing.holds_back(own, heard.leader_at.elapsed())
    }

    /// Returns what was heard, to be told when a leader is lost or found.
    pub(crate) fn watch(&self) -> watch::Receiver<ContactState> {
        self.0.subscribe()
    }
}
