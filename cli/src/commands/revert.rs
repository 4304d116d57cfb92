//! `minijob revert`: resubmits an earlier version of a job as a new version, and follows its deployment.

use proto::api::jobs::RevertJob;
use proto::ids::{JobKey, JobVersion};
use proto::view::Health;

use super::run::{FollowArgs, Submitted};
use crate::api_client::{Servers, read, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;

const EXAMPLES: &str = "\
Examples:
  minijob revert web    Go back to the last stable version that differs
  minijob history web   List the available versions
  minijob revert web 3  Submit version 3 again as a new version

Without VERSION, the job keeps its counts, except those that an unfinished
deployment has changed. Reverting a stopped job also starts it.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job name
    pub job: String,
    /// Version to roll back to [default: the newest stable version that differs in more than counts and secrets]
    #[arg(value_parser = super::target::parse_version)]
    pub version: Option<u64>,
    #[command(flatten)]
    pub follow: FollowArgs,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let key = global.key(&args.job);
    let JobKey { namespace, name } = key.clone();
    let request =
        RevertJob { name, namespace, version: args.version.map(JobVersion), expected_version: None };
    with_servers(global, async |servers| {
        let before = read::job_status(&servers, &key.namespace, &key.name, None).await;
        let was_stopped = before.is_ok_and(|before| before.view.summary.health == Health::Stopped);
        let written = servers.send(&request).await?;
        let started = if was_stopped { "; the job was stopped and is now starting" } else { "" };
        let version = written.version;
        let summary = match args.version {
            to if !written.changed => {
                format!("{key}: nothing changed, already running version {}", to.unwrap_or(version.0))
            }
            Some(to) if to == version.0 => format!("{key}: started again at version {version}"),
            Some(to) => format!("{key}: reverted to version {to}, as version {version}{started}"),
            None => {
                let action = version_message(&servers, &key, version).await;
                format!("{key}: {}, as version {version}{started}", action.as_deref().unwrap_or("reverted"))
            }
        };
        args.follow.follow_write(&servers, Submitted::new(key.clone(), written), &summary, global).await
    })
}

/// Returns the message of the new version, which names the version that the servers selected.
async fn version_message(servers: &Servers, key: &JobKey, version: JobVersion) -> Option<String> {
    let history = read::history(servers, &key.namespace, &key.name).await.ok()?;
    history.view.items.into_iter().find(|item| item.version == version).map(|item| item.message)
}
