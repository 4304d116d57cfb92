//! `minijob restart`: restarts a job or one of its services, optionally with newer images, or one allocation in place.

use proto::api::jobs::{RestartAlloc, RestartJob};
use proto::error::Error;
use proto::ids::JobKey;
use proto::view::WriteResult;

use super::run::{FollowArgs, Submitted, image_lines};
use super::target::{self, Target};
use crate::api_client::with_servers;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Progress};

const EXAMPLES: &str = "\
Examples:
  minijob restart web            Restart one by one, waiting for health checks
  minijob restart web --at-once  Restart all allocations at once
  minijob restart web --pull     Update to newer images, if there are any
  minijob restart shop/api       Restart one service of job shop
  minijob restart web.api.0      Restart one allocation, even a failed one
  minijob restart backup         Run a completed batch job again

Restarting a job waits for the result, as `run` does. Restarting one allocation
returns at once. To undo an image update, run `minijob revert`.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job, service (shop/api) or allocation (web.0, shop.api.0 or ID prefix)
    #[arg(value_name = "JOB[/SERVICE] or ALLOC")]
    pub target: String,
    /// Restart all allocations at once instead of one by one
    #[arg(long)]
    pub at_once: bool,
    /// Resolve the image tags again, and restart only if an image has changed
    #[arg(long)]
    pub pull: bool,
    #[command(flatten)]
    pub follow: FollowArgs,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    with_servers(global, async |servers| {
        let (target, service) = target::find_with_service(&servers, global, &args.target).await?;
        match target {
            Target::Job(job) => {
                let summary = &job.view.summary;
                let key = JobKey::new(&summary.namespace, &summary.name);
                let JobKey { namespace, name } = key.clone();
                let group = service.as_ref().map(|service| service.group.clone());
                let request = RestartJob { name, namespace, group, at_once: args.at_once, pull: args.pull };
                // Omit the placement, which changes as the allocations are replaced.
                let written = WriteResult { placement: None, ..servers.send(&request).await? };
                let mut progress = Progress::new(global);
                image_lines(&key, &written.image_notes).for_each(|line| progress.line(&line));
                if !written.changed {
                    let summary = format!("{key}: not restarted, images are up to date");
                    return out.report(&written, &summary);
                }
                let pace = if args.at_once { "all at once" } else { "one by one" };
                let action = if args.pull { "restarting with newer images" } else { "restarting" };
                let what = service.map_or_else(String::new, |service| match service.task {
                    Some(_) => format!(" all tasks of group {}", service.group),
                    None => format!(" {}", service.group),
                });
                let summary = format!("{key}: {action}{what} {pace}, version {}", written.version);
                args.follow.follow_write(&servers, Submitted::new(key, written), &summary, global).await
            }
            Target::Alloc(alloc) => {
                let has_timeout = args.follow.timeout.is_some();
                let flags = [("--pull", args.pull), ("--at-once", args.at_once), ("--timeout", has_timeout)];
                if let Some((flag, _)) = flags.iter().find(|(_, is_given)| *is_given) {
                    let job = &alloc.view.job;
                    let message = format!("`{flag}` applies to the whole job {job}, not to one allocation");
                    let value = if *flag == "--timeout" { " DURATION" } else { "" };
                    let hint = format!("minijob restart {job} {flag}{value}");
                    return Err(Error::invalid(message).hint(hint).into());
                }
                // Use the ID, because on a retry the slot may hold a different allocation.
                let request = RestartAlloc { id: alloc.view.id.to_string(), namespace: String::new() };
                let result = servers.send(&request).await?;
                let summary = match result.changed {
                    true if alloc.view.lost => format!("{}: starting a new allocation", alloc.view.name),
                    true => format!("{}: restarting on {}", alloc.view.name, alloc.view.node_name),
                    false => format!("{}: nothing changed, it is already starting", alloc.view.name),
                };
                out.report(&WriteResult { placement: None, ..result }, &summary)
            }
        }
    })
}
