//! `minijob history`: lists the retained versions of a job.

use proto::model::DeploymentStatus;
use proto::time::now;
use proto::view::VersionView;

use super::deployment;
use crate::api_client::{read, with_servers};
use crate::commands::target::job_of;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Tone, ago, cells};

const EXAMPLES: &str = "\
Examples:
  minijob history web             Show what changed, when and by whom
  minijob export web --version 3  Print version 3 as a job file
  minijob revert web 3            Roll back to version 3";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job name
    pub job: String,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (namespace, name) = global.qualify(job_of(&args.job));
    let history = with_servers(global, async |servers| Ok(read::history(&servers, namespace, name).await?))?;
    let headings = ["VERSION", "STATUS", "SUBMITTED", "BY", "CHANGED", "MESSAGE"];
    history.print(global, |out, history| out.table(&headings, history.items.iter().map(row)))
}

fn row(version: &VersionView) -> Vec<Cell> {
    let number = Cell::toned(if version.current { Tone::Strong } else { Tone::Plain }, version.version);
    let submitted = ago(now(), version.at);
    cells![number, status(version), submitted, &version.actor, changed(version), &version.message]
}

fn status(version: &VersionView) -> Cell {
    match version.deployment {
        DeploymentStatus::Successful => Cell::toned(Tone::Good, "stable"),
        DeploymentStatus::Running => "deploying".into(),
        DeploymentStatus::RolledBack => Cell::toned(Tone::Bad, "failed, rolled back"),
        status => deployment::show::state(status),
    }
}

fn changed(version: &VersionView) -> String {
    let mut keys = version.changes.clone();
    if version.changes_omitted > 0 {
        keys.push(format!("and {} more", version.changes_omitted));
    }
    keys.join(", ")
}
