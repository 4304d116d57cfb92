//! Job health: the status of a job, the cause of a problem and the time when it began.

mod checks;
mod counts;
mod deployment;
mod drain;
mod problem;
mod reschedule;
mod runs;
mod unplaced;

pub use checks::failing_check;
pub use counts::{GroupCounts, group_counts};
pub use deployment::deployment_view;
pub(crate) use deployment::{halt_message, reported_halts};
pub use drain::drain_blockers;
pub(crate) use problem::JobProblem;
pub use reschedule::{NextAttempt, RescheduleInfo, after_failure, waiting};
pub(crate) use runs::{describe_problem, starting_runs};
pub use runs::{describe_run, next_run_at};
pub(crate) use unplaced::is_past_loss;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::model::{
    AlertKind, ExitReason, Group, HealthInterval, Lifecycle, RestartOn, TaskExit, TaskPhase, TaskStatus,
};
use proto::names::alloc_name;
use proto::time::Timestamp;
use proto::view::Health;

use crate::format::one_line;
use crate::state::{Alloc, ExitSeries, FailedSlot, JobRecord, MIN_HEALTHY_TIME, State};
use unplaced::{doubled_slots, pending_causes, waits};

/// Maximum length of the cause that is stored with a health interval.
const HEALTH_MESSAGE_CHARS: usize = 200;

/// The end of the ID of a problem whose cause is an unreachable Docker daemon.
pub(crate) const DOCKER_DAEMON: &str = "Docker daemon";

/// The end of the ID of a problem whose cause is a failing health check.
pub(crate) const HEALTH_CHECK: &str = "health check";

/// The end of the ID of a problem whose cause is repeated OOM kills in a task that keeps running.
pub(crate) const KILLED_WORKERS: &str = "killed workers";

/// The end of the ID of a problem whose cause is a fault of a node's links.
pub(crate) const NETWORK: &str = "network";

/// The maximum number of causes listed in one line. The rest are only counted.
const CAUSES_SHOWN: usize = 2;

/// The health of a job, with a one-line explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobHealth {
    pub health: Health,
    /// When the earliest current problem began.
    pub down_since: Option<Timestamp>,
    /// The cause, or empty if there is none.
    pub message: String,
    /// The cause without advice, for job lists.
    pub summary: String,
    /// When the step at the end of `message` and `summary` is due, if it is scheduled. The texts contain no
    /// times, so they can be stored and sent in notifications.
    pub next_at: Option<Timestamp>,
}

impl JobHealth {
    fn without_problem(health: Health, message: String) -> Self {
        Self { health, down_since: None, summary: message.clone(), message, next_at: None }
    }
}

/// Returns a job's health, which is the worst health of its groups. The counts must come from the same state;
/// `now` may be later than the state's time.
///
/// - Failing: a failed slot is empty, health checks or requests fail, or a task has
///   crashed and not yet recovered. A task has recovered once it has run longer than every attempt in its
///   crash loop, or for the restart policy's `max_delay`. This is stricter than the allocation's
///   `healthy` flag.
/// - Waiting: some allocations cannot be placed, unless they only wait for other groups of the job, or
///   would only replace allocations on a draining node.
/// - Unknown: a health check that last passed is overdue, clients may not reach a node, or a node has not reported
///   since a restore.
/// - Pending: other desired allocations are not healthy yet.
/// - Stopped: a user stopped the job, even if its allocations are still shutting down.
///
/// A job with runs is never pending or complete. It is failing from a failed run until the next success.
#[must_use]
pub fn job_health(
    state: &State,
    record: &JobRecord,
    counts_by_group: &BTreeMap<&str, GroupCounts>,
    now: Timestamp,
) -> JobHealth {
    if record.stopped {
        let remaining = record.occupant_count();
        let message = if remaining == 0 { String::new() } else { format!("{remaining} still stopping") };
        return JobHealth::without_problem(Health::Stopped, message);
    }
    let mut causes = job_problems(state, record, counts_by_group, now);
    let mut shown = BTreeSet::new();
    causes.retain(|cause| cause.alloc.is_none_or(|id| shown.insert(id)));
    let Some(worst) = causes.iter().map(|cause| cause.health).min() else {
        if record.current().job.has_runs() {
            return JobHealth::without_problem(Health::Healthy, runs::omitted_runs(record));
        }
        let complete =
            record.current().job.is_batch() && counts_by_group.values().all(GroupCounts::is_complete);
        let health = if complete { Health::Complete } else { Health::Healthy };
        return JobHealth::without_problem(health, deployment_message(state, record, now));
    };
    let down_since = causes.iter().filter_map(|cause| cause.since).min();
    causes.retain(|cause| cause.health == worst);
    let deployment = &record.current().deployment;
    if worst == Health::Pending && deployment.is_gated() && deployment.status().is_active() {
        let message = deployment_message(state, record, now);
        return JobHealth { down_since, ..JobHealth::without_problem(worst, message) };
    }
    let message = format_causes(&causes, |cause| &cause.next);
    let summary = format_causes(&causes, |cause| &cause.next_summary);
    JobHealth { health: worst, down_since, message, summary, next_at: next_step_at(&causes) }
}

