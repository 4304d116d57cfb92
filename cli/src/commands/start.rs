//! `minijob start`: starts a stopped job with its existing definition.

use proto::api::jobs::StartJob;

use super::run::{FollowArgs, Submitted};
use super::target;
use crate::api_client::{read, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;

const EXAMPLES: &str = "\
Examples:
  minijob start web           Start a job and wait until it is healthy
  minijob start web --detach  Return without waiting

The job keeps its existing definition. If its last deployment has failed, the
previous version starts. Starting a running job changes nothing.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job name
    pub job: String,
    #[command(flatten)]
    pub follow: FollowArgs,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let key = global.key(&args.job);
    let request = StartJob { name: key.name.clone(), namespace: key.namespace.clone() };
    with_servers(global, async |servers| {
        let mut written = match servers.send(&request).await {
            Ok(written) => written,
            Err(error) => {
                return Err(target::suggest_scale(&servers, global, &args.job, 1, error).await.into());
            }
        };
        // If this read fails, the wait reports the error.
        let status = read::job_status(&servers, &key.namespace, &key.name, None).await;
        let status =
            status.ok().map(|status| status.view).filter(|it| it.deployment.version == written.version);
        let fallback =
            status.as_ref().and_then(|it| it.deployment.failure.as_ref().and(it.deployment.fallback));
        // The fallback does not fill the slots that the failed version had taken over.
        let mut waits = status.iter().flat_map(|it| it.groups.values()).filter_map(|it| it.waiting.as_ref());
        let is_complete = waits.all(|wait| wait.is_for_own_group);
        let started = fallback.filter(|_| is_complete);
        let failed_version = started.map(|fallback| std::mem::replace(&mut written.version, fallback));
        let version = written.version;
        let summary = match (failed_version, fallback) {
            _ if !written.changed => format!("{key}: nothing changed, it was not stopped"),
            (Some(failed), _) => {
                format!("{key}: starting, version {version}, because version {failed} has failed")
            }
            (None, Some(_)) => {
                format!("{key}: no longer stopped, but version {version} has failed and does not start")
            }
            (None, None) => format!("{key}: starting, version {version}"),
        };
        let submission = Submitted { failed_version, ..Submitted::new(key.clone(), written) };
        args.follow.follow_write(&servers, submission, &summary, global).await
    })
}
