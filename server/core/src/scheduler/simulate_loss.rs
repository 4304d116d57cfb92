//! Simulates the loss of nodes: runs the real decisions on a copy of the state in which those nodes are down.
//!
//! Agents are assumed to react immediately. Jobs are scheduled in the order of their names.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{Job, Liveness};
use proto::time::Timestamp;
use proto::view::Waiting;

use super::dry_run::{ROUNDS, force_at_once, put_job, simulate_starts, simulate_stops, trial_run};
use super::explain::advice::advice;
use super::{SchedulerState, schedule_with};
use crate::state::{Kind, LivenessChange, Outcome, Plan, Rejection, State};

/// The longest chain of dependencies that is followed.
const MAX_START_ROUNDS: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// The jobs with allocations that would move or stay unplaced, by job and group.
    pub jobs: BTreeMap<JobKey, BTreeMap<String, GroupLoss>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLoss {
    /// The allocations that would move, as (slot, old node, new node).
    pub moves: Vec<(u32, NodeId, NodeId)>,
    /// The allocations that could not be placed again.
    pub unplaced: Option<Waiting>,
}

impl Loss {
    #[must_use]
    pub fn moves(&self) -> usize {
        self.groups().map(|group| group.moves.len()).sum()
    }

    #[must_use]
    pub fn unplaced(&self) -> u64 {
        self.groups().filter_map(|group| group.unplaced.as_ref()).map(|short| u64::from(short.count)).sum()
    }

    fn groups(&self) -> impl Iterator<Item = &GroupLoss> {
        self.jobs.values().flat_map(BTreeMap::values)
    }
}

/// Predicts the effect of losing the nodes in `lost` after submitting the jobs in `first`, without changing
/// the state.
///
/// Allocations that are already unplaced are not counted. The cost is that of rescheduling everything on
/// those nodes.
///
/// # Errors
/// Returns the rejection that submitting one of the jobs would get.
pub fn simulate_loss(
    state: &State,
    first: Vec<Job>,
    lost: &BTreeSet<NodeId>,
    now: Timestamp,
) -> Result<Loss, Rejection> {
    let mut world = Simulation { state: state.clone(), now, memory: SchedulerState::default() };
    for job in first {
        let key = job.key.clone();
        if let Outcome::Rejected(rejection) = world.apply(put_job(job)) {
            return Err(rejection);
        }
        force_at_once(&mut world.state, &key);
    }
    let keys: Vec<JobKey> = world.state.jobs.keys().cloned().collect();
    world.start_all(&keys);
    let before = world.state.clone();
    let affected = world.lose(lost);
    world.start_all(&keys);
    let mut loss = world.collect_loss(&affected, &before);
    // A job with runs is usually idle, but its next run must fit too.
    for key in before.jobs.keys_where(|record| !record.stopped && record.current().job.has_runs()) {
        let shortage = |state| {
            trial_run(state, &key).groups.into_iter().find_map(|(name, it)| Some((name, it.waiting?)))
        };
        if let Some((group, shortage)) = shortage(&world.state).filter(|_| shortage(&before).is_none()) {
            let groups = loss.jobs.entry(key).or_default();
            groups.entry(group).or_default().unplaced.get_or_insert(shortage);
        }
    }
    Ok(loss)
}

type Slot = (JobKey, String, u32);

/// A copy of the state in which agents react immediately.
struct Simulation {
    state: State,
    now: Timestamp,
    memory: SchedulerState,
}

impl Simulation {
    fn apply(&mut self, kind: Kind) -> Outcome {
        self.state.apply_at(self.now, kind).outcome
    }

    /// Settles, and lets the new allocations of colocated jobs start, so that their dependents are placed too.
    fn start_all(&mut self, keys: &[JobKey]) {
        let first_new = AllocId(self.state.next_id);
        for _ in 0..MAX_START_ROUNDS {
            self.settle(keys);
            let colocated = self.state.job_indexes.colocated.clone();
            if colocated.iter().filter(|key| simulate_starts(&mut self.state, key, first_new)).count() == 0 {
                return;
            }
            self.now = self.state.now;
        }
    }

    /// Schedules and applies plans until nothing changes, for at most `ROUNDS` rounds.
    fn settle(&mut self, keys: &[JobKey]) {
        for _ in 0..ROUNDS {
            let plan = schedule_with(&self.state, keys, self.now, &mut self.memory).plan;
            let Some(leader_epoch) = self.state.leader_epoch.filter(|_| !plan.is_empty()) else { return };
            let plan = Plan { leader_epoch: leader_epoch.epoch, seq: self.state.last_plan_seq + 1, ..plan };
            let stopped = plan.stops.iter().filter_map(|stop| self.state.allocs.get(stop.alloc));
            let touched: BTreeSet<JobKey> = stopped.map(|alloc| alloc.job.as_ref().clone()).collect();
            self.apply(Kind::ApplyPlan(plan));
            touched.iter().for_each(|key| simulate_stops(&mut self.state, key, self.now));
        }
    }

    /// Marks the nodes as down, and returns the node of each slot that was running on them.
    fn lose(&mut self, lost: &BTreeSet<NodeId>) -> BTreeMap<Slot, NodeId> {
        let mut affected = BTreeMap::new();
        let mut changes = Vec::new();
        for (id, node) in self.state.nodes.iter().filter(|(id, _)| lost.contains(id)) {
            for alloc in self.state.allocs_on(node).filter(|alloc| alloc.is_active()) {
                affected.insert((alloc.job.as_ref().clone(), alloc.group.to_string(), alloc.index), *id);
            }
            changes.push(LivenessChange { node: *id, generation: node.generation, liveness: Liveness::Down });
        }
        self.apply(Kind::NodeLiveness(changes));
        affected
    }

    fn collect_loss(&self, affected: &BTreeMap<Slot, NodeId>, before: &State) -> Loss {
        let mut loss = Loss::default();
        for (key, record) in self.state.jobs.iter() {
            let mut groups: BTreeMap<String, GroupLoss> = BTreeMap::new();
            let live = self.state.live_allocs(record);
            for alloc in live.filter(|alloc| alloc.is_active() && alloc.id.0 >= before.next_id) {
                let slot = (key.clone(), alloc.group.to_string(), alloc.index);
                let Some(from) = affected.get(&slot) else { continue };
                groups.entry(slot.1).or_default().moves.push((alloc.index, *from, alloc.node));
            }
            for (name, group) in &record.groups {
                let Some(wait) = &group.wait else { continue };
                let earlier = before.jobs.get(key).and_then(|it| it.group(name)?.wait.as_ref());
                // A group also waits while a drain or a deployment cannot replace allocations that still run.
                // Those are unplaced only after the loss.
                let is_per_node = record.spec(name).is_some_and(|it| it.kind.is_per_node());
                let slot = |index| (key.clone(), name.clone(), index);
                let lost = if is_per_node { 0 } else { affected.range(slot(0)..=slot(u32::MAX)).count() };
                let stranded = lost.saturating_sub(groups.get(name).map_or(0, |it| it.moves.len())) as u32;
                let added = wait.count.saturating_sub(earlier.map_or(0, |it| it.count));
                let count = added.max(stranded.min(wait.count));
                if count > 0 {
                    let (message, advice) = (wait.message.clone(), advice(&self.state, record, name));
                    groups.entry(name.clone()).or_default().unplaced =
                        Some(Waiting { count, message, advice, is_for_own_group: wait.is_for_own_group });
                }
            }
            groups.values_mut().for_each(|group| group.moves.sort_unstable());
            if !groups.is_empty() {
                loss.jobs.insert(key.clone(), groups);
            }
        }
        loss
    }
}
