//! Invariant: nothing waits without a timer, a reported reason or a live lease. At the end of a run, every
//! slot of every group must be accounted for, and the running processes must match the cluster state. No
//! health-gated deployment may be running, and no replacement may be left, unless it waits for a user or for
//! an empty slot.

use std::collections::BTreeSet;

use proto::ids::AllocId;
use proto::model::{AllocState, DeploymentStatus, Desired, Liveness};
use proto::time::Timestamp;
use server_core::scheduler::{self, DesiredSlots};
use server_core::state::{Alloc, JobRecord, NodeRecord, RolloutReason, Stage, State};

use crate::run_clients::CLOCK_TOLERANCE_MS;
use crate::sim::{FAULT_PERIOD, START_TIME, Sim};

impl Sim {
    /// Describes the first reason why the cluster has not converged, if any.
    pub fn divergence(&self) -> Option<String> {
        if !self.log.is_idle() {
            return Some("a proposal is still pending".into());
        }
        if let Some(behind) = self.server_behind() {
            return Some(behind);
        }
        if let Some(at) = self.clients.requests.iter().position(|request| request.acked.is_none()) {
            return Some(format!("request {at} was never acknowledged"));
        }
        if self.state.clock.offset_ms.unsigned_abs() > CLOCK_TOLERANCE_MS {
            return Some("the state time does not follow the wall clock".into());
        }
        let now = self.server_time(self.leading.map_or(0, |lead| lead.server));
        let jobs = self.state.jobs.iter();
        let unsettled = jobs.filter_map(|(_, record)| unsettled(&self.state, record, now)).next();
        unsettled.or_else(|| unfinished_drain(&self.state)).or_else(|| self.process_mismatch())
    }

    /// Describes the first difference between the running processes and the cluster state.
    fn process_mismatch(&self) -> Option<String> {
        for machine in self.machines.iter().filter(|machine| machine.powered) {
            let node = self.state.nodes.get(&machine.disk.node);
            if !node.is_some_and(|node| node.liveness == Liveness::Up) {
                return Some(format!("n{} is powered on but not up", machine.number));
            }
            let mut running = BTreeSet::new();
            for (attempt, process) in &machine.processes {
                if process.ended.is_none() {
                    running.insert(attempt.alloc);
                } else {
                    return Some(format!("the exit of {attempt:?} was never collected"));
                }
            }
            let desired: BTreeSet<AllocId> = self
                .state
                .allocs
                .iter()
                .filter(|(_, alloc)| alloc.node == machine.disk.node && alloc.state == AllocState::Running)
                .map(|(id, _)| id)
                .collect();
            if running != desired {
                return Some(format!("n{} runs {running:?}, but the state has {desired:?}", machine.number));
            }
        }
        None
    }
}

/// Describes a node that is still draining although it has a deadline or is empty.
fn unfinished_drain(state: &State) -> Option<String> {
    let up = state.nodes.draining().iter().filter_map(|id| state.nodes.get(id));
    let mut up = up.filter(|node| node.liveness == Liveness::Up);
    let is_late = |node: &&std::sync::Arc<NodeRecord>| {
        node.alloc_count == 0 || node.drain.as_ref().is_some_and(|drain| drain.deadline.is_some())
    };
    let late = up.find(is_late)?;
    Some(format!("{} is still draining with {} allocations left", late.identity.name, late.alloc_count))
}

/// Describes the first part of a job that differs from its desired state without a recorded reason.
fn unsettled(state: &State, record: &JobRecord, now: Timestamp) -> Option<String> {
    let key = &record.key;
    let live = || record.live.iter().filter_map(|id| state.allocs.get(*id));
    let is_node_down = |node| state.nodes.get(&node).is_some_and(|node| node.liveness == Liveness::Down);
    if let Some(alloc) = live().find(|alloc| alloc.lost && !is_node_down(alloc.node)) {
        return Some(format!("{} is lost, but its node is up", alloc.name()));
    }
    if record.current().job.has_runs() && !record.stopped {
        return crate::runs::unsettled(state, record, Timestamp(START_TIME + FAULT_PERIOD));
    }
    let mut present = live().filter(|alloc| !alloc.lost);
    if let Some(alloc) = present.find(|alloc| alloc.desired != Desired::Run) {
        return Some(format!("{} of alloc {} is still stopping", alloc.name(), alloc.id.0));
    }
    let present: Vec<_> = live().filter(|alloc| !alloc.lost).collect();
    if record.stopped {
        // A lost allocation with a fence is retained until its node returns, or for a day.
        let is_fenced = live().any(|alloc| alloc.lost && alloc.fence.is_some());
        let purged = (record.purge && !is_fenced).then(|| format!("{key} should be purged but still exists"));
        return present.first().map(|alloc| format!("{key} is stopped, {} is not", alloc.name())).or(purged);
    }
    let deployment = &record.current().deployment;
    let groups = &record.current().job.groups;
    if let Some(alloc) =
        present.iter().find(|it| !groups.contains_key(&*it.group) && !deployment.keeps_fallback())
    {
        return Some(format!("{} belongs to a removed group", alloc.name()));
    }
    let is_running = deployment.status() == DeploymentStatus::Running;
    if is_running && deployment.is_gated() && !awaits_promotion(state, record, now) {
        return Some(format!("the deployment of {key} is still running"));
    }
    let mut has_obstacle = false;
    for name in groups.keys() {
        let allocs: Vec<&Alloc> = present.iter().copied().filter(|alloc| *alloc.group == **name).collect();
        let shortfall = Shortfall::of(state, record, name, &allocs, now);
        has_obstacle |=
            shortfall.is_explained() || allocs.iter().any(|it| it.version != record.current().version);
        let leftover = allocs.iter().find_map(|alloc| unsettled_alloc(state, record, alloc, &shortfall, now));
        if let Some(problem) = leftover.or_else(|| miscounted(state, record, name, &allocs, &shortfall)) {
            return Some(problem);
        }
    }
    (is_running && !deployment.is_gated() && !has_obstacle).then(|| format!("{key} is not stable yet"))
}

