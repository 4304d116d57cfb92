//! `minijob uptime`: shows how much of the time jobs were healthy.

use std::time::Duration;

use proto::api::jobs::ListUptime;
use proto::model::HealthInterval;
use proto::time::{Timestamp, now};
use proto::view::UptimeView;

use crate::api_client;
use crate::commands::target::job_of;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Table, Tone, cells, format_duration, health};

const EXAMPLES: &str = "\
Examples:
  minijob uptime      Show all jobs, unhealthy ones first
  minijob uptime web  Show a job's health over the last 90 days

Percentages cover only the time when a job was supposed to run. A deployment
counts as downtime until all allocations are healthy. Failures less than ten
minutes apart are shown as one entry with a count.";

/// The reporting windows, named as in the server's response.
const WINDOWS: [&str; 4] = ["1h", "1d", "7d", "90d"];

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job name [default: all jobs]
    pub job: Option<String>,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (namespace, name) = global.filter(args.job.as_deref().map(job_of));
    let list =
        api_client::fetch(global, &ListUptime { namespace: namespace.to_owned(), job: name.to_owned() })?;
    list.print(global, |out, list| {
        if args.job.is_some() {
            list.items.iter().try_for_each(|uptime| history(out, uptime, now()))
        } else if list.items.is_empty() {
            out.line("no jobs; submit one with `minijob run FILE`")
        } else {
            let headings = ["JOB", "HEALTH", "FOR", "LAST HOUR", "DAY", "WEEK", "90 DAYS", "REASON"];
            out.table(&headings, list.items.iter().map(row))
        }
    })
}

fn row(uptime: &UptimeView) -> Vec<Cell> {
    let key = proto::ids::JobKey::new(&uptime.namespace, &uptime.name);
    let duration = format_duration(now().since(uptime.since));
    let [hour, day, week, quarter] = WINDOWS.map(|span| percent(uptime, span));
    let reason = uptime.intervals.first().map_or_else(String::new, describe_interval);
    cells![key, health(uptime.health), duration, hour, day, week, quarter, reason]
}

fn history(out: &mut Out, uptime: &UptimeView, now: Timestamp) -> Result<(), Failure> {
    let names = ["hour", "day", "week", "90 days"];
    let known = names.iter().zip(WINDOWS).filter(|(_, span)| uptime.healthy_percent.contains_key(*span));
    let parts: Vec<String> =
        known.map(|(name, span)| format!("{} of the last {name}", percent(uptime, span))).collect();
    if !parts.is_empty() {
        out.toned(Tone::Strong, &format!("{} was healthy: {}", uptime.name, parts.join(", ")))?;
    }
    let mut table = Table::new(out, &["SINCE", "FOR", "HEALTH", "REASON"]);
    let mut end = now;
    for interval in &uptime.intervals {
        let duration = format_duration(end.since(interval.since));
        table.row(cells![interval.since, duration, health(interval.health), describe_interval(interval)]);
        end = interval.since;
    }
    out.line(&table.render())
}

/// Describes an interval. If it merges repeated failures, their count comes first.
fn describe_interval(interval: &HealthInterval) -> String {
    let why = interval.message.clone();
    if interval.times < 2 {
        return why;
    }
    let text = match interval.breaks_ms {
        0 => format!("{} times", interval.times),
        breaks => {
            let healthy_time = format_duration(Duration::from_millis(breaks));
            format!("{} times, healthy in between for a total of {healthy_time}", interval.times)
        }
    };
    if why.is_empty() { text } else { format!("{text}; most recently: {why}") }
}

fn percent(uptime: &UptimeView, span: &str) -> String {
    uptime.healthy_percent.get(span).map_or_else(|| "-".to_owned(), |part| format!("{part}%"))
}
