//! Dry run of a job submission: runs the real commands and decisions on a copy of the state.
//!
//! Agents are assumed to react immediately, and the new version is assumed to work.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::ids::{AllocId, JobKey, JobVersion, NodeId};
use proto::model::{
    AllocState, AllocStatus, Desired, Group, Job, Order, StopFirstReason, StopReason, TaskPhase, TaskStatus,
};
use proto::time::{Timestamp, millis};
use proto::view::{RolloutPlan, Waiting};

use super::SchedulerState;
use super::colocation::excludes;
use super::explain::advice::advice;
use super::filter::cache::FeasibilityCache;
use super::{Decision, PlacementInfo, desired_slots, has_unmet_dependency, schedule_scored, with_progress};
use crate::state::volumes::Slot;
use crate::state::{
    Alloc, DeploymentAction, JobRecord, Kind, MIN_HEALTHY_TIME, NodeRecord, Outcome, Plan, PlanItem,
    Rejection, RolloutReason, RolloutStep, State, Wait,
};

/// The maximum number of scheduler runs in a simulation without a rollout. Normally one stops old allocations,
/// one places new ones, and one finds nothing to do.
pub(super) const ROUNDS: usize = 4;

/// Limits the scheduler runs of a simulated rollout, times the job's allocations. The rest of a longer rollout is
/// simulated as if it replaced everything at once.
const ROLLOUT_BUDGET: usize = 50_000;

