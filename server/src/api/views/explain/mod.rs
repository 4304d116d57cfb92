//! Explains the state of a job or allocation for `minijob why`: past events, current status and next step.
//!
//! Every sentence is derived from the state. Information that is no longer stored is omitted.

mod next;
mod node;
mod rollout;

use std::sync::Arc;

use proto::model::{AllocState, Desired, Event, EventKind, ExitReason, StopReason, TaskPhase, TaskStatus};
use proto::names::group_name;
use proto::time::Timestamp;
use proto::view::{Explanation, ExplanationLine, Health};
use server_core::format::{approx_duration, runner_up_reason};
use server_core::health::{RescheduleInfo, failing_check, group_counts, job_health};
use server_core::state::{Alloc, JobRecord, State};

use next::{next_of_alloc, next_of_job};
use proto::text::count;

pub use node::of_node;

/// Maximum past events in one explanation.
const MAX_PAST_EVENTS: usize = 20;
/// Maximum allocations in one explanation. Unhealthy ones come first.
const MAX_ALLOCS_EXPLAINED: usize = 10;

#[must_use]
pub fn of_job(state: &State, record: &JobRecord, now: Timestamp) -> Explanation {
    let name = record.key.name.clone();
    let counts = group_counts(state, record);
    let health_info = job_health(state, record, &counts, now);
    let has_runs = record.current().job.has_runs();
    let is_scaled_to_zero =
        health_info.health == Health::Healthy && !has_runs && counts.values().all(|count| count.desired == 0);
    let word = if is_scaled_to_zero { "scaled to 0" } else { health_info.health.as_str() };
    let detail =
        if health_info.message.is_empty() { String::new() } else { format!(": {}", health_info.message) };
    let mut present = vec![version(record)];
    present
        .extend(server_core::format::colocation(state, record).map(|text| ExplanationLine::new(None, text)));
    present.extend(super::run_status::present(record));
    present.extend(rollout::failure(state, record, now));
    present.extend(super::conditions::of_job(state, record, now));
    present.extend(record.groups.iter().filter_map(|(group, group_state)| {
        let wait = group_state.wait.as_ref()?;
        let unplaced = RescheduleInfo::new(state, record, group)?.waiting()?;
        let allocs = count(unplaced.count as usize, "allocation");
        let text = format!("{allocs} of {} cannot be placed: {}", group_name(&name, group), unplaced.message);
        Some(ExplanationLine::new(Some(wait.since), text))
    }));
    let mut rows: Vec<&Alloc> = state.live_allocs(record).collect();
    rows.sort_by_key(|alloc| (alloc.healthy, alloc.group.clone(), alloc.index, alloc.id));
    let omitted = rows.len().saturating_sub(MAX_ALLOCS_EXPLAINED);
    rows.truncate(MAX_ALLOCS_EXPLAINED);
    for alloc in &rows {
        present.push(placed(state, alloc));
        present.extend(status_lines(state, alloc));
    }
    if omitted > 0 {
        let text = format!("and {omitted} more; `minijob status {name}` lists them");
        present.push(ExplanationLine::new(None, text));
    }
    let mut next = next_of_job(state, record);
    next.extend(rollout::notes(state, record, now));
    let past =
        past(state, Some(record), record.events.iter(), |event| is_notable_for_job(event.kind, has_runs));
    Explanation {
        headline: format!("{name} is {word}{detail}"),
        past: dedup_output(&present, past),
        present,
        next,
        name,
        revision: state.revision,
    }
}

#[must_use]
pub fn of_alloc(state: &State, alloc: &Alloc) -> Explanation {
    let name = alloc.name();
    let node = state.node_name(alloc.node);
    let mut present = vec![placed(state, alloc)];
    present.extend(replaced(state, alloc));
    present.extend(status_lines(state, alloc));
    present.extend(drained(state, alloc));
    if let Some(record) = state.jobs.get(&alloc.job) {
        present.extend(super::conditions::of_allocs(state, record, std::iter::once(alloc)));
    }
    let next = next_of_alloc(state, alloc);
    let past = past(state, None, state.events_of_job(&alloc.job), |event| {
        event.subject.alloc == Some(alloc.id) && event.kind != EventKind::AllocPlaced
    });
    Explanation {
        headline: format!("{name} ({}) on {node} {}", alloc.id, status_phrase(alloc)),
        past: dedup_output(&present, past),
        present,
        next,
        name,
        revision: state.revision,
    }
}

