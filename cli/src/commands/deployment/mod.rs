//! `minijob deployment`: lists, shows, promotes, pauses, resumes and fails deployments.

pub(super) mod show;

use proto::api::jobs::{
    FailDeployment, GetDeployment, ListDeployments, PauseDeployment, PromoteDeployment, ResumeDeployment,
};
use proto::error::Error;
use proto::ids::{JobKey, JobVersion};
use proto::time::now;
use proto::view::WriteResult;
use server_core::state::DeploymentAction;

use super::run::{FollowArgs, Submitted};
use crate::api_client::{Servers, read, with_servers};
use crate::commands::target::job_of;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

const EXAMPLES: &str = "\
Examples:
  minijob deployment list           List the latest deployment of each job
  minijob deployment list web       List the deployments of job web
  minijob deployment status web     Show the deployment of the current version
  minijob deployment status web 15  Show why version 15 failed
  minijob deployment promote web    Accept the canaries and replace the rest
  minijob deployment fail web       Give up on the new version";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    pub command: DeploymentCommand,
}

#[derive(Debug, clap::Subcommand)]
pub enum DeploymentCommand {
    /// List deployments, newest first
    List {
        /// Job name [default: the latest deployment of each job]
        job: Option<String>,
    },
    /// Show the progress or the outcome of a deployment
    Status {
        /// Job name
        job: String,
        /// Job version [default: the current version]
        #[arg(value_parser = super::target::parse_version)]
        version: Option<u64>,
    },
    /// Accept the canaries, and replace the remaining allocations
    Promote {
        #[command(flatten)]
        target: CurrentDeployment,
        #[command(flatten)]
        follow: FollowArgs,
    },
    /// Stop replacing allocations until the deployment is resumed
    Pause(CurrentDeployment),
    /// Continue a paused deployment
    Resume {
        #[command(flatten)]
        target: CurrentDeployment,
        #[command(flatten)]
        follow: FollowArgs,
    },
    /// Mark a deployment as failed, which may roll the job back
    Fail(CurrentDeployment),
}

#[derive(Debug, clap::Args)]
pub struct CurrentDeployment {
    /// Job name
    pub job: String,
    /// Change nothing unless this is the job's current version
    #[arg(value_parser = super::target::parse_version)]
    pub version: Option<u64>,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    with_servers(global, async |servers| {
        let (target, action, follow) = match &args.command {
            DeploymentCommand::List { job } => {
                let (namespace, job) = global.filter(job.as_deref().map(job_of));
                let request = ListDeployments { namespace: namespace.to_owned(), job: job.to_owned() };
                let list = servers.fetch(&request).await?;
                return list.print(global, |out, view| show::list(out, &view.items, now()));
            }
            DeploymentCommand::Status { job, version } => {
                let JobKey { namespace, name } = global.key(job_of(job));
                let request = GetDeployment { name, namespace, version: version.map(JobVersion), wait: None };
                let found = servers.fetch(&request).await?;
                return found.print(global, |out, view| show::status(out, view, now()));
            }
            DeploymentCommand::Promote { target, follow } => {
                (target, DeploymentAction::Promote, Some(follow))
            }
            DeploymentCommand::Pause(target) => (target, DeploymentAction::Pause, None),
            DeploymentCommand::Resume { target, follow } => (target, DeploymentAction::Resume, Some(follow)),
            DeploymentCommand::Fail(target) => (target, DeploymentAction::Fail, None),
        };
        let key = global.key(job_of(&target.job));
        let written = change(&servers, &key, target.version, action).await?;
        let version = written.version;
        let summary = match action {
            _ if !written.changed => format!("{key}: nothing changed, version {version}"),
            DeploymentAction::Promote => format!("{key}: promoted version {version}"),
            DeploymentAction::Resume => format!("{key}: resumed the deployment of version {version}"),
            DeploymentAction::Pause => format!(
                "{key}: paused the deployment of version {version}; continue with `minijob deployment resume {key}`"
            ),
            DeploymentAction::Fail => failure_summary(&servers, &key).await,
        };
        match follow {
            Some(follow) => {
                follow.follow_write(&servers, Submitted::new(key, written), &summary, global).await
            }
            None => Out::new(global).report(&written, &summary),
        }
    })
}

async fn change(
    servers: &Servers,
    key: &JobKey,
    version: Option<u64>,
    action: DeploymentAction,
) -> Result<WriteResult, Error> {
    let JobKey { namespace, name } = key.clone();
    let version = version.map(JobVersion);
    match action {
        DeploymentAction::Promote => servers.send(&PromoteDeployment { name, namespace, version }).await,
        DeploymentAction::Pause => servers.send(&PauseDeployment { name, namespace, version }).await,
        DeploymentAction::Resume => servers.send(&ResumeDeployment { name, namespace, version }).await,
        DeploymentAction::Fail => servers.send(&FailDeployment { name, namespace, version }).await,
    }
}

/// Describes the result of `fail`. Only the job's status shows whether the servers rolled the job back.
async fn failure_summary(servers: &Servers, key: &JobKey) -> String {
    let status = read::job_status(servers, &key.namespace, &key.name, None).await.ok();
    match status.as_ref().and_then(|status| show::latest_failure(&status.view)) {
        Some(failed) => {
            let lines = std::iter::once(&failed.message).chain(&failed.notes);
            lines.map(|line| format!("{key}: {line}")).collect::<Vec<_>>().join("\n")
        }
        None => format!("{key}: marked the deployment as failed"),
    }
}
