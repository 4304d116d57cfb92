//! Turns the differences between two job statuses into progress lines.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::AllocId;
use proto::model::{AllocState, CheckResult, TaskExit};
use proto::names::group_name;
use proto::time::Timestamp;
use proto::view::{AllocRole, AllocView, DesiredState, JobStatus, TaskPhaseView, TaskView, Waiting};

use super::{alloc_failure, failed_exit, failing_check, format_next_attempt, waiting_line};
use crate::output::{ATTEMPT_TAIL_LINES, FAILURE_TAIL_LINES, Line, Tone, format_duration};

/// More lines than this about the same change in one group are summarized in one line.
const MAX_SIMILAR_LINES: usize = 10;

/// A change to one allocation. Many changes of the same group and kind are collapsed into one line.
struct Change {
    group: String,
    kind: &'static str,
    line: Line,
}

/// Returns progress lines for the allocation changes from `before` to `after`. Skips the `ignored`
/// allocations. With `with_versions`, each line names the allocation's version, because two allocations of a
/// slot have the same name.
pub(super) fn between(
    before: Option<&JobStatus>,
    after: &JobStatus,
    ignored: &BTreeSet<AllocId>,
    with_versions: bool,
    now: Timestamp,
) -> Vec<Line> {
    let seen: BTreeMap<AllocId, &AllocView> =
        before.iter().flat_map(|status| &status.allocs).map(|alloc| (alloc.id, alloc)).collect();
    let is_stopped = |alloc: &&AllocView| alloc.desired == DesiredState::Stop && !alloc.lost;
    let stopped: BTreeSet<AllocId> = after.allocs.iter().filter(is_stopped).map(|alloc| alloc.id).collect();
    let mut changes = Vec::new();
    for alloc in after.allocs.iter().filter(|alloc| !ignored.contains(&alloc.id)) {
        let name =
            if with_versions { format!("{} (v{})", alloc.name, alloc.version) } else { alloc.name.clone() };
        let old = seen.get(&alloc.id).copied();
        if let (None, Some(replaced)) = (old, alloc.replaces) {
            // The handover may have happened before the replacement was first seen.
            let is_rollout = alloc.role != AllocRole::Occupant || stopped.contains(&replaced);
            let kind = match is_rollout {
                true if alloc.canary => "placed as a canary",
                true => "placed",
                false => "rescheduled",
            };
            if before.is_some() || (is_rollout && with_versions) {
                let line = Line::new(Tone::Plain, format!("{name}: {kind} on {}", alloc.node_name));
                changes.push(Change { group: alloc.group.clone(), kind, line });
            }
        }
        changes.extend(alloc_changes(&name, old, alloc, before.is_some(), now));
    }
    collapse(&after.summary.name, changes)
}

/// Returns the changes to the state of one allocation, oldest first.
fn alloc_changes(
    name: &str,
    old: Option<&AllocView>,
    new: &AllocView,
    following: bool,
    now: Timestamp,
) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut report = |kind, line| changes.push(Change { group: new.group.clone(), kind, line });
    let subject = |task: &TaskView| match new.tasks.len() {
        0 | 1 => name.to_owned(),
        _ => format!("{name}/{}", task.name),
    };
    if new.lost && !old.is_some_and(|old| old.lost) {
        report("lost", Line::new(Tone::Bad, format!("{name}: node {} is lost", new.node_name)));
    }
    let state_is_new = old.map(|old| old.state) != Some(new.state);
    if !new.state.is_terminal() {
        for (task, end) in new_exits(old, new) {
            report("exited", exit_line(&subject(task), task, end, now));
        }
    }
    for (task, reason) in new_check_failures(old, new) {
        let is_failing = task.health.as_ref().is_some_and(CheckResult::is_failing);
        let state = if is_failing { "unhealthy" } else { "not healthy yet" };
        report("unhealthy", Line::new(Tone::Warn, format!("{}: {state}: {reason}", subject(task))));
    }
    let became_healthy = new.healthy && !old.is_some_and(|old| old.healthy);
    match new.state {
        AllocState::Prepared if state_is_new => {
            report("prepared", Line::new(Tone::Plain, format!("{name}: prepared on {}", new.node_name)));
        }
        AllocState::Running if became_healthy => {
            report("healthy", Line::new(Tone::Good, format!("{name}: healthy on {}", new.node_name)));
        }
        AllocState::Running if state_is_new => {
            report("running", Line::new(Tone::Plain, format!("{name}: running on {}", new.node_name)));
        }
        AllocState::Complete if state_is_new => {
            report("complete", Line::new(Tone::Good, format!("{name}: complete")));
        }
        AllocState::Failed if state_is_new => {
            let failure = alloc_failure(new);
            let text = format!("{name}: failed on {}: {}", new.node_name, failure.message);
            report("failed", Line::new(Tone::Bad, text).tail(&failure.tail, FAILURE_TAIL_LINES));
        }
        AllocState::Stopped if state_is_new && following => {
            let reason = new.stop_reason.replace('_', " ");
            let reason = if reason.is_empty() { reason } else { format!(" ({reason})") };
            report("stopped", Line::new(Tone::Plain, format!("{name}: stopped{reason}")));
        }
        _ => {}
    }
    changes
}

