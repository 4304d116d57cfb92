//! Dry run of a job submission: runs the real commands and decisions on a copy of the state.
//!
//! Allocations that must be replaced are assumed to stop immediately.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::ids::{AllocId, JobKey, JobVersion, NodeId};
use proto::model::{AllocState, AllocStatus, Desired, Job, StopReason};
use proto::time::Timestamp;

use super::explain::advice::{Shortage, advice};
use super::scheduler_state::SchedulerState;
use super::{Decision, PlacementInfo, desired_slots, schedule_scored, with_progress};
use crate::state::{Alloc, Command, Kind, Outcome, Plan, Rejection, State, Wait};

/// The maximum number of scheduler runs in a simulation. Normally one stops old allocations, one places new
/// ones, and one finds nothing to do.
pub(super) const ROUNDS: usize = 4;
/// The number of placements per group for which scores are reported.
const CHOICES: usize = 8;

/// The predicted result of submitting a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DryRun {
    /// Whether anything would change.
    pub changed: bool,
    /// The version that the job would have.
    pub version: JobVersion,
    /// The result for each group, including removed groups.
    pub groups: BTreeMap<String, GroupDryRun>,
    /// The number of allocations of each other job that would be preempted.
    pub preempted: BTreeMap<JobKey, u32>,
}

/// The predicted result for one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupDryRun {
    /// The desired number of allocations.
    pub desired: u32,
    /// Allocations that keep running unchanged.
    pub unchanged: u32,
    /// Allocations that are updated in place.
    pub in_place: u32,
    /// Allocations that are replaced.
    pub replaced: u32,
    /// Allocations that are stopped and not replaced.
    pub stopped: u32,
    /// The number of new allocations per node, including replacements.
    pub placed: BTreeMap<NodeId, u32>,
    /// The allocations that could not be placed.
    pub waiting: Option<Shortage>,
    /// The explanations of the first few placements.
    pub choices: Vec<PlacementInfo>,
}

/// Predicts the result of submitting `job` now, without changing the state.
///
/// # Errors
/// Returns the rejection that the real submission would get.
pub fn dry_run(state: &State, job: Job, now: Timestamp) -> Result<DryRun, Rejection> {
    let key = job.key.clone();
    let mut after = state.clone();
    let put = Kind::PutJob { job: Box::new(job), expected: None, message: String::new() };
    let (changed, version) = match after.apply(Command::internal(now, put)).outcome {
        Outcome::Written { changed, version, .. } => (changed, version),
        Outcome::Rejected(rejection) => return Err(rejection),
        _ => (false, JobVersion(0)),
    };
    let mut result = DryRun { changed, version, ..DryRun::default() };
    if let Some(record) = after.jobs.get(&key) {
        for name in record.current().job.groups.keys() {
            result.group(name).desired = desired_slots(&after, record, name).slots;
        }
    }
    for alloc in active(state, &key) {
        result.group(&alloc.group).unchanged += 1;
    }
    if changed {
        force_at_once(&mut after, &key);
        for _ in 0..ROUNDS {
            if !result.step(&mut after, &key, now) {
                break;
            }
        }
        result.collect_results(&after, &key, AllocId(state.next_id));
    }
    Ok(result)
}

impl DryRun {
    fn group(&mut self, name: &str) -> &mut GroupDryRun {
        self.groups.entry(name.to_owned()).or_default()
    }

