//! The job list, in the server's order: unhealthy jobs first.

use std::time::Duration;

use proto::error::Error;
use proto::model::DEFAULT_NAMESPACE;
use proto::time::Timestamp;
use proto::view::{Health, JobList, JobSummary};
use serde_json::Value;

use crate::api_client::read::{self, Document};
use crate::api_client::{Servers, is_transient};
use crate::commands::members;
use crate::exit::Failure;
use crate::output::{Cell, Out, Table, Tone, ago, cells, format_duration, with_due_time};

/// Time between checks for a quorum while the job list is pending. An election takes about as long.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Prints the job table. With `failing`, shows only failing jobs.
pub(super) fn show(out: &mut Out, jobs: &[JobSummary], failing: bool, now: Timestamp) -> Result<(), Failure> {
    if jobs.is_empty() {
        return out.line("no jobs; submit one with `minijob run FILE`");
    }
    let count = jobs.len();
    let jobs: Vec<&JobSummary> = jobs.iter().filter(|job| !failing || job.health.is_down()).collect();
    if jobs.is_empty() {
        return out.line(&format!("no failing jobs ({} in total)", crate::output::count(count, "job")));
    }
    let headings = [
        "NAMESPACE",
        "JOB",
        "TYPE",
        "VERSION",
        "HEALTH",
        "DESIRED",
        "RUNNING",
        "HEALTHY",
        "DOWN FOR",
        "REASON",
    ];
    let mut table = Table::new(out, &headings);
    jobs.iter().for_each(|job| table.row(row(job, now)));
    table.show_column_if("NAMESPACE", jobs.iter().any(|job| job.namespace != DEFAULT_NAMESPACE));
    out.line(&table.render())
}

/// Prints the server's warnings and any quorum warning below the job list.
pub(super) async fn print_warnings(
    out: &mut Out,
    warnings: &[String],
    servers: &Servers,
) -> Result<(), Failure> {
    warnings.iter().try_for_each(|warning| out.warning(warning))?;
    fetch_quorum_warning(servers).await.map_or(Ok(()), |(tone, text)| out.toned(tone, &text))
}

/// Resolves with an error once the cluster is known to have no quorum, since further retries are then
/// pointless.
pub(super) async fn detect_no_quorum(servers: &Servers) -> Error {
    loop {
        tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
        if let Some((Tone::Bad, text)) = fetch_quorum_warning(servers).await {
            return Error::unavailable(text)
                .hint("run `minijob server members` to see which servers are reachable");
        }
    }
}

/// Adds the quorum warning, if there is one, to an unavailability error.
pub(super) async fn with_quorum_warning(mut error: Error, servers: &Servers) -> Error {
    if is_transient(&error)
        && let Some((_, text)) = fetch_quorum_warning(servers).await
    {
        error.details.insert(0, text);
    }
    error
}

/// Fetches the quorum warning. Any server can answer, even without a leader. Returns `None` if the request
/// fails.
async fn fetch_quorum_warning(servers: &Servers) -> Option<(Tone, String)> {
    let servers = read::servers(servers).await.ok()?;
    members::quorum_warning(&servers.view.items)
}

/// Filters the server's JSON job list down to failing jobs, preserving unknown fields.
///
/// # Errors
/// Fails if the response is not valid JSON.
pub(super) fn failing_json(jobs: &Document<JobList>) -> Result<Value, Failure> {
    let mut document = jobs.to_value()?;
    if let Some(items) = document.get_mut("items").and_then(Value::as_array_mut) {
        let mut views = jobs.view.items.iter();
        items.retain(|_| views.next().is_some_and(|job| job.health.is_down()));
    }
    Ok(document)
}

fn row(job: &JobSummary, now: Timestamp) -> Vec<Cell> {
    let JobSummary { namespace, kind, desired, running, healthy, .. } = job;
    let name = Cell::strong(&job.name);
    let version = job.show_version();
    let down_for = job.down_since.map_or_else(String::new, |since| format_duration(now.since(since)));
    cells![namespace, name, kind, version, health(job), desired, running, healthy, down_for, reason(job, now)]
}

/// Returns the cause of a job's health. For a job with runs, adds the last result and the next time.
fn reason(job: &JobSummary, now: Timestamp) -> String {
    let cause = with_due_time(&job.message, job.next_at, now);
    let Some(runs) = &job.runs else { return cause };
    let last = match runs.last_status.zip(runs.last_ended_at) {
        _ if job.health == Health::Failing => None,
        Some((status, at)) => Some(format!("last run {} {}", status.as_str(), ago(now, at))),
        None => Some("no result yet".to_owned()),
    };
    let next = runs.next_at.map(|at| with_due_time("next run", Some(at), now));
    let parts = Some(cause).filter(|it| !it.is_empty()).into_iter().chain(last).chain(next);
    parts.collect::<Vec<_>>().join("; ")
}

/// Returns a job's colored health label. A healthy job with no desired allocations is shown as `scaled to 0`.
pub(super) fn health(job: &JobSummary) -> Cell {
    let is_scaled_to_zero = job.health == Health::Healthy && job.desired == 0 && job.runs.is_none();
    if is_scaled_to_zero { Cell::toned(Tone::Dim, "scaled to 0") } else { crate::output::health(job.health) }
}
