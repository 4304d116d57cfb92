//! Node leases. The leader keeps them in memory, on the boot-time clock, and commits only their expiry.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::{Generation, NodeId, Revision};
use proto::model::Liveness;
use proto::time::BootTime;

use crate::state::{LivenessChange, NodeRecord, RESTORE_GRACE_PERIOD, State};

/// The check interval while a lease is close to expiry. It bounds the delay in detecting a lost node.
const TICK: Duration = Duration::from_millis(100);
/// The check interval while no lease is close to expiry, so that an idle server rarely wakes up.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// A lease with this much time left is close to expiry. It exceeds `IDLE_INTERVAL`, so the heartbeats that
/// queued up during an unnoticed process pause are read before the lease expires.
const NEAR_EXPIRY: Duration = Duration::from_millis(1500);

/// The node leases that the leader has granted.
#[derive(Clone, Debug)]
pub struct Leases {
    until: BTreeMap<NodeId, (Generation, BootTime)>,
    next_check: BootTime,
    /// The revision that the leases were last synchronized with. An idle cluster skips the synchronization.
    seen: Option<Revision>,
}

impl Leases {
    /// Starts a leader epoch by granting one fresh lease to every node that is up.
    #[must_use]
    pub fn begin(state: &State, now: BootTime) -> Self {
        let up = state.nodes.iter().filter(|(_, node)| node.is_up());
        let until =
            up.map(|(id, node)| (*id, (node.generation, now.plus(first_lease(state, node))))).collect();
        Self { until, next_check: now.plus(TICK), seen: None }
    }

    /// Renews a node's lease. A heartbeat from an older session is ignored.
    ///
    /// The lease gets shorter if `timeout` was lowered. This is safe because the heartbeat response gives the
    /// agent the new interval.
    pub fn renew(&mut self, node: NodeId, generation: Generation, now: BootTime, timeout: Duration) {
        let lease = self.until.entry(node).or_insert((generation, now));
        if generation >= lease.0 {
            *lease = (generation, now.plus(timeout));
        }
    }

    /// Returns when to check the leases next. A node that registers before then gets a full lease at that
    /// check.
    #[must_use]
    pub const fn next_check(&self) -> BootTime {
        self.next_check
    }

    /// Returns the nodes that are up but have been silent for at least half a lease. A healthy node is silent
    /// for at most a third of a lease.
    #[must_use]
    pub fn silent(&self, state: &State, now: BootTime) -> Vec<NodeId> {
        let soon = now.plus(state.settings.node_timeout / 2);
        let is_up = |id: &NodeId| state.nodes.is_up(*id);
        let leases = self.until.iter().filter(|(_, (_, until))| *until <= soon);
        leases.map(|(id, _)| *id).filter(is_up).collect()
    }

    /// Returns the nodes whose lease has expired.
    ///
    /// If the call is late, for example after a process pause, every lease is extended by the delay, because
    /// the heartbeats from that period have not been read yet.
    pub fn decide(&mut self, state: &State, now: BootTime) -> Vec<LivenessChange> {
        let late = now.since(self.next_check);
        if late > TICK {
            self.until.values_mut().for_each(|(_, until)| *until = until.plus(late));
        }
        if self.seen != Some(state.revision) {
            self.sync_sessions(state, now);
            self.seen = Some(state.revision);
        }
        let expired = self.until.iter().filter(|(_, (_, until))| *until <= now);
        let expired = expired.filter(|(id, (generation, _))| is_live_session(state, **id, *generation));
        let to_down = |(node, (generation, _)): (&NodeId, &(Generation, _))| LivenessChange {
            node: *node,
            generation: *generation,
            liveness: Liveness::Down,
        };
        let changes = expired.map(to_down).collect();
        let first = self.until.values().map(|(_, until)| until.since(now)).min();
        let delay = first.map_or(IDLE_INTERVAL, |remaining| {
            remaining.saturating_sub(NEAR_EXPIRY).clamp(TICK, IDLE_INTERVAL)
        });
        self.next_check = now.plus(delay);
        changes
    }

    /// Drops the leases of ended sessions and grants a full lease to each newly registered node.
    fn sync_sessions(&mut self, state: &State, now: BootTime) {
        // The node may have registered again, so a lease of an earlier session does not apply.
        self.until.retain(|id, (generation, _)| is_live_session(state, *id, *generation));
        let whole = now.plus(state.settings.node_timeout);
        for (id, node) in state.nodes.iter().filter(|(_, node)| node.is_up()) {
            self.until.entry(*id).or_insert((node.generation, whole));
        }
    }
}

/// Returns whether the node is up and `generation` is its current session.
fn is_live_session(state: &State, node: NodeId, generation: Generation) -> bool {
    state.nodes.get(&node).is_some_and(|node| node.is_up() && node.generation == generation)
}