    /// Runs the scheduler once and applies its plan. Returns whether the plan had any changes.
    fn step(&mut self, state: &mut State, key: &JobKey, now: Timestamp) -> bool {
        let jobs = std::slice::from_ref(key);
        let Decision { plan, placements, .. } =
            schedule_scored(state, jobs, now, &mut SchedulerState::default(), CHOICES);
        if plan.is_empty() {
            return false;
        }
        for item in placements.into_iter().filter(|item| !item.scores.is_empty()) {
            let choices = &mut self.group(&item.group.clone()).choices;
            choices.extend((choices.len() < CHOICES).then_some(item));
        }
        let of_job = |id: AllocId| state.allocs.get(id).filter(|alloc| *alloc.job == *key);
        let group_of = |id: AllocId| of_job(id).map(|alloc| alloc.group.clone());
        let others = plan.stops.iter().filter_map(|stop| state.allocs.get(stop.alloc));
        let others: Vec<JobKey> =
            others.map(|alloc| alloc.job.as_ref().clone()).filter(|other| other != key).collect();
        for other in &others {
            *self.preempted.entry(other.clone()).or_default() += 1;
        }
        for stop in &plan.stops {
            let Some(group) = group_of(stop.alloc) else { continue };
            let group = self.group(&group);
            group.unchanged = group.unchanged.saturating_sub(1);
            match stop.reason {
                StopReason::Replaced => group.replaced += 1,
                _ => group.stopped += 1,
            }
        }
        for update in &plan.updates {
            let Some(group) = group_of(update.alloc) else { continue };
            let group = self.group(&group);
            group.unchanged = group.unchanged.saturating_sub(1);
            group.in_place += 1;
        }
        let Some(leader_epoch) = state.leader_epoch else { return false };
        let plan = Plan { leader_epoch: leader_epoch.epoch, seq: state.last_plan_seq + 1, ..plan };
        state.apply(Command::internal(now, Kind::ApplyPlan(plan)));
        simulate_stops(state, key, now);
        others.iter().for_each(|other| simulate_stops(state, other, now));
        true
    }

    fn collect_results(&mut self, state: &State, key: &JobKey, first_new: AllocId) {
        for alloc in active(state, key).filter(|alloc| alloc.id >= first_new) {
            *self.group(&alloc.group).placed.entry(alloc.node).or_default() += 1;
        }
        let Some(record) = state.jobs.get(key) else { return };
        for (name, group) in &record.groups {
            let shortage = |wait: &Wait| Shortage {
                count: wait.count,
                message: with_progress(state, record, name, &wait.message),
                advice: advice(state, record, name),
            };
            self.group(name).waiting = group.wait.as_ref().map(shortage);
        }
    }
}

fn active<'s>(state: &'s State, key: &JobKey) -> impl Iterator<Item = &'s Alloc> {
    let live = state.jobs.get(key).into_iter().flat_map(|record| record.live.iter());
    live.filter_map(|id| state.allocs.get(*id)).filter(|alloc| alloc.is_active())
}

/// Makes the current version replace its outdated allocations all at once.
fn force_at_once(state: &mut State, key: &JobKey) {
    let version = state.jobs.get_mut(key).and_then(|record| record.versions.last_mut());
    if let Some(version) = version {
        Arc::make_mut(version).at_once = true;
    }
}

/// Simulates the agents by reporting every stopping allocation of the job as stopped.
pub(super) fn simulate_stops(state: &mut State, key: &JobKey, now: Timestamp) {
    let live = state.jobs.get(key).map(|record| record.live.clone()).unwrap_or_default();
    let stopping = live.iter().filter_map(|id| state.allocs.get(*id));
    let stopping: Vec<(AllocId, NodeId)> = stopping
        .filter(|alloc| !alloc.lost && alloc.desired != Desired::Run)
        .map(|alloc| (alloc.id, alloc.node))
        .collect();
    for (id, node) in stopping {
        let Some(generation) = state.nodes.get(&node).map(|node| node.generation) else { continue };
        let status = AllocStatus { id, seq: u64::MAX, state: AllocState::Stopped, tasks: Vec::new() };
        state.apply(Command::internal(now, Kind::AllocStatus { node, generation, statuses: vec![status] }));
    }
}

#[cfg(test)]
mod tests {
    use proto::model::Resources;

    use super::*;
    use crate::state::DecidingScore;
    use crate::testing::{World, job};

    fn running(count: u32) -> World {
        let mut world = World::new(2);
        world.put(job("web", count));
        for _ in 0..3 {
            world.settle_healthy();
        }
        world
    }

    fn dry_run_web(world: &World, job: Job) -> (bool, GroupDryRun) {
        let before = world.state.revision;
        let mut details = dry_run(&world.state, job, world.state.now).expect("the dry run succeeds");
        assert_eq!(world.state.revision, before, "nothing is written");
        (details.changed, details.groups.remove("web").expect("the group"))
    }

