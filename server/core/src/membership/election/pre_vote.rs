//! Grants the pre-vote to one candidate at a time.
//!
//! Of two simultaneous candidates, the second could depose the first right after its election. Any two
//! majorities share a server, so only one candidate proceeds. This affects only the duration of an election:
//! votes still decide the leader.

use std::time::Duration;

/// How often a server lets another one go first that only asks, until somebody leads. Who cannot win asks for ever.
const HEAD_STARTS: u32 = 3;

/// Whom a server backs, and until when; by default nobody. Times count from any one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backing {
    candidate: u64,
    until: Duration,
    head_starts: u32,
}

impl Backing {
    /// Returns how long a candidate has to wait for another one; zero if this one is backed, or nobody.
    #[must_use]
    pub fn holds_back(&self, candidate: u64, now: Duration) -> Duration {
        if candidate == self.candidate { Duration::ZERO } else { self.until.saturating_sub(now) }
    }

    /// A candidate has the server's vote, the server itself included: it is backed until then, whoever was before.
    pub fn voted(&mut self, candidate: u64, until: Duration) {
        (self.candidate, self.until) = (candidate, until);
    }

    /// A candidate asks whether it would get the vote; returns false while another one is backed. Else it is backed for `head_start` at least,
    /// the first three times.
    pub fn asked(&mut self, candidate: u64, now: Duration, head_start: Duration) -> bool {
        let is_free = self.holds_back(candidate, now).is_zero();
        if is_free && self.head_starts < HEAD_STARTS {
            self.head_starts += 1;
            (self.candidate, self.until) = (candidate, self.until.max(now + head_start));
        }
        is_free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn who_asks_first_goes_first_for_a_moment() {
        let mut backing = Backing::default();
        assert!(backing.asked(2, ms(1000), ms(100)));
        assert!(!backing.asked(3, ms(1099), ms(100)));
        assert_eq!(backing.holds_back(1, ms(1060)), ms(40), "the server itself waits too");
        assert!(backing.asked(3, ms(1100), ms(100)));
        assert!(!backing.asked(2, ms(1101), ms(100)));
    }

    #[test]
    fn a_vote_outweighs_a_question() {
        let mut backing = Backing::default();
        assert!(backing.asked(2, ms(0), ms(100)));
        backing.voted(3, ms(400));
        assert!(backing.asked(3, ms(10), ms(100)), "it may try again");
        assert!(!backing.asked(2, ms(399), ms(100)), "which takes nothing of its time");
    }

    #[test]
    fn who_asks_for_ever_holds_nobody_back_for_ever() {
        let mut backing = Backing::default();
        for round in 0..100 {
            assert!(backing.asked(2, ms(50 * round), ms(100)));
            assert_eq!(backing.holds_back(3, ms(50 * round)).is_zero(), round >= 4, "round {round}");
        }
    }
}
