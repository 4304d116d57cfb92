//! `minijob start`: starts a stopped job with its existing definition.

use proto::wire::v1;

use super::{target, write_result};
use crate::api_client::{Client, Servers};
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
    let request = v1::StartJobRequest {
        request_id: write_result::request_id(),
        namespace: key.namespace.clone(),
        name: key.name.clone(),
    };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.start_job(request).await }
    };
    let mut out = Out::new(global);
    let reply = runtime::single_threaded(async {
        let servers = Servers::new(global)?;
        match servers.call(call).await {
            Ok(reply) => Ok(reply),
            Err(error) => Err(target::suggest_scale(&servers, global, &args.job, 1, error).await.into()),
        }
    })?;
    let result = write_result::parse_reply(&reply)?;
    let summary = match result.changed {
        true => format!("{key}: starting, version {}", result.version),
        false => format!("{key}: nothing changed, it was not stopped"),
    };
    write_result::show(&mut out, &result, Some(&key), &summary)
}