/// Returns the tasks with a new or changed health check failure, each with its message.
fn new_check_failures<'a>(
    old: Option<&'a AllocView>,
    new: &'a AllocView,
) -> impl Iterator<Item = (&'a TaskView, &'a str)> {
    let before = move |name: &str| old?.tasks.iter().find(|task| task.name == name).and_then(failing_check);
    let all = new.tasks.iter().filter_map(move |task| Some((task, failing_check(task)?)));
    all.filter(move |(task, now)| before(&task.name) != Some(*now))
        .map(|(task, now)| (task, now.message.as_str()))
}

/// Returns the tasks with an unexpected exit that has not been reported yet.
fn new_exits<'a>(
    old: Option<&'a AllocView>,
    new: &'a AllocView,
) -> impl Iterator<Item = (&'a TaskView, &'a TaskExit)> {
    let seen = move |name: &str| {
        let task = old?.tasks.iter().find(|task| task.name == name)?;
        task.last_exit.as_ref().map(|end| end.at)
    };
    // A service that exits with code 0 is also restarted, so report that exit during the backoff.
    let reportable_exit = |task: &'a TaskView| {
        failed_exit(task).or_else(|| task.last_exit.as_ref().filter(|_| task.phase == TaskPhaseView::Backoff))
    };
    let ends = new.tasks.iter().filter_map(move |task| Some((task, reportable_exit(task)?)));
    ends.filter(move |(task, end)| seen(&task.name) != Some(end.at))
}

fn exit_line(subject: &str, task: &TaskView, end: &TaskExit, now: Timestamp) -> Line {
    let ran = end.known_duration().map(|ran| format!(" after {}", format_duration(ran))).unwrap_or_default();
    let text = format!("{subject}: {}{ran}{}", end.reason, format_next_attempt(task, now));
    Line::new(Tone::Bad, text).tail(&end.tail, ATTEMPT_TAIL_LINES)
}

/// Returns lines for the groups whose waiting reason differs from `known`.
pub(super) fn waiting_changes(known: &BTreeMap<String, Waiting>, after: &JobStatus) -> Vec<Line> {
    let mut lines = Vec::new();
    for (name, group) in &after.groups {
        let old = known.get(name);
        let subject = group_name(&after.summary.name, name);
        match (&group.waiting, old) {
            // The lines of the other groups show the progress.
            (Some(waiting), Some(old)) if waiting.is_for_own_group && old.is_for_own_group => {}
            (Some(waiting), old) if !old.is_some_and(|old| old.eq_ignoring_advice(waiting)) => {
                lines.push(waiting_line(&subject, waiting, group.desired));
            }
            (None, Some(old)) if !old.is_for_own_group => {
                lines.push(Line::new(Tone::Plain, format!("{subject}: no longer waiting")));
            }
            _ => {}
        }
    }
    lines
}

/// Collapses more than `MAX_SIMILAR_LINES` changes of one group and kind into a count with the first change
/// as an example. Preserves the order.
fn collapse(job: &str, changes: Vec<Change>) -> Vec<Line> {
    let mut counts: BTreeMap<(String, &str), usize> = BTreeMap::new();
    for change in &changes {
        *counts.entry((change.group.clone(), change.kind)).or_default() += 1;
    }
    let mut lines = Vec::new();
    for Change { group, kind, line } in changes {
        let Some(count) = counts.get_mut(&(group.clone(), kind)) else { continue };
        match *count {
            // Already covered by the summary line.
            0 => {}
            many if many > MAX_SIMILAR_LINES => {
                *count = 0;
                let text = format!("{}: {many} {kind}, such as {}", group_name(job, &group), line.text);
                lines.push(Line { text, ..line });
            }
            _ => lines.push(line),
        }
    }
    lines
}
