//! The status of one job: its groups, allocations and latest failure.

use std::collections::BTreeMap;

use proto::ids::{JobKey, JobVersion};
use proto::model::{AllocState, CheckResult, ReplicationRole, TaskExit};
use proto::time::Timestamp;
use proto::view::{
    AllocRole, AllocView, DesiredState, Health, JobStatus, RunsSummary, ServiceName, TaskPhaseView, TaskView,
};

use super::list;
use crate::commands::deployment::show::{details, latest_failure};
use crate::commands::ingress::status::describe as describe_route;
use crate::exit::Failure;
use crate::follow::{format_attempt, waiting_line};
use crate::output::{
    Cell, FAILURE_TAIL_LINES, Out, Table, Tone, ago, cells, format_duration, last_lines, until, with_due_time,
};

/// Number of terminal allocations that `status JOB` shows without `--all`.
const MAX_ENDED_ALLOCS: usize = 5;
/// Number of terminal allocations shown per slot without `--all`.
const MAX_ENDED_PER_SLOT: usize = 1;

/// Length of an abbreviated digest: `sha256:` and 12 digits, as Docker shows it.
const SHORT_DIGEST_LEN: usize = 19;

/// Prints a job's status. Shows only the newest terminal allocations unless `all` is set.
pub(super) fn show(out: &mut Out, job: &JobStatus, all: bool, now: Timestamp) -> Result<(), Failure> {
    show_head(out, job, now)?;
    job.routes.iter().try_for_each(|route| out.line(&format!("route: {}", describe_route(route))))?;
    if let Some(runs) = &job.summary.runs {
        return show_runs(out, job, runs, all, now);
    }
    show_groups(out, job, now)?;
    show_allocs(out, &job.allocs, all, now)?;
    let failed = latest_failure(job).filter(|_| job.summary.health != Health::Stopped);
    if let Some(failed) = failed.filter(|failed| failed.version != job.deployment.version) {
        details(out, failed)?;
    }
    if failed.is_some() || job.deployment.status.is_active() {
        details(out, &job.deployment)?;
    }
    let Some((alloc, end)) = newest_failure(job) else { return Ok(()) };
    let (name, version, when) = (&alloc.name, alloc.version, ago(now, end.at));
    let shown = failed.filter(|failed| failed.version == version).and_then(|failed| failed.failure.as_ref());
    if shown.is_some_and(|it| it.tail == end.tail) {
        return Ok(());
    }
    let heading = format!("last output of {name} (v{version}, {}, {when}):", end.reason);
    show_tail(out, &heading, &last_lines(&end.tail, FAILURE_TAIL_LINES))
}

/// Prints the schedule and the recent runs. Shows ended allocations only if `all` is set.
fn show_runs(
    out: &mut Out,
    job: &JobStatus,
    runs: &RunsSummary,
    all: bool,
    now: Timestamp,
) -> Result<(), Failure> {
    let next = match runs.next_at {
        Some(at) => format!("; {}", with_due_time("next run", Some(at), now)),
        None if runs.schedule.is_some() && job.summary.health == Health::Stopped => "; paused".to_owned(),
        None => String::new(),
    };
    out.line(&format!("runs {}{next}", runs.schedule.as_deref().unwrap_or("on request")))?;
    let success = runs.last_success_at.map_or_else(|| "never".to_owned(), |at| ago(now, at));
    let queued = if runs.queued == 0 { String::new() } else { format!("; {} queued", runs.queued) };
    out.line(&format!("last success: {success}{queued}"))?;
    if !job.recent_runs.is_empty() {
        let key = JobKey::new(&job.summary.namespace, &job.summary.name);
        out.section(&crate::commands::runs::table(out, &key, &job.recent_runs, now))?;
    }
    show_waiting(out, job)?;
    let allocs = job.allocs.iter().filter(|alloc| all || !alloc.state.is_terminal());
    show_allocs(out, &allocs.cloned().collect::<Vec<_>>(), all, now)?;
    let failed = job.recent_runs.iter().find(|run| !run.tail.is_empty());
    let Some(run) = failed.filter(|_| job.summary.health == Health::Failing) else { return Ok(()) };
    show_tail(out, &format!("last output of run {}:", run.id), &last_lines(&run.tail, FAILURE_TAIL_LINES))
}