    fn with_env(mut job: Job) -> Job {
        let tasks = job.groups.values_mut().flat_map(|group| group.tasks.values_mut());
        tasks.for_each(|task| drop(task.env.insert("COLOR".into(), "blue".into())));
        job
    }

    fn placed(group: &GroupDryRun) -> Vec<u32> {
        group.placed.values().copied().collect()
    }

    #[test]
    fn dry_run_matches_real_placement() {
        let world = World::new(2);
        let (changed, group) = dry_run_web(&world, job("web", 3));
        assert!(changed);
        assert_eq!((group.desired, placed(&group)), (3, vec![2, 1]));
        let mut real = World::new(2);
        real.put(job("web", 3));
        real.settle();
        let nodes = real.live("web").into_iter().map(|id| real.alloc(id).node);
        let mut counts: BTreeMap<NodeId, u32> = BTreeMap::new();
        nodes.for_each(|node| *counts.entry(node).or_default() += 1);
        assert_eq!(counts, group.placed, "the real scheduler makes the same choices");
        let first = &group.choices[0];
        assert_eq!((group.choices.len(), first.scores.len(), first.scores[0].node), (3, 2, first.node));
        let behind: Vec<_> = group.choices.iter().map(|item| item.scores[1].lost_on).collect();
        assert_eq!(
            behind,
            [Some(DecidingScore::Id), Some(DecidingScore::AntiAffinity), Some(DecidingScore::Id)],
            "the scores on which the runners-up lost"
        );
        assert_eq!(
            first.runner_up.map(|next| (next.node, next.deciding_score)),
            Some((first.scores[1].node, DecidingScore::Id))
        );
    }

    #[test]
    fn the_same_job_changes_nothing() {
        let (changed, group) = dry_run_web(&running(3), job("web", 3));
        assert!(!changed);
        assert_eq!((group.unchanged, group.in_place, group.replaced), (3, 0, 0));
    }

    #[test]
    fn count_change_is_in_place_and_spec_change_replaces() {
        let world = running(3);
        let (_, group) = dry_run_web(&world, job("web", 4));
        assert_eq!((group.unchanged, group.in_place, group.replaced, placed(&group)), (0, 3, 0, vec![1]));
        let (_, group) = dry_run_web(&world, job("web", 1));
        assert_eq!((group.in_place, group.stopped, placed(&group)), (1, 2, vec![]));
        let (_, group) = dry_run_web(&world, with_env(job("web", 3)));
        assert_eq!((group.unchanged, group.replaced, group.placed.values().sum::<u32>()), (0, 3, 3));
    }

    #[test]
    fn unplaced_allocs_are_reported_with_cause_and_advice() {
        let mut large = job("web", 2);
        let tasks = large.groups.values_mut().flat_map(|group| group.tasks.values_mut());
        tasks.for_each(|task| task.resources = Resources { cpu_millis: 100, memory_bytes: 1 << 40 });
        let (_, group) = dry_run_web(&World::new(2), large);
        let waits = group.waiting.expect("it waits");
        assert_eq!((waits.count, waits.message.as_str()), (2, "2 of 2 nodes lack memory (1TiB requested)"));
        let advice = "no node is large enough: n0 has 8GiB of memory in total; request less under `resources`, or add a larger node";
        assert_eq!(waits.advice, advice);
    }

    #[test]
    fn removed_group_and_restarted_job_are_reported() {
        let mut world = running(2);
        let mut other = job("web", 2);
        let group = other.groups.remove("web").expect("a group");
        other.groups.insert("api".into(), group);
        let (_, group) = dry_run_web(&world, other);
        assert_eq!((group.desired, group.stopped), (0, 2));
        world.apply(Kind::StopJob { key: JobKey::new("default", "web"), purge: false });
        world.settle_healthy();
        let (changed, group) = dry_run_web(&world, job("web", 2));
        assert!(changed, "it starts again");
        assert_eq!(placed(&group), [1, 1]);
    }
}