/// Returns the state of an allocation as a predicate, such as `is healthy`.
fn status_phrase(alloc: &Alloc) -> String {
    if alloc.lost && !alloc.is_terminal() {
        return "is lost".to_owned();
    }
    let waits = |task: &TaskStatus| match task.phase {
        TaskPhase::Backoff(_) => Some(format!("is waiting to start {}", attempt_label(task))),
        _ => None,
    };
    let backoff = alloc.tasks.iter().find_map(waits).filter(|_| alloc.is_active());
    backoff.unwrap_or_else(|| {
        let is_unhealthy = failing_check(alloc).is_some_and(|(_, result)| result.is_failing());
        let word = if is_unhealthy {
            "unhealthy"
        } else if alloc.has_unknown_health() {
            "of unknown health"
        } else if alloc.healthy {
            "healthy"
        } else {
            alloc.state.as_str()
        };
        format!("is {word}")
    })
}

/// Returns `attempt 2 of 4`, or `attempt 2` if attempts are unlimited.
fn attempt_label(task: &TaskStatus) -> String {
    let of = task.max_attempts.map_or(String::new(), |max| format!(" of {max}"));
    format!("attempt {}{of}", task.restart_attempt)
}

/// Removes task output from past events if the current status shows the same output.
fn dedup_output(present: &[ExplanationLine], mut past: Vec<ExplanationLine>) -> Vec<ExplanationLine> {
    for current in present.iter().filter(|current| !current.tail.is_empty()) {
        if let Some(duplicate) = past.iter_mut().rev().find(|duplicate| duplicate.tail == current.tail) {
            duplicate.tail.clear();
        }
    }
    past
}

/// Returns the most recent events that `include` accepts, oldest first. With `job`, output of its earlier versions
/// is labeled.
fn past<'e>(
    state: &State,
    job: Option<&JobRecord>,
    events: impl Iterator<Item = &'e Arc<Event>>,
    include: impl Fn(&Event) -> bool,
) -> Vec<ExplanationLine> {
    let included: Vec<&Arc<Event>> = events.filter(|event| include(event)).collect();
    let skipped = included.len().saturating_sub(MAX_PAST_EVENTS);
    let line = |event: &Arc<Event>| {
        let version = job.and_then(|job| rollout::output_version(state, job, event)).unwrap_or_default();
        let text = format!("{}{version}", super::event(state, event).message);
        ExplanationLine { at: Some(event.time), text, tail: event.tail.clone() }
    };
    included.into_iter().skip(skipped).map(line).collect()
}

/// Returns whether a job's explanation includes this kind of event. Routine starts, placements and stops are
/// omitted, and so are the events that the result of a run repeats.
const fn is_notable_for_job(kind: EventKind, has_runs: bool) -> bool {
    match kind {
        EventKind::TaskStarted | EventKind::AllocPlaced | EventKind::AllocStopped => false,
        EventKind::TaskExited | EventKind::AllocComplete | EventKind::AllocFailed => !has_runs,
        _ => true,
    }
}

fn version(record: &JobRecord) -> ExplanationLine {
    let version = record.current();
    let comment = if version.message.is_empty() { String::new() } else { format!(": {}", version.message) };
    let text = format!("version {} was submitted by {}{comment}", version.version, version.actor);
    ExplanationLine::new(Some(version.at), text)
}