fn show_head(out: &mut Out, job: &JobStatus, now: Timestamp) -> Result<(), Failure> {
    let summary = &job.summary;
    let name = JobKey::new(&summary.namespace, &summary.name).to_string();
    let health = list::health(summary).painted(out.paint);
    let since = summary
        .down_since
        .map_or_else(String::new, |since| format!(", down for {}", format_duration(now.since(since))));
    let reason = if summary.message.is_empty() {
        String::new()
    } else {
        format!(": {}", with_due_time(&summary.message, summary.next_at, now))
    };
    out.line(&format!("{}  {health}{since}{reason}", out.paint.text(Tone::Strong, &name)))?;
    // Scaling, restarting and reverting also create versions, so later ones are "created", not "submitted".
    let version_age = match summary.version {
        JobVersion(1) => ",".to_owned(),
        _ => format!(" created {}, first", ago(now, job.submitted_at)),
    };
    let first = ago(now, job.created_at);
    let uid = job.uid.map(|uid| format!(", job UID {uid}")).unwrap_or_default();
    let version = summary.show_version();
    out.line(&format!("{}, version {version}{version_age} submitted {first}{uid}", summary.kind))?;
    if let Some(failed) = job.rolled_back.as_ref().filter(|failed| failed.message != summary.message) {
        out.toned(Tone::Warn, &failed.message)?;
    }
    if let Some(note) = &job.volume_note {
        out.line(&format!("note: {note}"))?;
    }
    if let Some(colocation) = &job.colocation {
        out.line(colocation)?;
    }
    for warning in &job.warnings {
        out.toned(Tone::Warn, &format!("warning: {warning}"))?;
    }
    if job.images.is_empty() { Ok(()) } else { out.line(&format!("image {}", images(job))) }
}

/// Lists a job's images, with abbreviated digests where pinned: `nginx:1.25 (sha256:0a1b2c3d4e5f), redis:7`.
fn images(job: &JobStatus) -> String {
    let image = |(name, digest): (&String, &Option<String>)| match digest {
        Some(digest) => format!("{name} ({})", digest.chars().take(SHORT_DIGEST_LEN).collect::<String>()),
        None => name.clone(),
    };
    job.images.iter().map(image).collect::<Vec<_>>().join(", ")
}

fn show_groups(out: &mut Out, job: &JobStatus, now: Timestamp) -> Result<(), Failure> {
    let mut table = Table::new(out, &["GROUP", "DESIRED", "RUNNING", "HEALTHY", "COMPLETE", "NAME", "NEXT"]);
    for (name, group) in &job.groups {
        let endpoint = group.service_name.as_ref().map(ServiceName::endpoint).unwrap_or_default();
        let next = match group.next_at {
            Some(at) => format!("rescheduling {}", until(now, at)),
            None if group.failed > 0 => format!("{} failed, not retried", group.failed),
            None => String::new(),
        };
        table.row(cells![name, group.desired, group.running, group.healthy, group.complete, endpoint, next]);
    }
    table.show_column_if("COMPLETE", job.groups.values().any(|group| group.complete > 0));
    table.show_column_if("NAME", job.groups.values().any(|group| group.service_name.is_some()));
    out.section(&table.render())?;
    show_waiting(out, job)
}

fn show_waiting(out: &mut Out, job: &JobStatus) -> Result<(), Failure> {
    for (name, group) in &job.groups {
        if let Some(waiting) = &group.waiting {
            let line = waiting_line(name, waiting, group.desired);
            out.toned(line.tone, &line.text)?;
        }
    }
    Ok(())
}

