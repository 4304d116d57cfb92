//! Grants the pre-vote to one candidate at a time.
//!
//! Of two simultaneous candidates, the second could depose the first right after its election. Any two
//! majorities share a server, so only one candidate proceeds. This affects only the duration of an election:
//! votes still decide the leader.

use std::time::Duration;

/// Maximum number of exclusive pre-vote grants until a leader is elected. Without a limit, a candidate that
/// cannot win could block the others forever.
const MAX_HEAD_STARTS: u32 = 3;

/// The candidate that a server currently supports, and until when. By default there is none. All times are
/// offsets from the same arbitrary instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PreVoteGrant {
    candidate: u64,
    until: Duration,
    head_starts: u32,
}

impl PreVoteGrant {
    /// Returns how long `candidate` must wait because another candidate is supported, or zero.
    #[must_use]
    pub fn hold_off(&self, candidate: u64, now: Duration) -> Duration {
        if candidate == self.candidate { Duration::ZERO } else { self.until.saturating_sub(now) }
    }

    /// Records a vote for `candidate`, which may be this server. The candidate is supported until `until` and
    /// replaces any earlier one.
    pub fn record_vote(&mut self, candidate: u64, until: Duration) {
        (self.candidate, self.until) = (candidate, until);
    }

    /// Handles a pre-vote request. Returns false while another candidate is supported. Otherwise, for the
    /// first three grants, supports `candidate` for at least `head_start`.
    pub fn try_grant(&mut self, candidate: u64, now: Duration, head_start: Duration) -> bool {
        let is_free = self.hold_off(candidate, now).is_zero();
        if is_free && self.head_starts < MAX_HEAD_STARTS {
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
    fn first_candidate_gets_a_head_start() {
        let mut grant = PreVoteGrant::default();
        assert!(grant.try_grant(2, ms(1000), ms(100)));
        assert!(!grant.try_grant(3, ms(1099), ms(100)));
        assert_eq!(grant.hold_off(1, ms(1060)), ms(40), "the server itself waits too");
        assert!(grant.try_grant(3, ms(1100), ms(100)));
        assert!(!grant.try_grant(2, ms(1101), ms(100)));
    }

    #[test]
    fn vote_overrides_pre_vote() {
        let mut grant = PreVoteGrant::default();
        assert!(grant.try_grant(2, ms(0), ms(100)));
        grant.record_vote(3, ms(400));
        assert!(grant.try_grant(3, ms(10), ms(100)), "it may try again");
        assert!(!grant.try_grant(2, ms(399), ms(100)), "the retry does not shorten the grant");
    }

    #[test]
    fn repeated_requests_do_not_block_others_forever() {
        let mut grant = PreVoteGrant::default();
        for round in 0..100 {
            assert!(grant.try_grant(2, ms(50 * round), ms(100)));
            assert_eq!(grant.hold_off(3, ms(50 * round)).is_zero(), round >= 4, "round {round}");
        }
    }
}