/// The number of placements per group for which scores are reported.
const CHOICES: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DryRun {
    pub changed: bool,
    /// The time of the submission.
    pub at: Timestamp,
    pub version: JobVersion,
    /// The result for each group, including removed groups.
    pub groups: BTreeMap<String, GroupDryRun>,
    /// The number of allocations of each other job that would be preempted.
    pub preempted: BTreeMap<JobKey, u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupDryRun {
    pub desired: u32,
    pub unchanged: u32,
    pub in_place: u32,
    pub replaced: u32,
    /// Allocations that are stopped and not replaced.
    pub stopped: u32,
    /// The number of new allocations per node, including replacements.
    pub placed: BTreeMap<NodeId, u32>,
    /// The allocations that could not be placed.
    pub waiting: Option<Waiting>,
    /// How the running allocations are replaced, if any are.
    pub rollout: Option<RolloutPlan>,
    /// The explanations of the first few placements.
    pub choices: Vec<PlacementInfo>,
}

/// Predicts the result of submitting `job` now, without changing the state.
///
/// # Errors
/// Returns the rejection that the real submission would get.
pub fn dry_run(state: &State, job: Job, now: Timestamp) -> Result<DryRun, Rejection> {
    dry_run_on(state, job, Vec::new(), now)
}

/// Like [`dry_run`], for a job whose volumes were `found` on some nodes.
///
/// # Errors
/// As for [`dry_run`].
pub fn dry_run_on(
    state: &State,
    job: Job,
    found: Vec<(Slot, NodeId)>,
    now: Timestamp,
) -> Result<DryRun, Rejection> {
    let key = job.key.clone();
    let mut after = state.clone();
    let put = Kind::PutJob { job: Box::new(job), expected: None, message: String::new(), found };
    let (changed, version) = match after.apply_at(now, put).outcome {
        Outcome::Written { changed, version, .. } => (changed, version),
        Outcome::Rejected(rejection) => return Err(rejection),
        _ => (false, JobVersion(0)),
    };
    let mut result = DryRun { changed, version, at: now, ..DryRun::default() };
    let Some(record) = after.jobs.get(&key).cloned() else { return Ok(result) };
    if record.current().job.has_runs() {
        let DryRun { groups, preempted, .. } = trial_run(&after, &key);
        (result.groups, result.preempted) = (groups, preempted);
        let in_progress = state.allocs_of(&key).filter(|alloc| alloc.is_active()).count();
        let unchanged = u32::try_from(in_progress).unwrap_or(u32::MAX);
        result.groups.values_mut().for_each(|group| group.unchanged = unchanged);
        return Ok(result);
    }
    for (name, spec) in &record.current().job.groups {
        let per_node = spec.kind.is_per_node().then(|| desired_slots(&after, &record, name).slots);
        result.group(name).desired = per_node.unwrap_or(spec.count);
    }
    let first_new = AllocId(state.next_id);
    if changed {
        simulate_registrations(&mut after);

        let rounds = ROLLOUT_BUDGET / (record.live.len() + 10);
        let is_settled = record.current().deployment.is_gated()
            && (0..rounds)
                .any(|_| !(result.step(&mut after, &key) | simulate_starts(&mut after, &key, first_new)));
        if !is_settled {
            force_at_once(&mut after, &key);
            (0..ROUNDS).all(|_| result.step(&mut after, &key));
        }
        result.collect_placements(&after, &key, first_new);
        reject_unplaced_canaries(&after, &key)?;
    }
    for before in state.allocs_of(&key).filter(|alloc| alloc.is_active() && alloc.is_occupant()) {
        let group = result.group(&before.group);
        match after.allocs.get(before.id).map(|alloc| (alloc.desired, alloc.version)) {
            Some((Desired::Run, version)) if version == before.version => group.unchanged += 1,
            Some((Desired::Run, _)) => group.in_place += 1,
            Some((Desired::Stop(StopReason::Replaced), _)) => group.replaced += 1,
            _ => group.stopped += 1,
        }
    }
    Ok(result)
}

/// Predicts the placement of one run of a job, as if the runs in progress had ended.
pub(super) fn trial_run(state: &State, key: &JobKey) -> DryRun {
    let Some(record) = state.jobs.get(key) else { return DryRun::default() };
    let (job, now, mut state) = (&record.current().job, state.now, state.clone());
    if !record.runs.open.is_empty() || !record.live.is_empty() {
        state.apply_at(now, Kind::StopJob { key: key.clone(), purge: false });
        DryRun::default().step(&mut state, key);
        simulate_stops(&mut state, key, now);
        state.apply_at(now, put_job(Job::clone(job)));
    }
    let (mut result, first_new) = (DryRun::default(), AllocId(state.next_id));
    let parameters = job.parameters.iter().flatten().map(|(name, _)| (name.clone(), String::new())).collect();
    state.apply_at(now, Kind::StartRun { key: key.clone(), parameters, idempotency_key: None });
    job.groups.keys().for_each(|name| result.group(name).desired = 1);
    (0..ROUNDS).all(|_| result.step(&mut state, key));
    result.collect_placements(&state, key, first_new);
    result
}

/// Checks that the canaries of `job` could be placed if it were submitted now.
///
/// # Errors
/// Returns the rejection of [`dry_run`].
pub fn check_canaries(state: &State, job: &Job, now: Timestamp) -> Result<(), Rejection> {
    let has_canaries = job.groups.values().any(|group| group.update.canary > 0);
    if has_canaries && state.jobs.get(&job.key).is_some() {
        dry_run(state, job.clone(), now)?;
    }
    Ok(())
}

/// Fails if a simulated deployment was never promoted because no node could take a canary.
fn reject_unplaced_canaries(state: &State, key: &JobKey) -> Result<(), Rejection> {
    let Some(record) = state.jobs.get(key) else { return Ok(()) };
    let is_short = |name: &str| state.updated_counts(record, name, state.now).1 < record.canaries(name);

    // Such a canary would also wait forever behind a dependency, while the job's drain runs into its deadline.
    if let Some(name) = record.current().job.groups.keys().find(|name| is_short(name))
        && let Some(node) = node_to_leave(state, record)
    {
        let node = state.node_name(node);
        let message = format!(
            "group `{name}` cannot have a canary, because the job must move off node {node} as a whole"
        );
        let hint = "deploy this version without `update.canary`, and add it afterward";
        return Err(Rejection::refused(message).hint(hint));
    }

    for (name, group) in &record.groups {
        if let Some(wait) = &group.wait
            && is_short(name)
            && !has_unmet_dependency(state, record, name)
        {
            let name = proto::names::group_name(&key.name, name);
            let message = format!("a canary of {name} cannot be placed: {}", wait.message);
            let hint = "a canary runs beside the old allocations: make room for it, or lower `update.canary`";
            return Err(Rejection::refused(message).hint(hint));
        }
    }
    Ok(())
}

/// Returns the node of a colocated job without data, if the current version cannot run there.
fn node_to_leave(state: &State, record: &JobRecord) -> Option<NodeId> {
    let node = record.node.filter(|_| record.data_nodes().is_empty())?;
    let is_unavailable = !state.nodes.is_up(node) || state.nodes.is_draining(node);

    let cache = &mut FeasibilityCache::default();
    let mut groups = record.current().job.groups.iter().filter(|(_, spec)| !spec.kind.is_per_node());
    let is_excluded = groups.any(|(name, _)| excludes(state, record, name, node, cache));

    (is_unavailable || is_excluded).then_some(node)
}

impl DryRun {
    fn group(&mut self, name: &str) -> &mut GroupDryRun {
        self.groups.entry(name.to_owned()).or_default()
    }

    /// Runs the scheduler once and applies its plan. Returns whether the plan had any changes.
    fn step(&mut self, state: &mut State, key: &JobKey) -> bool {
        let (jobs, now) = (std::slice::from_ref(key), state.now);
        let Decision { mut plan, placements, .. } =
            schedule_scored(state, jobs, now, &mut SchedulerState::default(), CHOICES);
        // The simulated clock jumps, so its deadlines mean nothing.
        plan.steps.retain(|it| {
            !matches!(it.step, RolloutStep::TimeOut(_) | RolloutStep::Fail(_) | RolloutStep::FailStart(_))
        });
        let Some(leader_epoch) = state.leader_epoch.filter(|_| !plan.is_empty()) else { return false };
        for item in placements.into_iter().filter(|item| !item.scores.is_empty()) {
            let choices = &mut self.group(&item.group.clone()).choices;
            choices.extend((choices.len() < CHOICES).then_some(item));
        }
        let others = plan.stops.iter().filter_map(|stop| state.allocs.get(stop.alloc));
        let others: Vec<JobKey> =
            others.map(|alloc| alloc.job.as_ref().clone()).filter(|other| other != key).collect();
        for other in &others {
            *self.preempted.entry(other.clone()).or_default() += 1;
        }
        for item in &plan.items {
            let known = &mut self.group(&item.group).rollout;
            if let Some(rollout) = rollout_plan(state, item)
                && known.as_ref().is_none_or(|known| known.order < rollout.order)
            {
                *known = Some(rollout);
            }
        }
        let plan = Plan { leader_epoch: leader_epoch.epoch, seq: state.last_plan_seq + 1, ..plan };
        state.apply_at(now, Kind::ApplyPlan(plan));
        for (name, progress) in state.jobs.get(key).iter().flat_map(|it| &it.current().deployment.groups) {
            if let Some(rollout) = &mut self.group(name).rollout {
                rollout.downtime |= progress.down_since.is_some();
            }
        }
        simulate_stops(state, key, now);
        others.iter().for_each(|other| simulate_stops(state, other, now));
        true
    }

    fn collect_placements(&mut self, state: &State, key: &JobKey, first_new: AllocId) {
        let is_placed = |alloc: &&Alloc| alloc.id >= first_new && alloc.desired == Desired::Run;
        for alloc in state.allocs_of(key).filter(is_placed) {
            *self.group(&alloc.group).placed.entry(alloc.node).or_default() += 1;
        }
        let Some(record) = state.jobs.get(key) else { return };
        for (name, group) in &record.groups {
            let shortage = |wait: &Wait| Waiting {
                count: wait.count,
                message: with_progress(state, record, name, &wait.message),
                advice: advice(state, record, name),
                is_for_own_group: wait.is_for_own_group,
            };
            self.group(name).waiting = group.wait.as_ref().map(shortage);
        }
    }
}

/// Describes the rollout that `item` is part of, if it replaces an allocation with the new version.
fn rollout_plan(state: &State, item: &PlanItem) -> Option<RolloutPlan> {
    let order = item.replacement.filter(|it| it.cause == RolloutReason::Deployment)?.stage.order();
    let record = state.jobs.get(&item.job)?;
    let spec = record.spec(&item.group)?;
    let old = state.allocs.get(record.occupant_of(&item.group, item.ranges.first()?.first_index)?)?;
    let old_spec = record.spec_of(old)?;
    let default_delay = (order == Order::StartFirst).then(|| old_spec.default_shutdown_delay());
    let delay = old_spec.shutdown_delay.or(default_delay).unwrap_or_default();
    let reason = (order == Order::StopFirst).then(|| stop_first_reason(spec, old_spec, old));
    Some(RolloutPlan {
        order,
        reason: reason.unwrap_or_default(),
        downtime: false,
        max_parallel: spec.update.max_parallel,
        min_healthy_time_ms: millis(spec.update.min_healthy_time),
        canaries: record.canaries(&item.group),
        shutdown_delay_ms: millis(delay),
        traefik_delay: old_spec.shutdown_delay.is_none() && !delay.is_zero(),
    })
}

fn stop_first_reason(spec: &Group, old_spec: &Group, old: &Alloc) -> String {
    let of_old = old_spec.stop_first_reason();
    let of_old = of_old.filter(|it| matches!(it, StopFirstReason::Fenced | StopFirstReason::WritableVolume));
    let port = spec.ports.values().filter_map(|port| port.number).find(|port| old.holds_port(*port));
    match (spec.stop_first_reason().or(of_old), port) {
        (Some(reason), _) => reason.to_string(),
        (None, _) if old.kept_volumes().next().is_some() && spec.keeps_anonymous_volumes() => {
            "the container keeps data in an anonymous volume, such as its image's VOLUME".to_owned()
        }
        (None, Some(port)) => {
            format!("the old copy holds static port {port}, and no other node can take the new one")
        }
        (None, None) => "no node can take an additional copy".to_owned(),
    }
}

pub(super) fn put_job(job: Job) -> Kind {
    Kind::PutJob { job: Box::new(job), expected: None, message: String::new(), found: Vec::new() }
}

/// Makes the current version replace its outdated allocations all at once.
pub(super) fn force_at_once(state: &mut State, key: &JobKey) {
    if let Some(version) = state.jobs.get_mut(key).and_then(|record| record.versions.last_mut()) {
        let version = Arc::make_mut(version);
        version.at_once = true;
        version.deployment.previous_counts.clear();
    }
}

/// Simulates the agents that have yet to register with a new leader. Their allocations are not available until then.
fn simulate_registrations(state: &mut State) {
    let Some(leader) = state.leader_epoch else { return };

    // After a restore, the registration may report other allocations than those of the state.
    let is_expected =
        |node: &NodeRecord| node.is_up() && node.registered.0 < leader.epoch.0 && !state.awaits_report(node);
    let expected: Vec<NodeId> =
        state.nodes.iter().filter(|(_, node)| is_expected(node)).map(|(id, _)| *id).collect();

    for id in expected {
        if let Some(mut node) = state.nodes.get_mut(&id) {
            node.registered = state.revision;
        }
    }
}

/// Simulates the agents by reporting every stopping allocation of the job as stopped.
pub(super) fn simulate_stops(state: &mut State, key: &JobKey, now: Timestamp) {
    let stopping =
        state.allocs_of(key).filter(|it| !it.is_terminal() && !it.lost && it.desired != Desired::Run);
    let stopping: Vec<AllocId> = stopping.map(|alloc| alloc.id).collect();
    stopping.into_iter().for_each(|id| report(state, id, AllocState::Stopped, now));
}

/// Simulates the agents and the operator: the new allocations become healthy, the steps complete, and the
/// canaries are promoted. Returns whether anything changed.
pub(super) fn simulate_starts(state: &mut State, key: &JobKey, first_new: AllocId) -> bool {
    let Some(record) = state.jobs.get(key).cloned() else { return false };
    let current = record.current();
    let next_state = |alloc: &Alloc| match record.spec_of(alloc) {
        _ if alloc.is_held() => AllocState::Prepared,
        Some(spec) if spec.kind.is_batch() => AllocState::Complete,
        _ => AllocState::Running,
    };
    let is_new = |alloc: &&Alloc| alloc.id >= first_new || (current.has_spec_of(alloc) && !alloc.healthy);
    let new = state.allocs_of(key).filter(|it| it.is_active()).filter(is_new).map(|it| (it, next_state(it)));
    let changed: Vec<_> = new.filter(|(it, next)| it.state < *next).map(|(it, next)| (it.id, next)).collect();
    changed.iter().for_each(|(id, next)| report(state, *id, *next, state.now));

    let has_waited = wait_until_available(state, &current.job);

    let promote =
        Kind::ChangeDeployment { key: key.clone(), version: None, action: DeploymentAction::Promote };
    let is_promoted = matches!(state.apply_at(state.now, promote).outcome, Outcome::Written { .. });

    is_promoted || has_waited || !changed.is_empty()
}

/// Advances the clock by the longest `min_healthy_time` of the job, and marks its passing allocations as healthy.
/// Returns whether any of them needed that time.
///
/// This includes the allocations that started just before the simulation, because a rollout waits for them too.
fn wait_until_available(state: &mut State, job: &Job) -> bool {
    let longest = job.groups.values().map(|group| group.update.min_healthy_time).max();
    let wait = longest.unwrap_or_default().max(MIN_HEALTHY_TIME);

    let needs_time = |alloc: &&Alloc| {
        alloc.passing_since.is_some_and(|since| !alloc.healthy || state.now.since(since) < wait)
    };
    let active = state.allocs_of(&job.key).filter(|alloc| alloc.is_active());
    let healthy: Vec<AllocId> = active.filter(needs_time).map(|alloc| alloc.id).collect();
    let has_waited = !healthy.is_empty();

    state.apply_at(state.now.plus(wait), Kind::PutHealth { healthy });
    has_waited
}

fn report(state: &mut State, id: AllocId, next: AllocState, now: Timestamp) {
    let Some(alloc) = state.allocs.get(id) else { return };
    let Some(generation) = state.nodes.get(&alloc.node).map(|node| node.generation) else { return };
    let task = (next == AllocState::Running).then(|| TaskStatus {
        name: String::new(),
        phase: TaskPhase::Running,
        attempt: 1,
        restart_attempt: 1,
        max_attempts: None,
        pid: 0,
        started_at: None,
        last_exit: None,
        health: None,
        templates_changed: false,
        kept_volumes: Vec::new(),
        oom_kills: None,
    });
    let seq = alloc.reported.1.saturating_add(1);
    let status = AllocStatus::new(id, seq, next, task.into_iter().collect());
    state.apply_at(now, Kind::AllocStatus { node: alloc.node, generation, statuses: vec![status] });
}

#[cfg(test)]
mod tests {
    use proto::model::{JobType, Resources};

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
    fn job_with_runs_is_planned_as_one_run_and_keeps_the_run_in_progress() {
        let mut world = World::new(2);
        let mut report =
            Job { parameters: Some([("day".to_owned(), <_>::default())].into()), ..job("web", 1) };
        let group = report.groups.get_mut("web").expect("a group");
        (group.kind, group.singleton, group.placement.node) = (JobType::Batch, true, Some("n1".into()));
        report.kind = JobType::Batch;
        let (_, group) = dry_run_web(&world, report.clone());
        assert_eq!((group.unchanged, placed(&group)), (0, vec![1]));

        world.put(report.clone());
        for (name, unplaced) in [("n0", 0), ("n1", 1)] {
            let lost = world
                .state
                .nodes
                .iter()
                .filter(|(_, node)| node.identity.name == name)
                .map(|(id, _)| *id)
                .collect();
            let loss =
                crate::scheduler::simulate_loss(&world.state, Vec::new(), &lost, world.state.now).unwrap();
            assert_eq!((loss.moves(), loss.unplaced()), (0, unplaced), "{name}");
        }
        let parameters = [("day".to_owned(), "1".to_owned())].into();
        world.apply(Kind::StartRun { key: report.key.clone(), parameters, idempotency_key: None });
        world.settle();
        let (_, group) = dry_run_web(&world, with_env(report));
        assert_eq!((group.unchanged, group.replaced, group.stopped, placed(&group)), (1, 0, 0, vec![1]));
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
