//! The status of one allocation: its node, tasks, health checks, resource usage and last output.

use std::time::Duration;

use proto::model::CheckStatus;
use proto::time::Timestamp;
use proto::view::{AllocView, DesiredState, TaskView};

use super::job::{attempt_text, last_exit_text, phase_tone, ports, show_tail, state};
use crate::exit::Failure;
use crate::follow::failed_exit;
use crate::output::{
    Cell, FAILURE_TAIL_LINES, Out, Table, Tone, ago, cells, format_duration, last_lines, size, with_due_time,
};

pub(in crate::commands) fn show(out: &mut Out, alloc: &AllocView, now: Timestamp) -> Result<(), Failure> {
    let state = state(alloc, None).painted(out.paint);
    out.line(&format!("{}  {state}", out.paint.text(Tone::Strong, &alloc.name)))?;
    fields(alloc, now).iter().try_for_each(|(key, value)| out.field(key, 10, value))?;
    show_tasks(out, &alloc.tasks, now)?;
    show_checks(out, &alloc.tasks, now)?;
    show_usage(out, &alloc.tasks)?;
    for task in &alloc.tasks {
        if let Some(kills) = task.oom_kills {
            out.toned(Tone::Warn, &format!("warning: task {}: {kills}", task.name))?;
        }
        if let Some(end) = failed_exit(task) {
            let heading = format!("last output of {} ({}, {}):", task.name, end.reason, ago(now, end.at));
            show_tail(out, &heading, &last_lines(&end.tail, FAILURE_TAIL_LINES))?;
        }
    }
    Ok(())
}

fn fields(alloc: &AllocView, now: Timestamp) -> Vec<(&'static str, String)> {
    let mut rows = vec![
        ("id", alloc.id.to_string()),
        ("job", format!("{}, version {}", alloc.job, alloc.version)),
        ("node", format!("{} ({}){}", alloc.node_name, alloc.node, if alloc.lost { ", lost" } else { "" })),
        ("placed", ago(now, alloc.created_at)),
    ];
    rows.extend(alloc.ended_at.map(|ended| ("ended", ago(now, ended))));
    if alloc.desired != DesiredState::Run {
        let separator = if alloc.stop_reason.is_empty() { "" } else { ": " };
        let reason = alloc.stop_reason.replace('_', " ");
        rows.push(("desired", format!("{}{separator}{reason}", alloc.desired)));
    }
    if !alloc.ports.is_empty() {
        rows.push(("ports", ports(alloc)));
    }
    rows.extend(alloc.replaces.map(|before| ("replaces", before.to_string())));
    if !alloc.next.is_empty() {
        rows.push(("next", with_due_time(&alloc.next, alloc.next_at, now)));
    }
    rows
}

fn show_tasks(out: &mut Out, tasks: &[TaskView], now: Timestamp) -> Result<(), Failure> {
    let mut table = Table::new(out, &["TASK", "PHASE", "ATTEMPT", "STARTS", "PID", "SINCE", "LAST EXIT"]);
    for task in tasks {
        let phase = Cell::toned(phase_tone(task.phase), task.phase);
        let pid = task.pid.map_or_else(String::new, |pid| pid.to_string());
        let since = task.started_at.map_or_else(String::new, |at| ago(now, at));
        let last_exit = last_exit_text(task, now);
        table.row(cells![&task.name, phase, attempt_text(task), task.attempt, pid, since, last_exit]);
    }
    out.section(&table.render())
}

fn show_checks(out: &mut Out, tasks: &[TaskView], now: Timestamp) -> Result<(), Failure> {
    let checked: Vec<_> = tasks.iter().filter_map(|task| Some((task, task.health.as_ref()?))).collect();
    if checked.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(out, &["TASK", "CHECKS", "SINCE", "MESSAGE"]);
    for (task, checked) in checked {
        let tone = match checked.status {
            CheckStatus::Passing => Tone::Good,
            CheckStatus::Failing => Tone::Bad,
            CheckStatus::Starting | CheckStatus::Unknown => Tone::Plain,
        };
        let status = Cell::toned(tone, checked.status);
        table.row(cells![&task.name, status, ago(now, checked.since), &checked.message]);
    }
    out.section(&table.render())
}

fn show_usage(out: &mut Out, tasks: &[TaskView]) -> Result<(), Failure> {
    let amount = |bytes: Option<u64>| bytes.map_or_else(String::new, size);
    let row = |task: &TaskView| {
        let usage = task.usage.as_ref()?;
        let cpu = usage.cpu_ms.map_or_else(String::new, |ms| format_duration(Duration::from_millis(ms)));
        let peak = amount(usage.memory_peak_bytes);
        Some(cells![&task.name, amount(usage.memory_bytes), peak, cpu, usage.processes])
    };
    let rows: Vec<Vec<Cell>> = tasks.iter().filter_map(row).collect();
    if rows.is_empty() {
        return Ok(());
    }
    out.line("")?;
    out.table(&["TASK", "MEMORY", "PEAK", "CPU TIME", "PROCESSES"], rows.into_iter())
}
