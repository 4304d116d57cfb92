//! `minijob status`: all jobs, one job, or one allocation.

pub(super) mod alloc; // one allocation
pub(super) mod job; // one job
mod list; // all jobs
pub(super) mod neighbours; // what runs beside them

use proto::error::Kind;
use proto::time::now;

use super::target::{self, Target};
use crate::api_client::{Servers, read};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob status                 all jobs, the unhealthy first
  minijob status --failing       only those that fail or wait for a place
  minijob status web             one job: where it runs, what failed and why
  minijob status web.api.0       one allocation, also by (a prefix of) its id
  minijob status nginx.service   a unit of systemd that agents watch, or a container that they announce
  minijob status --json web | jq .groups";

/// What `status` is asked.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// A job, an allocation (job.group.index), or the beginning of an allocation's id; none: all jobs of all namespaces, or of
    /// the one that is given
    #[arg(value_name = "JOB or ALLOC")]
    pub target: Option<String>,
    /// Shows all ended allocations too
    #[arg(long)]
    pub all: bool,
    /// Shows only the jobs that fail, or wait for a place
    #[arg(long, conflicts_with_all = ["target", "all"])]
    pub failing: bool,
}

/// Runs the command.
///
/// # Errors
/// The server's refusal.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    runtime::small(async {
        let servers = Servers::new(global)?;
        let Some(text) = &args.target else {
            let jobs = tokio::select! {
                jobs = read::jobs(&servers, global.namespace().unwrap_or_default()) => jobs,
                error = list::no_quorum(&servers) => return Err(error.into()),
            };
            let jobs = match jobs {
                Ok(jobs) => jobs,
                Err(error) => return Err(list::with_danger(error, &servers).await.into()),
            };
            return match (out.json, args.failing) {
                (false, failing) => {
                    list::show(&mut out, &jobs.view.items, failing, now())?;
                    neighbours::show(&mut out, &servers, failing, now()).await?;
                    list::warn(&mut out, &jobs.view.warnings, &servers).await
                }
                (true, false) => out.passed_on(&jobs.raw),
                (true, true) => out.document(&list::failing(&jobs)?),
            };
        };
        let target = match target::find(&servers, global, text).await {
            Err(error) if error.kind == Kind::NotFound => {
                return neighbours::named(&mut out, &servers, text, now()).await?.ok_or(error.into());
            }
            target => target?,
        };
        match target {
            Target::Job(job) if out.json => out.passed_on(&job.raw),
            Target::Alloc(alloc) if out.json => out.passed_on(&alloc.raw),
            Target::Job(job) => job::show(&mut out, &job.view, args.all, now()),
            Target::Alloc(alloc) => alloc::show(&mut out, &alloc.view, now()),
        }
    })?;
    Ok(Exit::DONE)
}