/// Returns whether only a user's `promote` can advance the deployment.
fn awaits_promotion(state: &State, record: &JobRecord, now: Timestamp) -> bool {
    let current = record.current();
    let mut with_canaries = current.deployment.groups.iter().filter(|(_, group)| group.canaries > 0);
    state.awaits_promotion(record, now)
        && with_canaries.any(|(name, _)| !current.job.groups[name].update.auto_promote)
}

/// The recorded reasons why a group is not complete and up to date.
struct Shortfall {
    /// The number of allocations and replacements that are reported as blocked.
    waiting: usize,
    /// The number of empty slots that have exhausted their attempts.
    exhausted: usize,
    /// A replacement has failed, and the next attempt is not due.
    is_halted: bool,
}

impl Shortfall {
    fn of(state: &State, record: &JobRecord, name: &str, allocs: &[&Alloc], now: Timestamp) -> Self {
        let memory = record.group(name);
        let exhausted = memory.map_or(0, |memory| {
            let open = |index: &u32| !allocs.iter().any(|alloc| alloc.is_occupant() && alloc.index == *index);
            memory.failed.iter().filter(|(index, slot)| open(index) && slot.due.is_none()).count()
        });
        let waiting = memory.and_then(|memory| memory.wait.as_ref()).map_or(0, |wait| wait.count as usize);
        let is_halted = state.halts(record, name).any(|halt| halt.retry_at.is_none_or(|at| at > now));
        Self { waiting, exhausted, is_halted }
    }

    /// Returns whether a slot is empty for a reason. A rollout then waits, because it would otherwise stop
    /// healthy allocations.
    const fn blocks_handover(&self) -> bool {
        self.waiting + self.exhausted > 0
    }

    const fn is_explained(&self) -> bool {
        self.blocks_handover() || self.is_halted
    }
}

/// Describes an allocation that is unfinished, unhealthy, outdated or a replacement without a reason.
fn unsettled_alloc(
    state: &State,
    record: &JobRecord,
    alloc: &Alloc,
    shortfall: &Shortfall,
    now: Timestamp,
) -> Option<String> {
    let current = record.current();
    let (group, deployment) = (&current.job.groups[&*alloc.group], &current.deployment);
    let waits_for_user =
        deployment.status() == DeploymentStatus::Paused || awaits_promotion(state, record, now);
    let has_failed = deployment.has_failed();
    // A rollout skips nodes that cannot accept the replacement.
    let is_closed =
        group.kind.is_per_node() && state.nodes.get(&alloc.node).is_some_and(|it| !it.is_schedulable());
    // Allocations of an older version, even of a service, may keep running while their replacements are
    // blocked.
    let may_stay = shortfall.is_explained() || is_closed || waits_for_user || has_failed;
    let is_ready = if alloc.is_held() { alloc.state == AllocState::Prepared } else { alloc.healthy };
    let problem = match alloc.replacement() {
        _ if group.kind.is_batch() && current.has_spec_of(alloc) => "has not finished",
        _ if !is_ready => "is not healthy",
        Some(replacement) if replacement.stage == Stage::Canary && !waits_for_user => "is a leftover canary",
        Some(_) if !waits_for_user && !shortfall.blocks_handover() => "is a leftover replacement",
        None if alloc.version != current.version && !may_stay => "is outdated",
        None if alloc.tasks.iter().any(|task| task.templates_changed) && !may_stay => "has changed templates",
        _ => return None,
    };
    Some(format!(
        "{} (alloc {}, version {}, {:?}) {problem}",
        alloc.name(),
        alloc.id.0,
        alloc.version,
        alloc.state
    ))
}

/// Describes a group whose slots do not add up to its count.
fn miscounted(
    state: &State,
    record: &JobRecord,
    name: &str,
    allocs: &[&Alloc],
    &Shortfall { waiting, exhausted, .. }: &Shortfall,
) -> Option<String> {
    let DesiredSlots { slots: desired, done } = scheduler::desired_slots(state, record, name);
    let (desired, done) = (desired as usize, done as usize);
    let occupants = || allocs.iter().filter(|alloc| alloc.is_occupant());
    // An occupant whose replacement is blocked counts as both running and waiting.
    let causes = [RolloutReason::Deployment, RolloutReason::Drain, RolloutReason::Template];
    let is_due = |alloc: &&&Alloc| causes.iter().any(|cause| state.needs_replacement(record, alloc, *cause));
    let (running, twice) = (occupants().count(), occupants().filter(is_due).count().min(waiting));
    // Completed and failed slots are retained after a scale-down, so their sum may exceed the desired count.
    (running + waiting - twice > desired || running + waiting + done + exhausted < desired).then(|| {
        let key = &record.key;
        format!("{key}.{name}: {desired} desired, {running} running, {done} complete, {exhausted} failed, {waiting} waiting")
    })
}
