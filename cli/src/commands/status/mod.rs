//! `minijob status`: all jobs, one job, or one allocation.

pub(super) mod alloc;
pub(super) mod job;
mod list;
pub(super) mod monitored;

use proto::error::{Error, Kind};
use proto::time::now;

use super::target::{self, Target};
use crate::api_client::{read, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

const EXAMPLES: &str = "\
Examples:
  minijob status                List jobs, unhealthy ones first
  minijob status --failing      List only failing or waiting jobs
  minijob status web            Show a job, its allocations and its failures
  minijob status web.api.0      Show an allocation, by name or ID prefix
  minijob status nginx.service  Show a monitored systemd unit or container
  minijob status --json web | jq .groups";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job or allocation (web.0, shop.api.0 or ID prefix) [default: all jobs, filtered by --namespace if given]
    #[arg(value_name = "JOB or ALLOC")]
    pub target: Option<String>,
    /// Include all terminal allocations
    #[arg(long)]
    pub all: bool,
    /// Only list jobs that are failing or waiting for placement
    #[arg(long, conflicts_with_all = ["target", "all"])]
    pub failing: bool,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    with_servers(global, async |servers| {
        let Some(text) = &args.target else {
            let jobs = tokio::select! {
                jobs = read::jobs(&servers, global.namespace().unwrap_or_default()) => jobs,
                error = list::detect_no_quorum(&servers) => return Err(error.into()),
            };
            let jobs = match jobs {
                Ok(jobs) => jobs,
                Err(error) => return Err(list::with_quorum_warning(error, &servers).await.into()),
            };
            return match (out.json, args.failing) {
                (false, failing) => {
                    list::show(&mut out, &jobs.view.items, failing, now())?;
                    monitored::show(&mut out, &servers, failing, now()).await?;
                    list::print_warnings(&mut out, &jobs.view.warnings, &servers).await
                }
                (true, false) => out.write_raw_json(&jobs.raw),
                (true, true) => out.write_json(&list::failing_json(&jobs)?),
            };
        };
        let target = match target::find_with_service(&servers, global, text).await {
            Err(error) if error.kind == Kind::NotFound => {
                return monitored::show_named(&mut out, &servers, text, now()).await?.ok_or(error.into());
            }
            target => target?.0,
        };
        match target {
            Target::Alloc(_) if args.all => {
                Err(Error::invalid("`--all` applies to a job, not to one allocation").into())
            }
            Target::Job(job) if out.json => out.write_raw_json(&job.raw),
            Target::Alloc(alloc) if out.json => out.write_raw_json(&alloc.raw),
            Target::Job(job) => job::show(&mut out, &job.view, args.all, now()),
            Target::Alloc(alloc) => alloc::show(&mut out, &alloc.view, now()),
        }
    })?;
    Ok(Exit::SUCCESS)
}
