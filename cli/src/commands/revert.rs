//! `minijob revert`: resubmits an earlier version of a job as a new version.

use proto::view::Health;
use proto::wire::v1;

use super::write_result;
use crate::api_client::{Client, Servers, read};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob history web   List the available versions
  minijob revert web 3  Submit version 3 again as a new version

Reverting a stopped job also starts it.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job name
    pub job: String,
    /// Version to roll back to
    pub version: u64,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let key = global.key(&args.job);
    let request = v1::RevertJobRequest {
        request_id: write_result::request_id(),
        namespace: key.namespace.clone(),
        name: key.name.clone(),
        version: args.version,
    };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.revert_job(request).await }
    };
    let mut out = Out::new(global);
    let (was_stopped, reply) = runtime::single_threaded(async {
        let servers = Servers::new(global)?;
        let before = read::job_status(&servers, &key.namespace, &key.name, None).await;
        let was_stopped = before.is_ok_and(|before| before.view.summary.health == Health::Stopped);
        Ok((was_stopped, servers.call(call).await?))
    })?;
    let result = write_result::parse_reply(&reply)?;
    let started = if was_stopped { "; the job was stopped and is now starting" } else { "" };
    let summary = match result.changed {
        true if result.version.0 == args.version => {
            format!("{key}: started again at version {}", result.version)
        }
        true => {
            format!("{key}: reverted to version {}, as version {}{started}", args.version, result.version)
        }
        false => format!("{key}: nothing changed, already running version {}", args.version),
    };
    write_result::show(&mut out, &result, Some(&key), &summary)
}
