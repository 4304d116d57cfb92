//! The scheduling queue: orders jobs by priority and age, and tracks the jobs that wait for a timer or for
//! capacity.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::ids::{JobKey, NodeId};
use proto::time::Timestamp;

use crate::scheduler::{Decision, Precedence, SchedulerState, may_fit};
use crate::state::State;

/// The number of consecutive plan rejections that a job retries immediately. A rejection usually means a
/// concurrent write, which the next snapshot includes.
const IMMEDIATE_RETRIES: u32 = 3;
/// The initial delay after further rejections. It doubles up to [`MAX_BACKOFF`].
const BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// The minimum interval between checks of the blocked jobs against freed capacity. Allocations tend to stop
/// in bursts.
const UNBLOCK_INTERVAL: Duration = Duration::from_millis(50);
/// The interval between updates of the node reservations.
const RESERVATION_INTERVAL: Duration = Duration::from_secs(2);

/// After this many consecutive decisions that left jobs in the queue, one decision takes the jobs that have waited
/// longest. Jobs that change constantly therefore cannot starve those with a lower precedence.
const MAX_BACKLOG_DECISIONS: u32 = 32;

/// The jobs that are ready, delayed or blocked during one leader epoch.
#[derive(Debug, Default)]
pub struct SchedulingQueue {
    queue: BTreeSet<(Precedence, JobKey)>,
    /// The number of decisions that preceded each queued job.
    queued: BTreeMap<JobKey, u64>,
    decisions: u64,
    backlog_decisions: u32,
    timers: BTreeSet<(Timestamp, JobKey)>,
    due: BTreeMap<JobKey, Timestamp>,
    blocked: BTreeSet<JobKey>,
    freed_nodes: BTreeSet<NodeId>,
    unblock_checked_at: Timestamp,
    reservations_updated_at: Timestamp,
    has_reservations: bool,
    /// Jobs that became blocked while a node was reserved. They are reevaluated when a reservation is
    /// released.
    blocked_during_reservation: BTreeSet<JobKey>,
    rejections: BTreeMap<JobKey, u32>,
}

impl SchedulingQueue {
    /// Enqueues the changed jobs, with a backoff for those that are rejected repeatedly, and records the
    /// nodes that gained capacity.
    pub fn enqueue_changed(
        &mut self,
        state: &State,
        jobs: BTreeSet<JobKey>,
        freed_nodes: BTreeSet<NodeId>,
        now: Timestamp,
    ) {
        for job in jobs {
            match self.rejections.get(&job) {
                Some(times) if *times > IMMEDIATE_RETRIES => {
                    let doublings = (times - IMMEDIATE_RETRIES - 1).min(10);
                    let wait = (BACKOFF * 2u32.pow(doublings)).min(MAX_BACKOFF);
                    self.set_timer(&job, now.plus(wait));
                }
                _ => self.enqueue(state, job),
            }
        }
        self.freed_nodes.extend(freed_nodes);
    }

    /// Enqueues the jobs whose timer has fired and the blocked jobs that may now fit. Also updates the
    /// reservations periodically.
    pub fn enqueue_due(&mut self, state: &State, now: Timestamp, memory: &mut SchedulerState) {
        while let Some((at, _)) = self.timers.first()
            && *at <= now
        {
            if let Some((_, job)) = self.timers.pop_first() {
                self.due.remove(&job);
                self.enqueue(state, job);
            }
        }
        // A decision can also reserve nodes, when it preempts.
        self.has_reservations = memory.has_reservations();
        let waits = !self.blocked.is_empty() || self.has_reservations;
        if waits && now >= self.reservations_updated_at.plus(RESERVATION_INTERVAL) {
            self.reservations_updated_at = now;
            let released = memory.update_reservations(state, &self.blocked, now);
            self.has_reservations = memory.has_reservations();
            if !released.is_empty() {
                for job in std::mem::take(&mut self.blocked_during_reservation) {
                    self.enqueue(state, job);
                }
            }
            // Other jobs could not use the capacity that was freed on these nodes while they were reserved.
            self.freed_nodes.extend(released);
        }
        if let Some(preparations) = &mut memory.preparations {
            self.freed_nodes.extend(preparations.take_released(state));
        }
        if self.blocked.is_empty() {
            self.freed_nodes.clear();
        }
        if self.freed_nodes.is_empty() || now < self.unblock_checked_at.plus(UNBLOCK_INTERVAL) {
            return;
        }
        self.unblock_checked_at = now;
        let freed_nodes = std::mem::take(&mut self.freed_nodes);
        let fitting = self.blocked.iter().filter(|job| may_fit(state, job, &freed_nodes, now, memory));
        for job in fitting.cloned().collect::<Vec<_>>() {
            self.enqueue(state, job);
        }
    }

