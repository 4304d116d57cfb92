//! `minijob top`: shows the usage of tasks against their reservations.

use std::cmp::Reverse;
use std::time::Duration;

use proto::api::DurationParam;
use proto::api::jobs::GetUsage;
use proto::text::size;
use proto::time::now;
use proto::view::{UsageSeries, UsageView};

use super::since::Since;
use crate::api_client::{Servers, is_transient, with_servers};
use crate::commands::target::job_of;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Table, Tone, cells, local_time, terminal};

const EXAMPLES: &str = "\
Examples:
  minijob top                  Show all jobs, and keep the table up to date
  minijob top web              Show each copy of a job
  minijob top web --since 24h  Show the means and peaks of the last day
  minijob top --node n2 --since 03:00 --until 03:20

The figures are those of one copy, and 1000m is one core. Memory does not
include the page cache. Agents take a sample every 10 seconds, and keep 31 days.";

const REFRESH: Duration = Duration::from_secs(5);
/// The history from which the table of the current usage takes its recommendations.
const RECOMMENDATION_RANGE: Duration = Duration::from_hours(24);
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[J";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job name [default: all jobs]
    pub job: Option<String>,
    /// Show the usage since a duration ago (24h) or a time (03:10) instead of the current usage
    #[arg(long, value_name = "TIME", value_parser = Since::parse)]
    pub since: Option<Since>,
    /// End the range at a duration ago or a time
    #[arg(long, value_name = "TIME", value_parser = Since::parse)]
    pub until: Option<Since>,
    /// Only show the tasks on this node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Print the table once, even in a terminal
    #[arg(long)]
    pub once: bool,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (namespace, job) = global.filter(args.job.as_deref().map(job_of));
    let request = GetUsage {
        namespace: namespace.to_owned(),
        job: job.to_owned(),
        node: args.node.clone().unwrap_or_default(),
        since: args.since.map(|since| since.age(now())),
        until: args.until.map(|until| until.age(now())),
        by_copy: args.node.is_some() || (args.job.is_some() && args.since.is_none()),
        ..GetUsage::default()
    };
    let mut out = Out::new(global);
    with_servers(global, async |servers| {
        let usage = servers.fetch(&request).await?;
        if out.json {
            return out.write_raw_json(&usage.raw);
        }
        if args.since.is_some() {
            return show(&mut out, &usage.view, &usage.view, usize::MAX);
        }
        let since = Some(DurationParam(RECOMMENDATION_RANGE));
        let day = servers.send(&GetUsage { since, by_copy: false, ..request.clone() }).await?;
        if args.once || !out.terminal {
            return show(&mut out, &usage.view, &day, usize::MAX);
        }
        watch(&servers, &request, &day, &mut out).await
    })?;
    Ok(Exit::SUCCESS)
}

/// Redraws the table until the user interrupts the command.
async fn watch(servers: &Servers, request: &GetUsage, day: &UsageView, out: &mut Out) -> Result<(), Failure> {
    loop {
        let result = servers.send(request).await;
        out.bytes(CLEAR_SCREEN)?;
        out.toned(Tone::Dim, &local_time(now(), "%H:%M:%S; press Ctrl-C to quit"))?;
        let max_rows = terminal::size().map_or(usize::MAX, |(rows, _)| rows as usize * 2 / 3);
        match result {
            Ok(usage) => show(out, &usage, day, max_rows)?,
            Err(error) if is_transient(&error) => out.warning(&error.message)?,
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(REFRESH).await;
    }
}

/// Prints the busiest `max_rows` tasks of `usage`, and the recommendations of `history`.
fn show(out: &mut Out, usage: &UsageView, history: &UsageView, max_rows: usize) -> Result<(), Failure> {
    let mut tasks: Vec<_> = usage.series.iter().filter(|series| !series.job.is_empty()).collect();
    tasks.sort_by_key(|task| Reverse((task.total.cpu_millis, task.total.used_bytes)));
    let headings =
        ["TASK", "CPU", "PEAK", "RESERVED", "THROTTLED", "MEMORY", "PEAK", "RESERVED", "LIMIT", "OOM"];
    let mut table = Table::new(out, &headings);
    tasks.iter().take(max_rows).for_each(|task| table.row(row(task)));
    match tasks.len() {
        0 => out.line("no usage was recorded; agents sample running tasks every 10 seconds")?,
        all if all > max_rows => {
            out.line(&format!("{}\nand {} more; --once lists all", table.render(), all - max_rows))?
        }
        _ => out.line(&table.render())?,
    }
    let recommendations = history.series.iter().filter_map(|it| Some((&it.name, it.show_recommendation()?)));
    for (name, resources) in recommendations.take(max_rows / 4) {
        out.line(&format!("recommended for {name}: `{resources}`"))?;
    }
    usage.warnings.iter().try_for_each(|warning| out.warning(warning))
}

fn row(UsageSeries { name, node, reserved, total, .. }: &UsageSeries) -> Vec<Cell> {
    let millis = |value: u64| format!("{value}m");
    let optional = |text: Option<String>| Cell::from(text.unwrap_or_else(|| "-".to_owned()));
    let warn_if =
        |is_high: bool, text: String| Cell::toned(if is_high { Tone::Warn } else { Tone::Plain }, text);
    let sampled = |text: String| if total.sampled_ms > 0 { text } else { "-".to_owned() };
    let is_near_limit = total.limit_bytes.is_some_and(|limit| total.peak_bytes > limit / 10 * 9);
    cells![
        Cell::strong(if node.is_empty() { name.clone() } else { format!("{name} on {node}") }),
        sampled(millis(total.cpu_millis)),
        sampled(millis(total.peak_cpu_millis)),
        optional(reserved.map(|it| millis(it.cpu_millis))),
        warn_if(total.throttled_percent >= 10, sampled(format!("{}%", total.throttled_percent))),
        sampled(size(total.used_bytes)),
        warn_if(is_near_limit, sampled(size(total.peak_bytes))),
        optional(reserved.map(|it| size(it.memory_bytes))),
        optional(total.limit_bytes.map(size)),
        warn_if(total.oom_kills > 0, total.oom_kills.to_string()),
    ]
}