/// Returns a node's first lease in a leader epoch. After a restore, a node that has not registered yet gets
/// extra time to find the servers before its allocations are replaced.
fn first_lease(state: &State, node: &NodeRecord) -> Duration {
    let timeout = state.settings.node_timeout;
    match state.epochs.restored {
        Some(restored) if state.awaits_report(node) => {
            timeout.max(RESTORE_GRACE_PERIOD.saturating_sub(state.now.since(restored.at)))
        }
        _ => timeout,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    const SECOND: Duration = Duration::from_secs(1);

    fn ticks(leases: &mut Leases, world: &World, from: BootTime, to: BootTime) -> Option<BootTime> {
        let mut now = from;
        while now < to {
            now = leases.next_check().max(now.plus(Duration::from_millis(1)));
            if !leases.decide(&world.state, now).is_empty() {
                return Some(now);
            }
        }
        None
    }

    #[test]
    fn silent_node_is_lost_exactly_at_lease_expiry() {
        let world = World::new(1);
        let begin = BootTime(1_000_000);
        let mut leases = Leases::begin(&world.state, begin);
        let lost = ticks(&mut leases, &world, begin, begin.plus(10 * SECOND));
        assert_eq!(lost, Some(begin.plus(4 * SECOND)));
    }

    #[test]
    fn only_current_session_heartbeats_renew_the_lease() {
        let mut world = World::new(1);
        let (begin, timeout) = (BootTime(1_000_000), 4 * SECOND);
        let mut leases = Leases::begin(&world.state, begin);
        let mut now = begin;
        for _ in 0..10 {
            leases.renew(world.node(0), Generation(1), now, timeout);
            assert_eq!(ticks(&mut leases, &world, now, now.plus(SECOND)), None);
            now = now.plus(SECOND);
        }
        world.register(0, vec![]);
        leases.renew(world.node(0), Generation(2), now, timeout);
        let registered = now;
        for _ in 0..3 {
            leases.renew(world.node(0), Generation(1), now, timeout);
            assert_eq!(ticks(&mut leases, &world, now, now.plus(SECOND)), None);
            now = now.plus(SECOND);
        }
        assert_eq!(ticks(&mut leases, &world, now, now.plus(5 * SECOND)), Some(registered.plus(timeout)));
    }

    #[test]
    fn a_shorter_lease_begins_with_the_next_heartbeat() {
        let world = World::new(1);
        let begin = BootTime(1_000_000);
        let mut leases = Leases::begin(&world.state, begin);
        let now = begin.plus(SECOND);
        assert_eq!(ticks(&mut leases, &world, begin, now), None);
        leases.renew(world.node(0), Generation(1), now, SECOND);
        let lost = ticks(&mut leases, &world, now, now.plus(10 * SECOND)).expect("it is lost");
        let late = lost.since(now.plus(SECOND));
        assert!(late <= IDLE_INTERVAL, "{late:?} late: at most one idle interval is allowed");
    }

    #[test]
    fn leases_are_checked_rarely_while_all_nodes_respond() {
        let world = World::new(3);
        let begin = BootTime(1_000_000);
        let mut leases = Leases::begin(&world.state, begin);
        let (mut checks, mut now) = (0, begin);
        while now < begin.plus(60 * SECOND) {
            for node in 0..3 {
                leases.renew(world.node(node), Generation(1), now, 4 * SECOND);
            }
            now = leases.next_check();
            assert_eq!(leases.decide(&world.state, now), []);
            checks += 1;
        }
        assert!(checks <= 62, "{checks} checks in a minute");
    }

    #[test]
    fn process_pause_does_not_expire_leases() {
        let world = World::new(3);
        let begin = BootTime(1_000_000);
        let mut leases = Leases::begin(&world.state, begin);
        ticks(&mut leases, &world, begin, begin.plus(SECOND));
        let woken = begin.plus(60 * SECOND);
        assert_eq!(leases.decide(&world.state, woken), []);
        assert!(
            ticks(&mut leases, &world, woken, woken.plus(5 * SECOND)).is_some(),
            "the lease still expires later"
        );
    }

    #[test]
    fn reregistered_node_is_not_expired_by_its_old_lease() {
        let mut world = World::new(1);
        let begin = BootTime(1_000_000);
        let mut leases = Leases::begin(&world.state, begin);
        let nearly = begin.plus(4 * SECOND);
        ticks(&mut leases, &world, begin, BootTime(nearly.0 - 100));
        world.register(0, vec![]);
        assert_eq!(leases.decide(&world.state, nearly), [], "its registration was committed a moment ago");
    }
}
