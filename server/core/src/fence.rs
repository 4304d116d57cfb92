//! Computes when the fence of a lost allocation has certainly expired, so that its replacement may start.
//!
//! The leader and the agent each use their own boot-time clock. The agent counts from the moment it sent a
//! heartbeat. The leader counts from the arrival of the last acknowledged heartbeat, which is later.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::NodeId;
use proto::time::BootTime;

/// The time added to a fence for the agent to finish killing the tasks.
const MARGIN: Duration = Duration::from_secs(1);
/// The clock rates of two hosts are assumed to differ by less than one part in this number.
const DRIFT_DIVISOR: u32 = 50;

/// Returns the time after the last acknowledged heartbeat by which a fenced allocation has certainly stopped.
#[must_use]
pub fn fence_wait(fence: Duration) -> Duration {
    fence.saturating_add(fence / DRIFT_DIVISOR).saturating_add(MARGIN)
}

/// The leader's record of acknowledged heartbeats, from which fence expiry is computed. With the default
/// value, all fences have expired.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fences {
    /// The start of the leader epoch. Earlier leaders cannot have acknowledged a later heartbeat.
    pub epoch_start: BootTime,
    /// The arrival time of each node's last acknowledged heartbeat in this leader epoch.
    pub last_heartbeat: BTreeMap<NodeId, BootTime>,
    /// The current time. `None` treats all fences as expired.
    pub now: Option<BootTime>,
}

impl Fences {
    /// Returns how much longer a fenced allocation on `node` may be running, or `None` if its fence has
    /// expired.
    #[must_use]
    pub fn remaining(&self, node: NodeId, fence: Duration) -> Option<Duration> {
        let last_heartbeat = self.last_heartbeat.get(&node).copied().unwrap_or(self.epoch_start);
        let expires_at = last_heartbeat.max(self.epoch_start).plus(fence_wait(fence));
        Some(expires_at.since(self.now?)).filter(|remaining| !remaining.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FENCE: Duration = Duration::from_secs(10);
    const NODE: NodeId = NodeId(7);

    fn at(now_ms: u64, heartbeats: &[(NodeId, u64)]) -> Fences {
        let heartbeats = heartbeats.iter().map(|(node, at)| (*node, BootTime(*at))).collect();
        Fences { epoch_start: BootTime(1_000), last_heartbeat: heartbeats, now: Some(BootTime(now_ms)) }
    }

    #[test]
    fn wait_starts_at_last_acknowledged_heartbeat() {
        let due = 20_000 + 10_200 + 1_000;
        let remaining = |now| at(now, &[(NODE, 20_000)]).remaining(NODE, FENCE);
        assert_eq!(remaining(20_000), Some(Duration::from_millis(11_200)));
        assert_eq!(remaining(due - 1), Some(Duration::from_millis(1)));
        assert_eq!(remaining(due), None);
    }

    #[test]
    fn new_leader_waits_from_start_of_its_epoch() {
        let fences = at(2_000, &[(NodeId(8), 1_900)]);
        assert_eq!(fences.remaining(NODE, FENCE), Some(Duration::from_millis(10_200)));
        assert_eq!(at(12_200, &[]).remaining(NODE, FENCE), None);
    }

    #[test]
    fn default_treats_all_fences_as_expired() {
        assert_eq!(Fences::default().remaining(NODE, FENCE), None);
    }
}