/// Explains why an allocation was placed on its node.
fn placed(state: &State, alloc: &Alloc) -> ExplanationLine {
    let node = state.node_name(alloc.node);
    let reason = alloc.reason;
    let of = match (reason.feasible, reason.nodes) {
        _ if state.spec_of(alloc).is_some_and(|group| group.kind.is_per_node()) => {
            "; it runs on every eligible node".to_owned()
        }
        (0, _) => String::new(),
        (1, 1) => "; it is the only node".to_owned(),
        (1, nodes) => format!("; none of the other nodes could run it ({nodes} in total)"),
        (feasible, nodes) => {
            let same_group = match reason.anti_affinity {
                0 => "had none of this group's allocations".to_owned(),
                same_group => format!("had {same_group} of this group's allocations"),
            };
            let ranking = match reason.runner_up {
                Some(next) => {
                    let reason = runner_up_reason(next.deciding_score);
                    format!("; the runner-up was {}: {reason}", state.node_name(next.node))
                }
                // No runner-up was recorded, so give the default reason for choosing among several nodes.
                None => " and was the best fit".to_owned(),
            };
            format!("; {feasible} of {nodes} nodes could run it, and {node} {same_group}{ranking}")
        }
    };
    let of = match (reason.has_data, reason.preferred) {
        _ if state.jobs.get(&alloc.job).is_some_and(|record| record.is_colocated(alloc)) => {
            "; the job is colocated there".to_owned()
        }
        (true, _) => "; its data is on that node".to_owned(),
        (_, true) => "; it stays on its previous node".to_owned(),
        _ => of,
    };
    let again = if reason.same_node { "; it had failed there, and no other node fits" } else { "" };
    let text = format!("{} was placed on {node}{of}{again}", rollout::label(state, alloc));
    ExplanationLine::new(Some(alloc.created_at), text)
}

/// Describes the allocation that this one replaces.
fn replaced(state: &State, alloc: &Alloc) -> Option<ExplanationLine> {
    let before = state.allocs.get(alloc.previous?)?;
    let node = state.node_name(before.node);
    let how = match (before.desired, before.state) {
        _ if before.lost => format!("was lost with node {node}"),
        (Desired::Run, _) if !before.is_terminal() => {
            let on = if state.nodes.is_draining(before.node) { "the draining node " } else { "" };
            match alloc.is_active() {
                true => format!(
                    "keeps running on {on}{node} until this allocation is {}",
                    rollout::awaited_state(alloc)
                ),
                false => format!("keeps running on {on}{node}"),
            }
        }
        (Desired::Stop(StopReason::Drained), _) => format!("was stopped because node {node} was drained"),
        (Desired::Stop(reason), _) => {
            format!("was stopped on {node}: {}", reason.as_str().replace('_', " "))
        }
        (_, AllocState::Failed) => format!("failed on {node}{}", cause(before)),
        (_, state) => format!("is {} on {node}", state.as_str()),
    };
    let at = before.lost_at.or(before.ended_at);
    Some(ExplanationLine::new(at, format!("it replaces {}, which {how}", before.id)))
}

/// Describes the drain of the allocation's node, if it is draining.
fn drained(state: &State, alloc: &Alloc) -> Option<ExplanationLine> {
    let node = state.nodes.get(&alloc.node).filter(|_| !alloc.is_terminal() && !alloc.lost)?;
    let drain = node.drain.as_ref().filter(|_| node.is_draining())?;
    let (name, by) = (&node.identity.name, &drain.actor);
    let comment = if drain.message.is_empty() { String::new() } else { format!(": {}", drain.message) };
    let stays = state.jobs.get(&alloc.job).is_some_and(|record| record.is_tied_to_data(alloc));
    let moves = if stays { "" } else { "it is migrating because " };
    let text = format!("{moves}{name} is being drained by {by}{comment}");
    Some(ExplanationLine::new(Some(drain.started_at), text))
}

/// Describes what happens next to an allocation that is on a draining node.
fn next_for_drain(state: &State, record: Option<&Arc<JobRecord>>, alloc: &Alloc) -> Option<ExplanationLine> {
    let record = record.filter(|_| alloc.is_active())?;
    let node = state.nodes.get(&alloc.node)?;
    let drain = node.drain.as_ref().filter(|_| node.is_draining())?;
    let group = record.spec(&alloc.group)?;
    let until = if drain.deadline.is_some() { " or the drain deadline passes" } else { "" };
    let wait = record.group(&alloc.group).and_then(|group_state| group_state.wait.as_ref());
    let text = if record.is_tied_to_data(alloc) && !group.kind.is_batch() {
        let name = &node.identity.name;
        format!(
            "its data is on {name}, so it will stop when the other allocations have migrated{until}, and start again when {name} is eligible"
        )
    } else if group.kind.is_per_node() {
        format!("it will stop when no other allocations remain on {}{until}", node.identity.name)
    } else if group.kind.is_batch() {
        let before = if drain.deadline.is_some() { " before the drain deadline" } else { "" };
        format!("it is allowed to finish{before}")
    } else if let Some(wait) = wait {
        format!("it will keep running until a replacement can be placed{until}: {}", wait.message)
    } else {
        format!(
            "its group migrates {} at a time, so it will keep running until its own migration starts{until}",
            group.migrate.max_parallel
        )
    };
    Some(ExplanationLine::new(drain.deadline, text))
}