fn show_allocs(out: &mut Out, allocs: &[AllocView], all: bool, now: Timestamp) -> Result<(), Failure> {
    if allocs.is_empty() {
        return Ok(());
    }
    let (live, ended): (Vec<_>, Vec<_>) = allocs.iter().partition(|alloc| !alloc.state.is_terminal());
    let count = ended.len();
    let newest = newest_ended(ended, all);
    let hidden = count - newest.len();
    let shown: Vec<&AllocView> = live.into_iter().chain(newest).collect();
    // Only the last column wraps.
    let headings = ["ALLOCATION", "ID", "NODE", "VERSION", "STATE", "ATTEMPT", "SINCE", "PORTS", "LAST EXIT"];
    let mut table = Table::new(out, &headings);
    shown.iter().for_each(|alloc| add_rows(&mut table, alloc, now));
    table.show_column_if("PORTS", shown.iter().any(|alloc| !alloc.ports.is_empty()));
    out.section(&table.render())?;
    if hidden > 0 {
        out.toned(Tone::Dim, &format!("and {hidden} more that ended; use --all to show them"))?;
    }
    Ok(())
}

/// Selects the terminal allocations to show, newest first. Unless `all` is set, limits them per slot and in
/// total.
fn newest_ended(mut ended: Vec<&AllocView>, all: bool) -> Vec<&AllocView> {
    ended.sort_by_key(|alloc| std::cmp::Reverse((alloc.ended_at, alloc.id)));
    if all {
        return ended;
    }
    let mut per_slot: BTreeMap<(&str, u32), usize> = BTreeMap::new();
    ended.retain(|alloc| {
        let count = per_slot.entry((&alloc.group, alloc.index)).or_default();
        *count += 1;
        *count <= MAX_ENDED_PER_SLOT
    });
    ended.truncate(MAX_ENDED_ALLOCS);
    ended
}

/// Adds the allocation's row, followed by one row per task if it has several.
fn add_rows(table: &mut Table, alloc: &AllocView, now: Timestamp) {
    let only_task = alloc.tasks.first().filter(|_| alloc.tasks.len() == 1);
    let started_at = only_task.filter(|_| !alloc.state.is_terminal()).and_then(|task| task.started_at);
    table.row(cells![
        &alloc.name,
        format!("{:.8}", alloc.id),
        &alloc.node_name,
        alloc.version,
        state(alloc, only_task),
        only_task.map_or_else(String::new, attempt_text),
        ago(now, started_at.or(alloc.ended_at).unwrap_or(alloc.created_at)),
        ports(alloc),
        only_task.map_or_else(String::new, |task| last_exit_text(task, now))
    ]);
    for task in alloc.tasks.iter().filter(|_| only_task.is_none()) {
        let tone = if is_unhealthy(task) { Tone::Bad } else { phase_tone(task.phase) };
        let name = format!("  {}", task.name);
        let state = Cell::toned(tone, phase(task, now));
        let since = task.started_at.map_or_else(String::new, |at| ago(now, at));
        table.row(cells![name, "", "", "", state, attempt_text(task), since, "", last_exit_text(task, now)]);
    }
}

/// Formats the host ports, such as `http 23451, metrics 23452`.
pub(super) fn ports(alloc: &AllocView) -> String {
    const SHOWN: usize = 10;
    let mut ports: Vec<String> =
        alloc.ports.iter().take(SHOWN).map(|(name, port)| format!("{name} {port}")).collect();
    ports.extend((alloc.ports.len() > SHOWN).then(|| format!("and {} more", alloc.ports.len() - SHOWN)));
    ports.join(", ")
}