    /// Returns when [`SchedulingQueue::enqueue_due`] must next be called if nothing changes.
    pub fn next_due(&self) -> Option<Timestamp> {
        let timer = self.timers.first().map(|(at, _)| *at);
        let unblock = (!self.freed_nodes.is_empty()).then(|| self.unblock_checked_at.plus(UNBLOCK_INTERVAL));
        let reservations =
            self.has_reservations.then(|| self.reservations_updated_at.plus(RESERVATION_INTERVAL));
        [timer, unblock, reservations].into_iter().flatten().min()
    }

    /// Removes and returns up to `limit` jobs in scheduling order.
    pub fn take(&mut self, limit: usize) -> Vec<JobKey> {
        self.decisions += 1;
        self.backlog_decisions = if self.queue.len() > limit { self.backlog_decisions + 1 } else { 0 };
        if self.backlog_decisions > MAX_BACKLOG_DECISIONS {
            self.backlog_decisions = 0;
            return self.take_oldest(limit);
        }
        let mut jobs = Vec::new();
        while jobs.len() < limit
            && let Some((_, job)) = self.queue.pop_first()
        {
            self.queued.remove(&job);
            jobs.push(job);
        }
        jobs
    }

    fn take_oldest(&mut self, limit: usize) -> Vec<JobKey> {
        let mut oldest: Vec<_> = self.queue.iter().cloned().collect();
        oldest.sort_by_key(|(_, job)| self.queued.get(job));
        oldest.truncate(limit);
        oldest.sort();
        for entry in &oldest {
            self.queue.remove(entry);
            self.queued.remove(&entry.1);
        }
        oldest.into_iter().map(|(_, job)| job).collect()
    }

    /// Updates the timers and the blocked set from a decision about `jobs`.
    pub fn record_decision(&mut self, jobs: &[JobKey], decision: &Decision) {
        for job in jobs {
            self.clear_timer(job);
            if let Some(at) = decision.wake_at.get(job) {
                self.set_timer(job, *at);
            }
            if decision.blocked.contains(job) {
                self.blocked.insert(job.clone());
                if self.has_reservations || decision.has_reservations {
                    self.blocked_during_reservation.insert(job.clone());
                }
            } else {
                self.blocked.remove(job);
                self.blocked_during_reservation.remove(job);
            }
        }
    }

    /// Counts consecutive plan rejections per job, so that a job that is always rejected cannot flood the
    /// log.
    pub fn record_rejections(&mut self, jobs: &[JobKey], rejected: &BTreeSet<JobKey>) {
        for job in jobs {
            if rejected.contains(job) {
                *self.rejections.entry(job.clone()).or_default() += 1;
            } else {
                self.rejections.remove(job);
            }
        }
    }

    fn enqueue(&mut self, state: &State, job: JobKey) {
        if !self.queued.contains_key(&job) {
            self.queued.insert(job.clone(), self.decisions);
            // A deleted job goes first, because processing it costs nothing and clears its queue state.
            let precedence = state.jobs.get(&job).map_or(Precedence::FIRST, |record| Precedence::of(record));
            self.queue.insert((precedence, job));
        }
    }

    fn set_timer(&mut self, job: &JobKey, at: Timestamp) {
        self.clear_timer(job);
        self.timers.insert((at, job.clone()));
        self.due.insert(job.clone(), at);
    }