/// Returns every problem of a job that is not stopped: failures, then unplaced and pending groups.
pub(crate) fn job_problems(
    state: &State,
    record: &JobRecord,
    counts_by_group: &BTreeMap<&str, GroupCounts>,
    now: Timestamp,
) -> Vec<JobProblem> {
    if record.current().job.has_runs() {
        return runs::causes(state, record, counts_by_group, now.max(state.now));
    }

    // A missing primary comes first, because it often makes the replicas unhealthy too.
    let (mut causes, elections): (Vec<_>, Vec<_>) = checks::role_faults(state, record, now)
        .into_iter()
        .partition(|cause| cause.health == Health::Failing);
    causes.extend(failures(state, record, now.max(state.now)));
    causes.iter_mut().for_each(|cause| cause.add_data_advice(state));
    causes.extend(checks::killed_workers(state, record, now));
    causes.extend(doubled_slots(state, record, now));
    causes.extend(waits(state, record, counts_by_group));
    causes.extend(checks::overdue(state, record));
    causes.extend(checks::link_faults(state, record));
    causes.extend(checks::unreported(state, record));
    causes.extend(pending_causes(state, record, counts_by_group));
    causes.extend(elections);
    causes
}

/// Describes a halted rollout, a blocked drain, or a health-gated deployment that is unfinished or was rolled back. Otherwise
/// returns an empty string.
fn deployment_message(state: &State, record: &JobRecord, now: Timestamp) -> String {
    if let Some((group, halt)) = reported_halts(state, record).next() {
        return one_line(&halt_message(record, group, halt));
    }
    let current =
        Some(record.current()).filter(|it| it.deployment.is_gated() && !it.deployment.is_successful());
    let blocked = record.groups.keys().find_map(|group| drain::blocked_move(state, record, group));
    if let Some(wait) = blocked.filter(|_| current.is_none()) {
        return one_line(&wait.message);
    }
    let version = current.or_else(|| record.version(record.failed_version?));
    version.map(|version| deployment_view(state, record, version, now).message).unwrap_or_default()
}

/// Returns the job's current health as an entry for its uptime history.
#[must_use]
pub fn health_interval(state: &State, record: &JobRecord, now: Timestamp) -> HealthInterval {
    let current = job_health(state, record, &group_counts(state, record), now);
    let since = current.down_since.filter(|_| current.health.is_down()).unwrap_or(now).min(now);
    let cause = if current.health == Health::Healthy { "" } else { &current.summary };
    let message = cause.chars().take(HEALTH_MESSAGE_CHARS).collect();
    HealthInterval { health: current.health, since, message, times: 1, breaks_ms: 0 }
}

/// Returns the time of the step that ends the output of [`format_causes`].
fn next_step_at(causes: &[JobProblem]) -> Option<Timestamp> {
    let last = causes.last()?;
    if causes.iter().all(|cause| cause.next == last.next) {
        return causes.iter().filter_map(|cause| cause.next_at).min();
    }
    last.next_at.filter(|_| causes.len() <= CAUSES_SHOWN)
}

/// Returns `: task NAME`, or nothing if the task is the allocation's only one and is named after the job.
fn task_label(alloc: &Alloc, task: &TaskStatus) -> String {
    let is_implied = alloc.tasks.len() == 1 && task.name == alloc.job.name;
    if is_implied { String::new() } else { format!(": task {}", task.name) }
}

