//! The results of the latest test connections to a peer.
//!
//! The heartbeats of a link survive heavy packet loss, because an open connection retransmits within milliseconds. A new
//! connection waits a second for each lost packet, so its clients time out while the link looks healthy.

/// This many lost probes in a row mean that the peer accepts no connections.
const BLOCKED_AFTER: u32 = 5;
/// Half of the history. A network that loses a few percent of its packets practically never reaches it.
const LOSSY_AFTER: u32 = u16::BITS / 2;

/// The latest 16 probes of one peer. A probe is *lost* if its first packet gets no answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProbeHistory {
    /// One bit for each probe. The lowest is the latest.
    lost: u16,
}

impl ProbeHistory {
    pub fn record(&mut self, is_lost: bool) {
        self.lost = (self.lost << 1) | u16::from(is_lost);
    }

    #[must_use]
    pub const fn has_losses(self) -> bool {
        self.lost != 0
    }

    /// Returns whether the latest five probes were lost, as behind a firewall.
    #[must_use]
    pub const fn is_blocked(self) -> bool {
        self.lost.trailing_ones() >= BLOCKED_AFTER
    }

    /// Returns whether half of the probes were lost, with successes between them. A single outage does not count,
    /// because it is over when a probe succeeds.
    #[must_use]
    pub const fn is_lossy(self) -> bool {
        let ends_of_outages = self.lost & !(self.lost << 1);
        self.lost.count_ones() >= LOSSY_AFTER && ends_of_outages.count_ones() > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `x` is a lost probe. The last one is the latest.
    fn history(probes: &str) -> ProbeHistory {
        let mut history = ProbeHistory::default();
        for probe in probes.chars() {
            history.record(probe == 'x');
        }
        history
    }

    #[test]
    fn five_losses_in_a_row_block_until_the_next_success() {
        assert!(!history("xxxx").is_blocked());
        assert!(history("xxxxx").is_blocked());
        assert!(!history("xxxxxxxx.").is_blocked());
    }

    #[test]
    fn peer_is_lossy_if_half_of_the_probes_are_lost() {
        assert!(history("xxxx.xxxx").is_lossy());
        assert!(history("x.x.x.x.x.x.x.x.").is_lossy());
        assert!(!history("x.x.x.x.x.x.x...").is_lossy());
    }

    #[test]
    fn single_outage_is_not_lossy() {
        for probes in ["xxxxxxxx", "xxxxxxxxxxxxxxxxxxxx", "..xxxxxxxxxx.."] {
            assert!(!history(probes).is_lossy(), "{probes}");
        }
    }

    #[test]
    fn loss_is_forgotten_after_16_successes() {
        assert!(history("x...............").has_losses());
        assert!(!history("x................").has_losses());
    }
}
