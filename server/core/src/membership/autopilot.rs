//! Dead-server cleanup: decides when to remove a server that has been unreachable for a long time.
//!
//! A dead voter reduces the failure tolerance, and removing it shrinks the quorum. A server is removed only
//! if all remaining voters are reachable and can survive another failure, and only one is removed at a time.

use std::collections::BTreeMap;
use std::time::Duration;

/// Automatic removal leaves at least this many voters, so that the cluster can survive another failure.
const MIN_VOTERS: usize = 3;

/// A server's status as the leader observes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerHealth {
    pub id: u64,
    pub is_voter: bool,
    pub is_reachable: bool,
}

/// Tracks how long each server has been unreachable. A new leader starts with an empty tracker.
#[derive(Clone, Debug, Default)]
pub struct DowntimeTracker(BTreeMap<u64, Duration>);

impl DowntimeTracker {
    /// Records an observation. `elapsed` is the time since the previous one. It is capped at `max_step`, so
    /// that a stall of the leader itself does not count as downtime.
    pub fn observe(&mut self, servers: &[ServerHealth], elapsed: Duration, max_step: Duration) {
        let downtime = |server: &ServerHealth| {
            let before = self.0.get(&server.id).map(|before| *before + elapsed.min(max_step));
            (server.id, before.unwrap_or_default())
        };
        self.0 = servers.iter().filter(|server| !server.is_reachable).map(downtime).collect();
    }

    /// Returns the server that has been unreachable the longest, if that is at least `timeout`. Returns
    /// `None` unless all other voters are reachable and number at least `MIN_VOTERS`.
    #[must_use]
    pub fn server_to_remove(&self, servers: &[ServerHealth], timeout: Duration) -> Option<u64> {
        let downtime = |server: &&ServerHealth| self.0.get(&server.id).copied().unwrap_or_default();
        let dead = servers.iter().filter(|server| !server.is_reachable && downtime(server) >= timeout);
        let dead = dead.max_by_key(downtime)?;
        let mut rest = servers.iter().filter(|server| server.is_voter && server.id != dead.id);
        let (count, all_reachable) = (rest.clone().count(), rest.all(|server| server.is_reachable));
        (count >= MIN_VOTERS && all_reachable).then_some(dead.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    /// Creates one voter for each reachability flag.
    fn voters(reachable: &[bool]) -> Vec<ServerHealth> {
        let seen = |(id, is_reachable): (usize, &bool)| ServerHealth {
            id: id as u64,
            is_voter: true,
            is_reachable: *is_reachable,
        };
        reachable.iter().enumerate().map(seen).collect()
    }

    /// Observes `servers` once an hour for `hours` hours.
    fn after(hours: u32, servers: &[ServerHealth]) -> DowntimeTracker {
        let mut tracker = DowntimeTracker::default();
        for _ in 0..=hours {
            tracker.observe(servers, HOUR, HOUR);
        }
        tracker
    }

    #[test]
    fn dead_server_is_removed_after_timeout_if_three_remain() {
        let four = voters(&[true, true, true, false]);
        assert_eq!(after(2, &four).server_to_remove(&four, 3 * HOUR), None, "not yet");
        assert_eq!(after(3, &four).server_to_remove(&four, 3 * HOUR), Some(3));
        let three = voters(&[true, true, false]);
        assert_eq!(
            after(99, &three).server_to_remove(&three, 3 * HOUR),
            None,
            "two voters could not survive a failure"
        );
    }

    #[test]
    fn no_removal_while_another_voter_is_unreachable() {
        let five = voters(&[true, true, true, false, false]);
        assert_eq!(after(99, &five).server_to_remove(&five, HOUR), None);
        let six = voters(&[true, true, true, true, true, false]);
        assert_eq!(after(99, &six).server_to_remove(&six, HOUR), Some(5));
    }

    #[test]
    fn learner_is_removed_but_does_not_count_as_voter() {
        let mut four = voters(&[true, true, true, false]);
        four[3].is_voter = false;
        assert_eq!(after(5, &four).server_to_remove(&four, HOUR), Some(3));
        let mut three = voters(&[true, true, true, false]);
        three[2].is_voter = false;
        assert_eq!(after(5, &three).server_to_remove(&three, HOUR), None, "only two voters would remain");
    }

    #[test]
    fn downtime_resets_on_contact_and_ignores_leader_stalls() {
        let (away, back) = (voters(&[true, true, true, false]), voters(&[true; 4]));
        let mut tracker = after(2, &away);
        tracker.observe(&back, HOUR, HOUR);
        tracker.observe(&away, HOUR, HOUR);
        assert_eq!(tracker.server_to_remove(&away, HOUR), None);
        let mut tracker = after(0, &away);
        tracker.observe(&away, 99 * HOUR, HOUR);
        assert_eq!(tracker.server_to_remove(&away, 2 * HOUR), None);
    }
}