fn format_causes(causes: &[JobProblem], next_of: impl Fn(&JobProblem) -> &str) -> String {
    // If all causes have the same next step, print it only once.
    let next = causes.first().map_or("", &next_of);
    let common = if causes.iter().all(|cause| next_of(cause) == next) { next } else { "" };
    let describe =
        |cause: &JobProblem| one_line(&cause.text) + if common.is_empty() { next_of(cause) } else { "" };
    let mut shown: Vec<String> = causes.iter().take(CAUSES_SHOWN).map(describe).collect();
    if causes.len() > CAUSES_SHOWN {
        shown.push(format!("and {} more", causes.len() - CAUSES_SHOWN));
    }
    shown.join("; ") + common
}

/// Returns the failure causes in this order: failed empty slots, unhealthy or unreachable tasks, crash loops.
fn failures(state: &State, record: &JobRecord, now: Timestamp) -> Vec<JobProblem> {
    let version = record.current();
    let empty = record.groups.iter().flat_map(|(name, group)| {
        let reschedule = RescheduleInfo::new(state, record, name);
        let describe = move |(index, slot): (&u32, &FailedSlot)| {
            let next = reschedule.as_ref().map(|info| info.next(*index, slot));
            failed_slot(state, record, name, *index, slot, next.as_ref())
        };
        let is_empty_slot = move |(index, _): &(&u32, &FailedSlot)| {
            record.has_slot(name, **index) && record.occupant_of(name, **index).is_none()
        };
        group.failed.iter().filter(is_empty_slot).map(describe)
    });
    // The failure of a version that is being rolled back has been reported with its deployment.
    let is_rolling_back = version.deployment.rollback_of.is_some() && version.deployment.status().is_active();
    let is_relevant =
        |alloc: &&Alloc| alloc.is_occupant() && (!is_rolling_back || version.has_spec_of(alloc));
    let active = || state.live_allocs(record).filter(|alloc| alloc.is_active()).filter(is_relevant);
    // An unreachable Docker daemon explains failing checks, and failing checks explain restarts.
    let down = |alloc: &Alloc| match docker_unreachable(state, record, alloc) {
        Some(cause) => vec![cause],
        None => unhealthy(state, record, alloc),
    };
    let looping = active().flat_map(|alloc| {
        let tasks = unrecovered_tasks(state, record, alloc, now);
        tasks.into_iter().map(move |task| crash_loop(state, record, alloc, task, now))
    });
    empty
        .chain(active().flat_map(down))
        .chain(looping)
        .chain(
            active()
                .filter(|alloc| alloc.is_passing())
                .filter_map(|alloc| checks::failing_requests(state, record, alloc)),
        )
        .collect()
}

/// Returns a cause for each task with a failing health check, oldest first.
fn unhealthy(state: &State, record: &JobRecord, alloc: &Alloc) -> Vec<JobProblem> {
    let failing = alloc.tasks.iter().filter_map(|task| {
        let check = task.health.as_ref().filter(|check| check.is_failing())?;
        let (name, node) = (alloc.name(), state.node_name(alloc.node));
        let text = format!("{name} on {node}{} is unhealthy: {}", task_label(alloc, task), check.message);
        let cause = JobProblem::new(Health::Failing, Some(check.since), text);
        let cause = cause.of(alloc, Some(&task.name), HEALTH_CHECK);

        // A check that fails after the requests have failed is the same problem, and needs no second notification.
        match checks::failing_requests(state, record, alloc).filter(|_| alloc.fails_requests()) {
            Some(JobProblem { kind, id, since, .. }) => Some(JobProblem { kind, id, since, ..cause }),
            None => Some(cause),
        }
    });
    let mut causes: Vec<JobProblem> = failing.collect();
    causes.sort_by_key(|cause| cause.since);
    causes
}

