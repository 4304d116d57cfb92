//! `minijob start`: starts a stopped job with its existing definition.

use proto::api::jobs::StartJob;
use proto::ids::JobKey;
use proto::view::RunsSummary;

use super::runs::schedule_line;
use super::{target, write_result};
use crate::api_client::{Servers, read};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob start web

The job keeps its existing definition. Starting a running job has no effect.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job name
    pub job: String,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let key = global.key(&args.job);
    let request = StartJob { name: key.name.clone(), namespace: key.namespace.clone() };
    let mut out = Out::new(global);
    let (result, runs) = runtime::single_threaded(async {
        let servers = Servers::new(global)?;
        match servers.send(&request).await {
            Ok(result) => Ok((result, runs_summary(&servers, &key).await)),
            Err(error) => Err(target::suggest_scale(&servers, global, &args.job, 1, error).await.into()),
        }
    })?;
    let summary = match result.changed {
        true => format!("{key}: starting, version {}", result.version),
        false => format!("{key}: nothing changed, it was not stopped"),
    };
    let schedule = runs.map(|runs| format!("\n{}", schedule_line(&key, &runs))).unwrap_or_default();
    write_result::show(&mut out, &result, Some(&key), &format!("{summary}{schedule}"))
}

/// Returns `None` for a job without runs, or if the status cannot be read.
async fn runs_summary(servers: &Servers, job: &JobKey) -> Option<RunsSummary> {
    let status = read::job_status(servers, &job.namespace, &job.name, None).await.ok()?.view;
    let runs = status.summary.runs?;
    if runs.schedule.is_none() || runs.next_at.is_some() {
        return Some(runs);
    }
    // The leader computes the next time shortly after the start.
    read::job_status(servers, &job.namespace, &job.name, Some(status.revision)).await.ok()?.view.summary.runs
}
