//! The scheduler loop: takes the changed jobs, computes a plan with `server_core`, proposes it and waits
//! until it is applied.
//!
//! Only one plan is in flight at a time, so each decision sees the effects of all earlier ones. If the
//! outcome of a plan is unknown, the loop waits until it is known. Otherwise it could place the same
//! allocation twice.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use proto::ids::{JobKey, LeaderEpoch};
use proto::time::Timestamp;
use server_core::scheduler::{
    Decision, Preparation, Preparations, SchedulerState, SchedulingQueue, plan_split, schedule_with,
};
use server_core::state::{COMMAND_BYTES_MAX, Kind, Outcome, Plan, State};

use super::clock;
use super::preparer::Preparer;
use crate::cluster::Cluster;
use crate::fsm::DirtyJobs;
use crate::raft::ProposeError;
use crate::sessions::LeaseTable;
use crate::volumes::Agents;

/// Maximum bytes of a plan in one command. The rest is reserved for the command itself.
const PLAN_BYTES_MAX: usize = COMMAND_BYTES_MAX - 1024;
/// Maximum jobs per scheduling decision. More would delay the first job, and fewer would waste log syncs.
pub const JOBS_PER_DECISION: usize = 256;
/// Delay after a plan was rejected or could not be proposed.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Number of nodes plus desired allocations at which a decision moves to a blocking thread.
const BLOCKING_THRESHOLD: usize = 5000;

/// Schedules jobs until canceled or until the leader epoch ends.
pub(super) async fn run(cluster: Cluster, agents: Agents, leases: LeaseTable, leader_epoch: LeaderEpoch) {
    let _open = DirtyJobsGuard::open(&cluster);
    let seq = cluster.snapshot().last_plan_seq;
    let (queue, mut memory) = (SchedulingQueue::default(), SchedulerState::default());
    memory.preparations = Some(Preparations::default());
    let preparer = Preparer::new(agents);
    let mut scheduler = Scheduler { cluster, leases, leader_epoch, seq, queue, memory, preparer };
    while scheduler.run_once().await.is_continue() {}
    // The epoch's supervisor also sees that the epoch has ended, and cancels this task.
    std::future::pending().await
}

struct Scheduler {
    cluster: Cluster,
    leases: LeaseTable,
    leader_epoch: LeaderEpoch,
    /// Sequence number of the last proposed plan. Numbers are never reused, even if a plan fails.
    seq: u64,
    queue: SchedulingQueue,
    memory: SchedulerState,
    preparer: Preparer,
}

impl Scheduler {
    async fn run_once(&mut self) -> ControlFlow<()> {
        while let Some(finished) = self.preparer.next().now_or_never() {
            self.finish_preparation(finished);
        }
        let drained = self.dirty_jobs().drain();
        // Take the snapshot after draining, so that it contains the changes that marked these jobs.
        let state = self.cluster.snapshot();
        let now = self.cluster.now();
        // Read the fences after the state, so that they cover every lease granted to a node that the state
        // shows as lost.
        self.memory.fences = self.leases.fences();
        self.queue.enqueue_changed(&state, drained.jobs, drained.gained, now);
        self.queue.enqueue_due(&state, now, &mut self.memory);
        self.preparer.update(self.memory.preparations.iter().flat_map(Preparations::pending).collect());
        let jobs = self.queue.take(JOBS_PER_DECISION);
        if jobs.is_empty() {
            tokio::select! {
                finished = self.preparer.next() => self.finish_preparation(finished),
                () = self.cluster.view().dirty_jobs().notified() => {}
                () = clock::sleep_until(&self.cluster, self.queue.next_due()) => {}
            }
            return ControlFlow::Continue(());
        }
        let memory = std::mem::take(&mut self.memory);
        let (decision, memory) = decide(state, jobs.clone(), now, memory).await;
        self.memory = memory;
        self.queue.record_decision(&jobs, &decision);
        let next = self.submit(decision, &jobs).await;
        self.dirty_jobs().done(&jobs);
        next
    }

    fn finish_preparation(&mut self, (preparation, result): (Preparation, Result<(), String>)) {
        if let Some(preparations) = &mut self.memory.preparations {
            preparations.finish(&preparation, result);
        }
        self.dirty_jobs().mark([preparation.job]);
    }