/// Returns the cause for an allocation that does not work while its Docker daemon is unreachable.
fn docker_unreachable(state: &State, record: &JobRecord, alloc: &Alloc) -> Option<JobProblem> {
    let group = record.spec_of(alloc)?;
    let node = state
        .nodes
        .get(&alloc.node)
        .filter(|_| group.has_containers() && !alloc.lost && !alloc.is_passing())?;
    let error = node.identity.attributes.get("docker.error")?;
    let (name, node) = (alloc.name(), &node.identity.name);
    let text = format!("{name} on {node}: the Docker daemon is not responding: {error}");
    Some(JobProblem::new(Health::Failing, None, text).of(alloc, None, DOCKER_DAEMON))
}

fn failed_slot(
    state: &State,
    record: &JobRecord,
    group: &str,
    index: u32,
    slot: &FailedSlot,
    next: Option<&NextAttempt>,
) -> JobProblem {
    let last = state.allocs.get(slot.last);
    let tasks = last.into_iter().flat_map(|alloc| alloc.tasks.iter());
    // Report the earliest failure, because later ones may be its consequences. A hook that succeeded is none.
    let failure = tasks
        .filter_map(|task| Some((task, unexpected_exit(record, group, task)?)))
        .min_by_key(|(_, exit)| (exit.reason.is_success(), exit.at));
    let detail = last.zip(failure).map_or(String::new(), |(alloc, (task, exit))| {
        format!("{}: {}", task_label(alloc, task), exit.reason)
    });
    let node = state.node_name(slot.node);
    let task = failure.map(|(task, _)| task.name.as_str());
    let series = record.exit_series(slot.last, task);
    let (since, exits) = series.map_or((slot.failed_at, 0), |series| (series.since, series.exits));
    let text = format!("{} failed on {node}{detail}", alloc_name(&record.key.name, group, index));
    let cause = JobProblem::new(Health::Failing, Some(since), text);
    let mut cause = match last.zip(failure) {
        Some((alloc, (task, exit))) => cause.of_exit(alloc, &task.name, &exit.reason, exits),
        None => {
            let id = format!("{group}: failed");
            JobProblem { kind: AlertKind::TaskFailed, id, group: group.to_owned(), ..cause }
        }
    };
    let Some(next) = next else { return cause };
    if next.is_final && cause.kind != AlertKind::DataMissing {
        // Each final failure needs an operator, and stays the same when its allocation is garbage collected.
        (cause.kind, cause.id) = (AlertKind::RetriesExhausted, format!("{group}: allocation {}", slot.last));
    }
    let next_summary = format!("; {}", next.summary());
    JobProblem { next: format!("; {next}"), next_summary, next_at: next.at, ..cause }
}

/// Returns the allocations that count as healthy for the scheduler, but make their job failing, because a task has not
/// recovered from a crash. The status does not show them as healthy.
pub fn unrecovered<'s>(
    state: &'s State,
    record: &'s JobRecord,
    now: Timestamp,
) -> impl Iterator<Item = &'s Alloc> {
    let ids: BTreeSet<_> =
        failures(state, record, now.max(state.now)).into_iter().filter_map(|it| it.alloc).collect();
    ids.into_iter().filter_map(|id| state.allocs.get(id)).filter(|alloc| alloc.healthy && alloc.is_active())
}

/// Returns the cause for a task that crashed and has not yet recovered.
fn crash_loop(
    state: &State,
    record: &JobRecord,
    alloc: &Alloc,
    (task, exit): (&TaskStatus, &TaskExit),
    now: Timestamp,
) -> JobProblem {
    let is_own = alloc.tasks.iter().any(|own| std::ptr::eq(own, task));
    let of = task.max_attempts.map_or(String::new(), |max_attempts| format!(" of {max_attempts}"));
    let attempt = format!("; attempt {}{of}", task.restart_attempt);
    let (next, next_at) = match task.phase {
        // The exit belongs to the previous allocation.
        _ if !is_own => (String::new(), None),
        TaskPhase::Backoff(until) => (attempt, Some(until)),
        TaskPhase::Ended => (String::new(), None),
        _ => (attempt, None),
    };
    let series = record.exit_series(alloc.id, Some(&task.name));
    let has_run = !matches!(exit.reason, ExitReason::StartFailed { .. });
    let noun = if has_run { "exits" } else { "attempts" };
    let how = match series.and_then(|series| series.describe_count(noun, now)) {
        Some(count) if !has_run => format!(", after {count}: {}", exit.reason),
        Some(count) => format!(" is in a crash loop: {count}, last: {}", exit.reason),
        None => format!(": {}", exit.reason),
    };
    let text = format!("{} on {}{}{how}", alloc.name(), state.node_name(alloc.node), task_label(alloc, task));
    let (since, exits) = series.map_or((exit.at, 1), |series| (series.since, series.exits));
    let cause =
        JobProblem::new(Health::Failing, Some(since), text).of_exit(alloc, &task.name, &exit.reason, exits);
    let exited = if is_own { Some(alloc.id) } else { alloc.previous };
    JobProblem { next_summary: next.clone(), next, next_at, exited, ..cause }
}

