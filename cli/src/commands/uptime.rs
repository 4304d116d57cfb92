//! `minijob uptime`: for how long jobs were healthy, so that nothing is dead for a week and nobody knows.

use std::time::Duration;

use proto::model::HealthInterval;
use proto::time::{Timestamp, now};
use proto::view::{UptimeList, UptimeView};
use proto::wire::v1;

use crate::api_client::read::understood;
use crate::api_client::{Client, Servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Table, Tone, health, relative, span};
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob uptime            all jobs, the unhealthy first
  minijob uptime web        how one was over the last 90 days

The percentages are of the time in which a job was wanted; a rollout counts as long as not everything is
healthy. A job that fails again within ten minutes has not recovered: that is one line with a number.";

/// The times that are looked back on, as the servers name them.
const SPANS: [&str; 4] = ["1h", "1d", "7d", "90d"];

/// What `uptime` is asked.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The job; none: all
    pub job: Option<String>,
}

/// Runs the command.
///
/// # Errors
/// The server's refusal.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (namespace, name) = match &args.job {
        Some(job) => global.qualify(job),
        None => (global.namespace().unwrap_or_default(), ""),
    };
    let request = v1::ListUptimeRequest { namespace: namespace.to_owned(), name: name.to_owned() };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.list_uptime(request).await }
    };
    let mut out = Out::new(global);
    let document = runtime::small(async { Ok(Servers::new(global)?.ask(call).await?) })?;
    let list = understood::<UptimeList>(document)?;
    if out.json {
        out.passed_on(&list.raw)?;
    } else if args.job.is_some() {
        list.view.items.iter().try_for_each(|one| history(&mut out, one, now()))?;
    } else if list.view.items.is_empty() {
        out.line("no jobs; `minijob run FILE` submits one")?;
    } else {
        let table = table(&out, &list.view, now());
        out.line(&table.render())?;
    }
    Ok(Exit::DONE)
}

fn table(out: &Out, list: &UptimeList, now: Timestamp) -> Table {
    let headings = ["JOB", "HEALTH", "FOR", "LAST HOUR", "DAY", "WEEK", "90 DAYS", "WHY"];
    let mut table = Table::new(out, &headings);
    for one in &list.items {
        let key = proto::ids::JobKey::new(&one.namespace, &one.name);
        let mut cells =
            vec![Cell::from(key.to_string()), health(one.health), span(now.since(one.since)).into()];
        cells.extend(SPANS.map(|span| Cell::from(percent(one, span))));
        cells.push(one.intervals.first().map_or_else(String::new, |present| why(present, now)).into());
        table.row(cells);
    }
    table
}

fn history(out: &mut Out, one: &UptimeView, now: Timestamp) -> Result<(), Failure> {
    let names = ["hour", "day", "week", "90 days"];
    let known = names.iter().zip(SPANS).filter(|(_, span)| one.healthy_percent.contains_key(*span));
    let parts: Vec<String> =
        known.map(|(name, span)| format!("{} of the last {name}", percent(one, span))).collect();
    if !parts.is_empty() {
        out.toned(Tone::Strong, &format!("{} was healthy: {}", one.name, parts.join(", ")))?;
    }
    let mut table = Table::new(out, &["SINCE", "FOR", "HEALTH", "WHY"]);
    let mut end = now;
    for (at, interval) in one.intervals.iter().enumerate() {
        // What was to come next is over in all but the newest.
        let moment = if at == 0 { now } else { interval.since };
        table.row(vec![
            interval.since.to_string().into(),
            span(end.since(interval.since)).into(),
            health(interval.health),
            why(interval, moment).into(),
        ]);
        end = interval.since;
    }
    out.line(&table.render())
}

/// What happened often is said first: it is why there is one line.
fn why(interval: &HealthInterval, moment: Timestamp) -> String {
    let why = relative(&interval.why, moment);
    if interval.times < 2 {
        return why;
    }
    let text = match interval.breaks_ms {
        0 => format!("{} times", interval.times),
        breaks => {
            let well = span(Duration::from_millis(breaks));
            format!("{} times, in between well for {well} together", interval.times)
        }
    };
    if why.is_empty() { text } else { format!("{text}; the last: {why}") }
}

fn percent(one: &UptimeView, span: &str) -> String {
    one.healthy_percent.get(span).map_or_else(|| "-".to_owned(), |part| format!("{part}%"))
}
