//! `minijob namespace rm`: removes a namespace, such as the preview of a pull request.

use std::time::{Duration, Instant};

use proto::api::jobs::RemoveNamespace;
use proto::error::Error;

use super::prompt::confirm_plan;
use crate::api_client::{Servers, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Stderr};

const STEP_INTERVAL: Duration = Duration::from_millis(500);
/// A volume is in use for a moment after its job has ended, until Docker has removed the container.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(15);

const EXAMPLES: &str = "\
Examples:
  minijob namespace rm pr-17        Show its objects, and ask before deleting
  minijob namespace rm pr-17 --yes

Host directories and external volumes are kept. A namespace need not be
created: it exists while it has a job or a secret.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Delete the jobs, routes, secrets and volumes of a namespace
    Rm {
        /// Namespace name
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// Succeeds for a namespace that is already empty, so that a pipeline can repeat the command.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let Command::Rm { name, yes } = &args.command;
    let stderr = Stderr::new(global);

    with_servers(global, async |servers| {
        let content = servers.send(&RemoveNamespace { namespace: name.clone(), dry_run: true }).await?;
        let removals = content.removals();
        content.kept.iter().for_each(|object| stderr.notice(&format!("{name}: keeping {object}")));
        if removals.is_empty() {
            return Out::new(global).report(&content, &format!("{name}: nothing to remove"));
        }

        if *yes {
            removals.iter().for_each(|object| stderr.notice(&format!("{name}: deleting {object}")));
        } else {
            confirm_plan(&format!("removing namespace {name} deletes"), removals)?;
        }

        remove(&servers, name).await?;
        Out::new(global).report(&content, &format!("{name}: removed"))
    })
}

async fn remove(servers: &Servers, name: &str) -> Result<(), Error> {
    let mut last_without_problem = Instant::now();
    loop {
        let left = servers.send(&RemoveNamespace { namespace: name.to_owned(), dry_run: false }).await?;
        if left.removals().is_empty() {
            return Ok(());
        }

        if left.problems.is_empty() {
            last_without_problem = Instant::now();
        } else if last_without_problem.elapsed() >= PROBLEM_TIMEOUT {
            let error =
                Error::refused(format!("{name}: some volumes were not deleted")).details(left.problems);
            return Err(error.hint(format!("run `minijob namespace rm {name}` again later")));
        }
        tokio::time::sleep(STEP_INTERVAL).await;
    }
}
