//! Converts the times in an agent's message from the node's clock to the state time.

use std::time::Duration;

use proto::model::{AllocStatus, MonitoredResource, TaskPhase};
use proto::time::Timestamp;

/// A smaller difference may be the transit time of the message, and is not corrected.
const TOLERANCE_MS: u64 = 1500;

/// How far ahead a time from an agent may be. Clients cannot parse a response with a time after the year 9999.
pub(super) const FUTURE_MAX: Duration = Duration::from_hours(10 * 365 * 24);

/// A node's wall clock, as one message shows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeClock {
    /// How far the node's clock is ahead. The transit time of the message lowers it.
    pub(super) offset_ms: Option<i64>,
    now: Timestamp,
}

impl NodeClock {
    /// `wall_ms` is the send time in the message, or 0 if it has none. `now` is the state time at its arrival.
    pub(super) fn new(wall_ms: u64, now: Timestamp) -> Self {
        Self { offset_ms: (wall_ms != 0).then(|| Timestamp(wall_ms).offset_from(now)), now }
    }

    pub(super) fn convert_status(self, status: &mut AllocStatus) {
        for task in &mut status.tasks {
            if let TaskPhase::Backoff(until) = &mut task.phase {
                *until = self.convert(*until);
            }
            let exited_at = task.last_exit.as_mut().map(|exit| &mut exit.at);
            let checked_at = task.health.as_mut().map(|health| &mut health.since);
            for time in task.started_at.iter_mut().chain(exited_at).chain(checked_at) {
                *time = self.convert_past(*time);
            }
        }
    }

    pub(super) fn convert_resource(self, resource: MonitoredResource) -> MonitoredResource {
        MonitoredResource { since: self.convert_past(resource.since), ..resource }
    }

    fn convert(self, time: Timestamp) -> Timestamp {
        let offset_ms = self.offset_ms.filter(|offset| offset.unsigned_abs() > TOLERANCE_MS);
        time.shifted(-offset_ms.unwrap_or(0)).min(self.now.plus(FUTURE_MAX))
    }

    /// The node may have recorded the time before its clock was set back, so the result is limited to now.
    fn convert_past(self, time: Timestamp) -> Timestamp {
        let time = self.convert(time);
        let is_future = self.offset_ms.is_some() && time.0 > self.now.0.saturating_add(TOLERANCE_MS);
        if is_future { self.now } else { time }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    #[test]
    fn times_keep_their_age_whatever_the_clock_of_the_node() {
        for offset_ms in [0, 60_000, -60_000, 25 * 86_400_000, -3000 * 86_400_000] {
            let wall = NOW.shifted(offset_ms);
            assert_eq!(NodeClock::new(wall.0, NOW).convert_past(wall.shifted(-7000)), NOW.shifted(-7000));
        }
    }

    #[test]
    fn transit_time_changes_nothing_and_no_past_time_is_in_the_future() {
        let clock = NodeClock::new(NOW.0 - 300, NOW);
        assert_eq!(clock.convert_past(NOW.shifted(-400)), NOW.shifted(-400));
        assert_eq!(clock.convert_past(NOW.shifted(86_400_000)), NOW);
    }
}
