//! The leader's scheduling loop, which applies one plan at a time.

use std::collections::BTreeSet;
use std::time::Instant;

use proto::ids::{JobKey, NodeId};
use proto::time::Timestamp;
use server::leader::JOBS_PER_DECISION;
use server_core::scheduler::{SchedulerState, SchedulingQueue, schedule_with};
use server_core::state::{Kind, Outcome, Plan, RolloutStep};

use crate::fleet::Fleet;

#[derive(Default)]
pub struct Leader {
    pub dirty: BTreeSet<JobKey>,
    pub gained: BTreeSet<NodeId>,
    queue: SchedulingQueue,
    pub memory: SchedulerState,
    seq: u64,
}

impl Leader {
    /// Returns whether no job is changed or due for scheduling.
    pub fn is_idle(&self, now: Timestamp) -> bool {
        let due = self.queue.next_due().is_some_and(|due| due <= now);
        self.dirty.is_empty() && self.gained.is_empty() && !due
    }
}

impl Fleet {
    /// Schedules until the queue is empty. Returns whether any plan was applied.
    pub fn decide(&mut self) -> bool {
        let mut planned = false;
        loop {
            let now = Timestamp(self.now);
            let leader = &mut self.leader;
            let (dirty, gained) = (std::mem::take(&mut leader.dirty), std::mem::take(&mut leader.gained));
            let began = Instant::now();
            leader.queue.enqueue_changed(&self.state, dirty, gained, now);
            leader.queue.enqueue_due(&self.state, now, &mut leader.memory);
            let jobs = leader.queue.take(JOBS_PER_DECISION);
            if jobs.is_empty() {
                self.stats.deciding += began.elapsed();
                return planned;
            }
            let decision = schedule_with(&self.state, &jobs, now, &mut leader.memory);
            leader.queue.record_decision(&jobs, &decision);
            self.stats.deciding += began.elapsed();
            self.stats.decisions += 1;
            self.stats.jobs_evaluated += jobs.len() as u64;
            self.stats.placements += decision.placements.len() as u64;
            self.stats.stops += decision.plan.stops.len() as u64;
            let handovers =
                decision.plan.steps.iter().filter(|it| matches!(it.step, RolloutStep::HandOver(_)));
            self.stats.handovers += handovers.count() as u64;
            if decision.plan.is_empty() {
                self.leader.queue.record_rejections(&jobs, &BTreeSet::new());
                continue;
            }
            planned = true;
            self.leader.seq += 1;
            let (epoch, seq) = (self.state.leader_epoch.unwrap().epoch, self.leader.seq);
            let applied = self.apply(Kind::ApplyPlan(Plan { leader_epoch: epoch, seq, ..decision.plan }));
            // No write happens between a decision and its plan, so nothing may be rejected.
            assert_eq!(applied.outcome, Outcome::Planned { rejected: vec![] });
            self.leader.queue.record_rejections(&jobs, &BTreeSet::new());
        }
    }
}
