//! Fence deadlines: how long an at-most-once task may run without contact with the servers.
//!
//! The agent counts from the time it sent the last heartbeat that a quorum confirmed, on a clock that
//! includes suspend. The servers count from the time they received that heartbeat, which is later.

use std::time::Duration;

use proto::time::BootTime;

/// A graceful stop may take at most `1 / GRACE_DIVISOR` of the fence. The rest is left for heartbeat round
/// trips.
const GRACE_DIVISOR: u32 = 4;
/// Minimum number of heartbeats sent during one fence period.
const MIN_HEARTBEATS: u32 = 5;

/// Returns how long before its fence deadline a task receives the stop signal.
#[must_use]
pub fn grace(fence: Duration, stop_timeout: Duration) -> Duration {
    stop_timeout.min(fence / GRACE_DIVISOR)
}

/// Returns the fence deadline, given the send time of the last confirmed heartbeat.
#[must_use]
pub fn deadline(confirmed: BootTime, fence: Duration) -> BootTime {
    confirmed.plus(fence)
}

/// Returns the fence deadline for a task started now, or `None` if the task must wait for the next confirmed
/// heartbeat. A task is not started if its graceful stop could already be due.
#[must_use]
pub fn start_deadline(confirmed: Option<BootTime>, fence: Duration, now: BootTime) -> Option<BootTime> {
    let deadline = deadline(confirmed?, fence);
    (now.plus(fence / GRACE_DIVISOR) < deadline).then_some(deadline)
}

/// Returns whether the fence may have expired between two confirmed heartbeats, in which case the servers may
/// have replaced the allocation.
///
/// `before` and `sent` are the send times of the earlier and the later heartbeat. `before` is `None` if this
/// agent process has had no earlier confirmation.
#[must_use]
pub fn may_have_expired(before: Option<BootTime>, fence: Duration, sent: BootTime) -> bool {
    before.is_none_or(|before| deadline(before, fence) < sent)
}

/// Returns the heartbeat interval: `requested`, reduced if necessary so that several heartbeats fit into the
/// shortest fence on this node.
#[must_use]
pub fn heartbeat_interval(requested: Duration, shortest: Option<Duration>) -> Duration {
    shortest.map_or(requested, |fence| requested.min(fence / MIN_HEARTBEATS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn graceful_stop_takes_at_most_a_quarter_of_fence() {
        assert_eq!(grace(10 * SECOND, 5 * SECOND), Duration::from_millis(2500));
        assert_eq!(grace(60 * SECOND, 5 * SECOND), 5 * SECOND);
    }

    #[test]
    fn start_requires_a_distant_enough_deadline() {
        let fence = 8 * SECOND;
        assert_eq!(start_deadline(None, fence, BootTime(0)), None);
        let confirmed = Some(BootTime(10_000));
        assert_eq!(start_deadline(confirmed, fence, BootTime(10_100)), Some(BootTime(18_000)));
        assert_eq!(start_deadline(confirmed, fence, BootTime(15_999)), Some(BootTime(18_000)));
        assert_eq!(start_deadline(confirmed, fence, BootTime(16_000)), None, "the stop would be due at once");
        assert_eq!(start_deadline(confirmed, fence, BootTime(99_000)), None);
    }

    #[test]
    fn fence_expires_without_a_confirmed_heartbeat() {
        let fence = 8 * SECOND;
        assert!(!may_have_expired(Some(BootTime(10_000)), fence, BootTime(18_000)));
        assert!(may_have_expired(Some(BootTime(10_000)), fence, BootTime(18_001)));
        assert!(may_have_expired(None, fence, BootTime(0)), "no earlier heartbeat");
    }

    #[test]
    fn several_heartbeats_fit_into_the_shortest_fence() {
        assert_eq!(heartbeat_interval(SECOND, None), SECOND);
        assert_eq!(heartbeat_interval(SECOND, Some(60 * SECOND)), SECOND);
        assert_eq!(heartbeat_interval(SECOND, Some(4 * SECOND)), Duration::from_millis(800));
    }
}