/// Returns the tasks that have not recovered from a crash, each with its last exit. A task may belong to the
/// failed allocation that this one replaced.
fn unrecovered_tasks<'s>(
    state: &'s State,
    record: &JobRecord,
    alloc: &'s Alloc,
    now: Timestamp,
) -> Vec<(&'s TaskStatus, &'s TaskExit)> {
    let series_of = |task: &TaskStatus| record.exit_series(alloc.id, Some(&task.name));
    let is_too_short = |task: &TaskStatus, series: &ExitSeries| {
        // The restart of another task resets `running_since`.
        let since = alloc.running_since.into_iter().chain(record.restarted_at(alloc.id, &task.name)).min();
        let ran = since.map_or(Duration::ZERO, |since| now.since(since));
        series.recovery_time().is_some_and(|min_run_time| ran < min_run_time)
    };
    let is_down = |(task, exit): &(&TaskStatus, &TaskExit)| match task.phase {
        TaskPhase::Backoff(_) => true,
        // A hook that exited successfully is done. Report a finished task only if it failed.
        TaskPhase::Ended => !exit.reason.is_success(),
        TaskPhase::Starting | TaskPhase::Running => {
            let series = series_of(task);
            let reported_at = series.and_then(ExitSeries::last_exit_at);
            // An exit from before the allocation's last stable run does not explain why it is unhealthy now.
            let is_latest = reported_at.unwrap_or(exit.at.plus(MIN_HEALTHY_TIME)) >= alloc.awaited_since;
            // While no leader is reachable, the exit and the restart merge into one report.
            let is_new = reported_at.is_some_and(|at| now.since(at) < MIN_HEALTHY_TIME);
            (task.restart_attempt > 1 && (is_new || (is_latest && !alloc.healthy)))
                || series.is_some_and(|series| is_too_short(task, series))
        }
        TaskPhase::Waiting | TaskPhase::Stopping => false,
    };
    let exits = |alloc: &'s Alloc| {
        alloc.tasks.iter().filter_map(move |task| Some((task, unexpected_exit(record, &alloc.group, task)?)))
    };
    let own: Vec<_> = exits(alloc).filter(is_down).collect();
    let before = alloc.previous.filter(|_| own.is_empty() && alloc.replacements > 0);
    let is_looping =
        |task| series_of(task).is_some_and(|series| series.exits >= 2 && is_too_short(task, series));
    let inherited = before.and_then(|id| state.allocs.get(id)).into_iter().flat_map(exits);
    inherited.filter(|(task, _)| is_looping(task)).chain(own).collect()
}

/// Returns a task's last exit if it was unexpected. Even exit code 0 is unexpected from a service's task that
/// is meant to keep running.
fn unexpected_exit<'t>(record: &JobRecord, group: &str, task: &'t TaskStatus) -> Option<&'t TaskExit> {
    let keeps_running = |group: &Group| {
        let lifecycle = group.tasks.get(&task.name).map_or(Lifecycle::Main, |spec| spec.lifecycle);
        !group.kind.is_batch()
            && (lifecycle == Lifecycle::Main || lifecycle.is_sidecar())
            && group.restart_of(&task.name).on == RestartOn::Any
    };
    task.last_exit.as_ref().filter(|exit| match exit.reason {
        ExitReason::Exit(0) => record.spec(group).is_some_and(keeps_running),
        ExitReason::Stopped => false,
        // A service starts again at once.
        ExitReason::NodeRebooted | ExitReason::DockerRestarted => {
            record.spec(group).is_some_and(|it| it.kind.is_batch())
        }
        _ => true,
    })
}