    fn clear_timer(&mut self, job: &JobKey) {
        if let Some(at) = self.due.remove(job) {
            self.timers.remove(&(at, job.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, job};

    fn key(name: &str) -> JobKey {
        JobKey::new("default", name)
    }

    fn world() -> World {
        let mut world = World::new(0);
        world.put(job("young", 1));
        let mut urgent = job("urgent", 1);
        urgent.priority = 90;
        world.put(urgent);
        world
    }

    #[test]
    fn job_that_changes_constantly_does_not_starve_a_lower_priority() {
        let (world, mut queue) = (world(), SchedulingQueue::default());
        queue.enqueue(&world.state, key("young"));
        let mut decide = |_| {
            queue.enqueue(&world.state, key("urgent"));
            queue.take(1) == [key("young")]
        };
        assert_eq!((0..100).position(&mut decide), Some(MAX_BACKLOG_DECISIONS as usize));
    }

    #[test]
    fn jobs_are_deduplicated_and_ordered_by_priority_then_age() {
        let mut world = World::new(0);
        for name in ["b", "a"] {
            world.put(job(name, 1));
        }
        let mut urgent = job("urgent", 1);
        urgent.priority = 90;
        world.put(urgent);
        let mut queue = SchedulingQueue::default();
        let all = BTreeSet::from([key("a"), key("b"), key("urgent")]);
        for _ in 0..2 {
            queue.enqueue_changed(&world.state, all.clone(), BTreeSet::new(), Timestamp(0));
        }
        assert_eq!(queue.take(2), [key("urgent"), key("b")]);
        assert_eq!(queue.take(2), [key("a")]);
    }

    #[test]
    fn timer_fires_once_when_due() {
        let world = world();
        let mut queue = SchedulingQueue::default();
        let wake_at = BTreeMap::from([(key("young"), Timestamp(1000))]);
        queue.record_decision(&[key("young")], &Decision { wake_at, ..Decision::default() });
        assert_eq!(queue.next_due(), Some(Timestamp(1000)));
        queue.enqueue_due(&world.state, Timestamp(999), &mut SchedulerState::default());
        assert!(queue.take(9).is_empty());
        queue.enqueue_due(&world.state, Timestamp(1000), &mut SchedulerState::default());
        assert_eq!(queue.take(9), [key("young")]);
        assert_eq!(queue.next_due(), None);
    }

    #[test]
    fn blocked_job_is_enqueued_when_a_node_gains_capacity() {
        let mut world = World::new(0);
        world.put(job("waits", 1));
        let mut queue = SchedulingQueue::default();
        let blocked = BTreeSet::from([key("waits")]);
        queue.record_decision(&[key("waits")], &Decision { blocked, ..Decision::default() });
        queue.enqueue_due(&world.state, Timestamp(500), &mut SchedulerState::default());
        assert!(queue.take(9).is_empty(), "no node gained capacity");
        let identity = crate::testing::node_identity(1);
        let node = identity.id;
        world.apply(crate::state::Kind::RegisterNode { identity, reported: vec![], seen: None });
        queue.enqueue_changed(&world.state, BTreeSet::new(), BTreeSet::from([node]), Timestamp(500));
        queue.enqueue_due(&world.state, Timestamp(500), &mut SchedulerState::default());
        assert_eq!(queue.take(9), [key("waits")]);
    }

    #[test]
    fn repeatedly_rejected_job_backs_off() {
        let world = world();
        let mut queue = SchedulingQueue::default();
        let jobs = BTreeSet::from([key("young")]);
        for _ in 0..IMMEDIATE_RETRIES {
            queue.record_rejections(&[key("young")], &jobs);
            queue.enqueue_changed(&world.state, jobs.clone(), BTreeSet::new(), Timestamp(0));
            assert_eq!(queue.take(9), [key("young")], "retried immediately");
        }
        queue.record_rejections(&[key("young")], &jobs);
        queue.enqueue_changed(&world.state, jobs.clone(), BTreeSet::new(), Timestamp(0));
        assert!(queue.take(9).is_empty());
        assert_eq!(queue.next_due(), Some(Timestamp(100)));
        queue.record_rejections(&[key("young")], &BTreeSet::new());
        queue.enqueue_changed(&world.state, jobs, BTreeSet::new(), Timestamp(0));
        assert_eq!(queue.take(9), [key("young")], "the backoff is reset");
    }
}