    /// Proposes a decision's plan in parts. If a part is not applied, the jobs are marked again.
    async fn submit(&mut self, decision: Decision, jobs: &[JobKey]) -> ControlFlow<()> {
        let mut refused = BTreeSet::new();
        for part in plan_split::split(decision.plan, PLAN_BYTES_MAX) {
            self.seq += 1;
            let plan = Plan { leader_epoch: self.leader_epoch, seq: self.seq, ..part };
            match self.cluster.try_propose(Kind::ApplyPlan(plan)).await {
                Ok(Outcome::Planned { rejected: runs }) => {
                    refused.extend(runs.into_iter().map(|run| run.job))
                }
                Ok(outcome) => {
                    tracing::warn!(?outcome, "the whole plan was rejected");
                    // Catch up with the state's sequence number, or every later plan would be rejected too.
                    self.seq = self.seq.max(self.cluster.snapshot().last_plan_seq);
                    self.requeue(jobs).await;
                    break;
                }
                Err(ProposeError::Unknown) => {
                    self.wait_for_plan(self.seq).await?;
                    self.requeue(jobs).await;
                    break;
                }
                Err(ProposeError::NotLeader { .. } | ProposeError::Stopped) => return ControlFlow::Break(()),
                Err(error @ (ProposeError::Unavailable | ProposeError::TooLarge { .. })) => {
                    tracing::warn!(%error, "cannot propose a plan");
                    self.requeue(jobs).await;
                    break;
                }
            }
        }
        self.queue.record_rejections(jobs, &refused);
        ControlFlow::Continue(())
    }

    async fn requeue(&self, jobs: &[JobKey]) {
        self.dirty_jobs().mark(jobs.iter().cloned());
        tokio::time::sleep(RETRY_INTERVAL).await;
    }

    /// Waits until the plan is applied, or until the leader epoch ends and the plan can no longer be applied.
    async fn wait_for_plan(&self, seq: u64) -> ControlFlow<()> {
        let mut revisions = self.cluster.revisions();
        loop {
            let state = self.cluster.snapshot();
            if state.leader_epoch.is_none_or(|record| record.epoch != self.leader_epoch) {
                return ControlFlow::Break(());
            }
            if state.last_plan_seq >= seq {
                return ControlFlow::Continue(());
            }
            if revisions.changed().await.is_err() {
                return ControlFlow::Break(());
            }
        }
    }

    fn dirty_jobs(&self) -> &DirtyJobs {
        self.cluster.view().dirty_jobs()
    }
}

async fn decide(
    state: Arc<State>,
    jobs: Vec<JobKey>,
    now: Timestamp,
    mut memory: SchedulerState,
) -> (Decision, SchedulerState) {
    let desired = |key: &JobKey| {
        let groups = state.jobs.get(key).into_iter().flat_map(|record| record.current().job.groups.values());
        groups.map(|group| group.count as usize).sum::<usize>()
    };
    let size = state.nodes.len() + jobs.iter().map(desired).sum::<usize>();
    if size < BLOCKING_THRESHOLD {
        return (schedule_with(&state, &jobs, now, &mut memory), memory);
    }
    let deciding = move || (schedule_with(&state, &jobs, now, &mut memory), memory);
    match tokio::task::spawn_blocking(deciding).await {
        Ok(decided) => decided,
        // A panic ends the process, so the runtime is shutting down and will cancel this task.
        Err(_) => std::future::pending().await,
    }
}

/// Keeps `DirtyJobs` open until it is dropped.
struct DirtyJobsGuard {
    cluster: Cluster,
}

impl DirtyJobsGuard {
    fn open(cluster: &Cluster) -> Self {
        let dirty_jobs = cluster.view().dirty_jobs();
        dirty_jobs.open();
        dirty_jobs.begin(cluster.snapshot().jobs.keys().cloned());
        Self { cluster: cluster.clone() }
    }
}

impl Drop for DirtyJobsGuard {
    fn drop(&mut self) {
        self.cluster.view().dirty_jobs().close();
    }
}