/// Returns an allocation's state label. A lost node, a restart backoff and health take precedence over
/// `running`.
pub(in crate::commands) fn state(alloc: &AllocView, only_task: Option<&TaskView>) -> Cell {
    let (tone, word) = match alloc.state {
        AllocState::Failed => (Tone::Bad, "failed"),
        AllocState::Complete => (Tone::Good, "complete"),
        AllocState::Stopped => (Tone::Dim, "stopped"),
        _ if alloc.lost => (Tone::Bad, "lost"),
        // The allocation keeps running until its agent receives the stop request.
        _ if alloc.desired == DesiredState::Stop => (Tone::Plain, "stopping"),
        AllocState::Stopping => (Tone::Plain, "stopping"),
        AllocState::Prepared => (Tone::Plain, "prepared"),
        _ if alloc.held => (Tone::Plain, "preparing"),
        AllocState::Pending => (Tone::Plain, "pending"),
        AllocState::Starting => (Tone::Plain, "starting"),
        AllocState::Running if only_task.is_some_and(|task| task.phase == TaskPhaseView::Backoff) => {
            (Tone::Bad, "backoff")
        }
        AllocState::Running if alloc.tasks.iter().any(is_unhealthy) => (Tone::Bad, "unhealthy"),
        AllocState::Running if alloc.has_overdue_check() => (Tone::Warn, "unknown"),
        AllocState::Running if alloc.healthy && alloc.draining => (Tone::Warn, "healthy, draining"),
        AllocState::Running if alloc.healthy => (Tone::Good, "healthy"),
        AllocState::Running => (Tone::Plain, "running"),
    };

    let mut words = vec![word];
    words.extend(alloc.replication_role.and_then(ReplicationRole::label));
    if alloc.role == AllocRole::Replacement && !alloc.state.is_terminal() {
        words.push(if alloc.canary { "canary" } else { "replacement" });
    }
    Cell::toned(tone, words.join(", "))
}

fn is_unhealthy(task: &TaskView) -> bool {
    task.health.as_ref().is_some_and(CheckResult::is_failing)
}

pub(super) fn phase_tone(phase: TaskPhaseView) -> Tone {
    match phase {
        TaskPhaseView::Backoff => Tone::Bad,
        TaskPhaseView::Running => Tone::Good,
        _ => Tone::Plain,
    }
}

fn phase(task: &TaskView, now: Timestamp) -> String {
    if is_unhealthy(task) {
        return "unhealthy".to_owned();
    }
    task.next_start_at
        .map_or_else(|| task.phase.to_string(), |at| format!("{}, restarting {}", task.phase, until(now, at)))
}

/// Formats the attempt as `2 of 4`. Empty if the task has never started.
pub(super) fn attempt_text(task: &TaskView) -> String {
    if task.attempt == 0 { String::new() } else { format_attempt(task) }
}

/// Describes the last exit, such as `exit code 1, 3m ago; restarting in 5s`, or the progress of an image
/// pull.
pub(super) fn last_exit_text(task: &TaskView, now: Timestamp) -> String {
    if let Some(pull) = &task.pull {
        return pull.describe();
    }
    let Some(end) = &task.last_exit else { return String::new() };
    let reason =
        if task.last_exit_text.is_empty() { end.reason.to_string() } else { task.last_exit_text.clone() };
    let next = task.next_start_at.map_or_else(String::new, |at| format!("; restarting {}", until(now, at)));
    format!("{reason}, {}{next}", ago(now, end.at))
}

/// Returns the most recent task exit with captured output, unless the job is healthy, complete or stopped.
/// Ignores ended allocations of earlier versions, unless their slot is still waiting to be rescheduled.
fn newest_failure(job: &JobStatus) -> Option<(&AllocView, &TaskExit)> {
    let is_ok = matches!(job.summary.health, Health::Healthy | Health::Complete | Health::Stopped);
    let is_relevant = |alloc: &&AllocView| {
        alloc.version == job.summary.version || !alloc.state.is_terminal() || !alloc.next.is_empty()
    };
    let allocs = job.allocs.iter().filter(is_relevant);
    let exits =
        allocs.flat_map(|alloc| alloc.tasks.iter().flat_map(|it| &it.last_exit).map(move |end| (alloc, end)));
    // Agents capture output only for unexpected exits, which include a service exiting with code 0.
    exits.filter(|(_, end)| !is_ok && !end.tail.is_empty()).max_by_key(|(_, end)| end.at)
}

/// Prints a log excerpt under a heading. Prints nothing if it is empty.
pub(super) fn show_tail(out: &mut Out, heading: &str, lines: &[String]) -> Result<(), Failure> {
    if lines.is_empty() {
        return Ok(());
    }
    out.line("")?;
    out.toned(Tone::Strong, heading)?;
    lines.iter().try_for_each(|line| out.line(&format!("  | {line}")))
}