fn cause(alloc: &Alloc) -> String {
    let ends = alloc.tasks.iter().filter_map(|task| Some((task, task.last_exit.as_ref()?)));
    let bad = ends.into_iter().find(|(_, end)| !end.reason.is_success());
    bad.map_or(String::new(), |(task, end)| format!(": task {}: {}", task.name, end.reason))
}

/// Describes the current state of an allocation and its tasks.
fn status_lines(state: &State, alloc: &Alloc) -> Vec<ExplanationLine> {
    let name = rollout::label(state, alloc);
    let mut lines = Vec::new();
    if let Desired::Stop(reason) = alloc.desired {
        let text = format!("the servers requested that {name} stop: {}", reason.as_str().replace('_', " "));
        lines.push(ExplanationLine::new(None, text));
    }
    if let Some(at) = alloc.lost_at {
        lines.push(ExplanationLine::new(Some(at), format!("{name} is lost: its node is not responding")));
    }
    lines.extend(alloc.tasks.iter().filter_map(|task| of_task(&name, task)));
    if let Some(reported_at) = alloc.ended_at {
        // If the agent was disconnected, the tasks exited before the servers learned of it.
        let last = alloc.tasks.iter().filter_map(|task| Some(task.last_exit.as_ref()?.at)).max();
        let at = last.map_or(reported_at, |last| last.min(reported_at));
        lines.push(ExplanationLine::new(Some(at), format!("{name} has ended: {}", alloc.state.as_str())));
    } else if alloc.healthy {
        lines.push(ExplanationLine::new(alloc.running_since, format!("{name} is healthy")));
    } else if let Some((task, result)) = failing_check(alloc) {
        let how = match () {
            () if result.is_failing() => "is unhealthy",
            () if result.is_overdue() => "has an overdue health check, so its health is unknown",
            () => "has not passed its health checks yet",
        };
        let text = format!("task {} of {name} {how}: {}", task.name, result.message);
        lines.push(ExplanationLine::new(Some(result.since), text));
    } else if let Some(since) = alloc.running_since {
        let text = format!("{name} is running, but not yet long enough to be healthy");
        lines.push(ExplanationLine::new(Some(since), text));
    }
    lines
}

fn of_task(name: &str, task: &TaskStatus) -> Option<ExplanationLine> {
    let end = task.last_exit.as_ref();
    let last = end.map_or(String::new(), |end| match (&end.reason, end.known_duration()) {
        (reason @ ExitReason::StartFailed { .. }, _) => format!(": {reason}"),
        (reason, _) if reason.is_interruption() => format!("; its last attempt was {reason}"),
        (reason, None) => format!("; its last attempt ended: {reason}"),
        (reason, Some(ran)) => format!("; its last attempt ended after {}: {reason}", approx_duration(ran)),
    });
    let tail = end.map(|end| end.tail.clone()).unwrap_or_default();
    let attempt = attempt_label(task);
    let status = match task.phase {
        TaskPhase::Waiting if task.attempt == 0 => return None,
        TaskPhase::Waiting => {
            let is_docker = end.is_some_and(|end| end.reason == ExitReason::DockerRestarted);
            let event = if is_docker { "a restart of Docker" } else { "a reboot" };
            format!("is waiting for earlier tasks after {event}, or for `depends_on` or Docker")
        }
        TaskPhase::Running if end.is_none() => return None,
        TaskPhase::Running => format!("is running {attempt}{last}"),
        TaskPhase::Backoff(_) => format!("is waiting to start {attempt}{last}"),
        TaskPhase::Starting => format!("is being started{last}"),
        TaskPhase::Stopping => "is being stopped".to_owned(),
        TaskPhase::Ended => format!("has ended{last}"),
    };
    let at = if matches!(task.phase, TaskPhase::Running) { task.started_at } else { end.map(|end| end.at) };
    Some(ExplanationLine { at, text: format!("task {} of {name} {status}", task.name), tail })
}

#[cfg(test)]
mod tests;
