//! Tracks the nodes that prepare colocated jobs, so that a job keeps running until its next node can start it.
//!
//! A preparation pulls the images and checks the programs, users and permissions of the tasks. It is not replicated,
//! because a new leader can repeat it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::ids::{JobKey, JobVersion, NodeId};
use proto::model::Desired;
use proto::time::Timestamp;

use super::reconcile::GroupDiff;
use crate::state::{JobRecord, MoveCause, State};

/// The time until the nodes are tried again, after all of them have failed.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// A request that a node prepares the tasks of a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Preparation {
    pub job: JobKey,
    pub version: JobVersion,
    pub node: NodeId,
}

/// The colocated jobs that are about to move. The leader carries out [`Self::pending`], and reports each result to
/// [`Self::finish`].
#[derive(Clone, Debug, Default)]
pub struct Preparations {
    moves: BTreeMap<JobKey, PlannedMove>,
    /// The targets at the last call of [`Self::take_released`].
    held: BTreeSet<(JobKey, NodeId)>,
}

/// The search of one job for a node that can start it.
#[derive(Clone, Debug)]
pub(super) struct PlannedMove {
    version: JobVersion,
    pub(super) target: Option<NodeId>,
    /// When `target` was chosen.
    pub(super) chosen_at: Timestamp,
    is_prepared: bool,
    /// The nodes that have failed since the last retry, and their errors.
    failures: BTreeMap<NodeId, String>,
    retry_at: Option<Timestamp>,
    /// Why no node could start the job. It is kept during a retry, so that the job's status does not alternate.
    pub(super) obstacle: Option<String>,
}

impl Preparations {
    /// Returns the preparations that have no result yet. One that is no longer listed can be canceled.
    pub fn pending(&self) -> impl Iterator<Item = Preparation> {
        let unprepared = self.moves.iter().filter(|(_, planned)| !planned.is_prepared);
        unprepared.filter_map(|(job, planned)| {
            Some(Preparation { job: job.clone(), version: planned.version, node: planned.target? })
        })
    }

    /// Records a result, unless the job's version or target has changed since. The job then needs a new decision.
    pub fn finish(&mut self, preparation: &Preparation, result: Result<(), String>) {
        let Some(planned) = self.moves.get_mut(&preparation.job) else { return };
        if planned.version != preparation.version || planned.target != Some(preparation.node) {
            return;
        }

        match result {
            Ok(()) => planned.is_prepared = true,
            Err(error) => {
                planned.failures.insert(preparation.node, error);
                planned.target = None;
            }
        }
    }

    /// Returns the job's move if the job should keep running until its next node is prepared. Otherwise forgets it.
    pub(super) fn plan(
        &mut self,
        state: &State,
        record: &JobRecord,
        diffs: &[GroupDiff],
        now: Timestamp,
    ) -> Option<&mut PlannedMove> {
        if !can_wait(state, record, diffs) {
            self.moves.remove(&*record.key);
            return None;
        }

        let version = record.current().version;
        let planned =
            self.moves.entry((*record.key).clone()).or_insert_with(|| PlannedMove::new(version, now));
        if planned.version != version {
            *planned = PlannedMove::new(version, now);
        }
        if planned.retry_at.take_if(|at| *at <= now).is_some() {
            planned.failures.clear();
        }
        Some(planned)
    }

    /// Returns the node that is preparing the job, or has prepared it.
    pub(super) fn target(&self, job: &JobKey) -> Option<NodeId> {
        self.moves.get(job)?.target
    }

    /// Forgets the jobs that were purged, and returns the nodes that have stopped being a target since the last
    /// call. Other jobs may have waited for the capacity that was held there.
    pub(super) fn take_released(&mut self, state: &State) -> Vec<NodeId> {
        self.moves.retain(|job, _| state.jobs.get(job).is_some());

        let targets = self.moves.iter().filter_map(|(job, planned)| Some((job.clone(), planned.target?)));
        let before = std::mem::replace(&mut self.held, targets.collect());
        before.difference(&self.held).map(|(_, node)| *node).collect()
    }
}

/// Returns whether the job still runs on a node that it leaves voluntarily, and will start its current version.
fn can_wait(state: &State, record: &JobRecord, diffs: &[GroupDiff]) -> bool {
    let Some(cause) = diffs.iter().find_map(|diff| diff.needs_node) else { return false };

    // A draining node cannot refill a slot, so a wait would prolong that outage.
    let has_empty_slot = diffs.iter().flat_map(|diff| &diff.deferred).any(|slot| slot.replaces.is_none());
    if cause == MoveCause::Drain && has_empty_slot {
        return false;
    }

    let is_voluntary = matches!(
        cause,
        MoveCause::Drain | MoveCause::Rebalance | MoveCause::Constraints | MoveCause::NewVersion
    );
    let is_running = state.colocated_allocs(record).any(|it| it.desired == Desired::Run && it.has_started());
    is_voluntary && is_running && record.starts_afresh(cause)
}

impl PlannedMove {
    fn new(version: JobVersion, now: Timestamp) -> Self {
        let failures = BTreeMap::new();
        Self {
            version,
            target: None,
            chosen_at: now,
            is_prepared: false,
            failures,
            retry_at: None,
            obstacle: None,
        }
    }

    pub(super) fn failed_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.failures.keys().copied()
    }

    /// Makes `node` the target, and returns whether it has prepared the job.
    pub(super) fn choose(&mut self, node: NodeId, now: Timestamp) -> bool {
        if self.target != Some(node) {
            (self.target, self.chosen_at) = (Some(node), now);
            (self.is_prepared, self.retry_at) = (false, None);
        }
        self.is_prepared
    }

    /// Records that no node is left. If some have failed, sets [`Self::obstacle`] and returns the time of the retry.
    pub(super) fn give_up(&mut self, now: Timestamp) -> Option<Timestamp> {
        (self.target, self.is_prepared) = (None, false);

        // The nodes usually fail for the same reason.
        if let Some(error) = self.failures.values().next() {
            self.obstacle = Some(format!("no other node can start the whole job: {error}"));
        }

        // An earlier obstacle counts too. Otherwise each retry would preempt other jobs again.
        self.obstacle.as_ref()?;
        Some(*self.retry_at.get_or_insert(now.plus(RETRY_DELAY)))
    }
}
