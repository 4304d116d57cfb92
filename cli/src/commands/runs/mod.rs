//! `minijob runs`: lists the runs of a periodic or parameterized job, or shows one run.

pub mod start;

use proto::ids::JobKey;
use proto::model::{Run, RunStatus};
use proto::time::{Timestamp, now};
use proto::view::{RunView, RunsSummary};

use crate::api_client::{read, with_servers};
use crate::commands::target::job_of;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Table, Tone, cells, format_duration, until};

const EXAMPLES: &str = "\
Examples:
  minijob runs backup            List the last 100 runs, newest first
  minijob runs backup 17         Show run 17, with its last output if it failed
  minijob logs backup --run 17   Show the full output of run 17

Times are shown in the time zone of this machine.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job with a schedule or parameters
    pub job: String,
    /// Number of the run to show
    pub run: Option<u64>,
    /// List only the newest N runs
    #[arg(long, value_name = "N", conflicts_with = "run", value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: Option<u32>,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let key = global.key(job_of(&args.job));
    with_servers(global, async |servers| {
        if let Some(id) = args.run {
            let run = read::run(&servers, &key, id, None).await?;
            return run.print(global, |out, view| out.line(&details(&key, view, now())));
        }
        let list = read::runs(&servers, &key, args.limit).await?;
        list.print(global, |out, list| out.line(&table(out, &key, &list.items, now())))
    })
}

pub(super) fn table(out: &Out, job: &JobKey, runs: &[Run], now: Timestamp) -> String {
    if runs.is_empty() {
        return format!("{job} has not run yet; see `minijob status {job}`");
    }
    let headings = ["RUN", "TIME", "STATUS", "DURATION", "NODE", "EXIT", "BY", "PARAMETERS", "CAUSE"];
    let mut table = Table::new(out, &headings);
    let or_dash = |text: Option<String>| Cell::from(text.unwrap_or_else(|| "-".to_owned()));
    for run in runs {
        let tone = match run.status {
            RunStatus::Succeeded => Tone::Good,
            RunStatus::Failed | RunStatus::Lost => Tone::Bad,
            RunStatus::Canceled | RunStatus::Skipped | RunStatus::Missed => Tone::Warn,
            RunStatus::Queued | RunStatus::Pending | RunStatus::Running => Tone::Plain,
        };
        let unrequested = if run.scheduled_at.is_some() { "schedule" } else { "wrong clock" };
        table.row(cells![
            run.id,
            local_time(run.scheduled_at.unwrap_or(run.created_at)),
            Cell::toned(tone, run.status),
            or_dash(duration(run, now)),
            or_dash(run.node_name.clone()),
            or_dash(run.exit_code.map(|code| code.to_string())),
            run.requested_by.as_deref().unwrap_or(unrequested),
            run.show_parameters(40),
            &run.message
        ]);
    }
    table.show_column_if("PARAMETERS", runs.iter().any(|run| !run.parameters.is_empty()));
    table.render()
}

fn details(job: &JobKey, view: &RunView, now: Timestamp) -> String {
    let run = &view.run;
    let fields = [
        ("scheduled", run.scheduled_at.map(local_time)),
        ("requested", run.requested_by.as_ref().map(|by| format!("{} by {by}", local_time(run.created_at)))),
        ("parameters", Some(run.show_parameters(usize::MAX))),
        ("key", run.idempotency_key.as_ref().map(|key| format!("{key:?}"))),
        ("started", run.started_at.map(local_time)),
        ("ended", run.ended_at.map(local_time)),
        ("version", run.version.map(|version| version.to_string())),
        ("allocation", run.alloc.map(|alloc| alloc.to_string())),
        ("logs", run.alloc.map(|_| format!("minijob logs {job} --run {}", run.id))),
    ];
    let mut lines = vec![summary(job, view, now)];
    let fields =
        fields.into_iter().filter_map(|(name, value)| Some((name, value.filter(|it| !it.is_empty())?)));
    lines.extend(fields.map(|(name, value)| format!("  {name:<10}  {value}")));
    lines.extend(run.tail.lines().map(|line| format!("  | {line}")));
    lines.join("\n")
}

/// Describes the state of a run, such as `backup: run 7 failed on n1 after 3s: exit code 1`.
fn summary(job: &JobKey, view: &RunView, now: Timestamp) -> String {
    let run = &view.run;
    let on = run.node_name.as_ref().map_or_else(String::new, |node| format!(" on {node}"));
    let after = duration(run, now).map_or_else(String::new, |duration| format!(" after {duration}"));
    let state = match (run.status, &view.waiting, view.retry_at) {
        (RunStatus::Queued, ..) => "is queued until an earlier run ends".to_owned(),
        (RunStatus::Pending, Some(waiting), _) => format!("is not placed: {}", waiting.message()),
        (RunStatus::Pending, None, Some(at)) => format!("will be retried {}", until(now, at)),
        (RunStatus::Pending | RunStatus::Running, ..) => format!("is {}{on}", run.status.as_str()),
        (RunStatus::Succeeded | RunStatus::Failed, ..) => format!("{}{on}{after}", run.status.as_str()),
        (status, ..) => format!("was {}{on}", status.as_str()),
    };
    let cause = if run.message.is_empty() { String::new() } else { format!(": {}", run.message) };
    format!("{job}: run {} {state}{cause}", run.id)
}

/// Describes when a job runs next.
pub(super) fn schedule_line(job: &JobKey, runs: &RunsSummary) -> String {
    let next = runs.next_at.map(|at| format!("; next run {} ({})", until(now(), at), local_time(at)));
    match &runs.schedule {
        Some(schedule) => format!("{job}: scheduled {schedule}{}", next.unwrap_or_default()),
        None => format!("{job}: ready; start a run with `minijob trigger {job} [KEY=VALUE]...`"),
    }
}

/// Returns how long a run took or has been running.
fn duration(run: &Run, now: Timestamp) -> Option<String> {
    let end = run.ended_at.or(run.status.is_in_progress().then_some(now))?;
    Some(format_duration(end.since(run.started_at?)))
}

/// Formats a time as `2026-11-21 09:30:00 CET`.
fn local_time(at: Timestamp) -> String {
    crate::output::local_time(at, "%Y-%m-%d %H:%M:%S %Z")
}
