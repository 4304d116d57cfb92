//! `minijob service`: what a running task adds to its services.

use std::collections::BTreeMap;

use proto::error::Error;
use proto::model::Addition;
use proto::view::ServiceView;
use proto::wire::v1;

use super::written;
use crate::api_client::read::{Document, understood};
use crate::api_client::{Client, Servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob service set db.db.1 --tag primary            Consul shows it within a second, beside the tags of the job file
  minijob service set db.db.1 postgres --tag primary --meta since=09:30
  minijob service set db.db.1                          nothing is added any more

It stays through restarts of the task, and goes with its allocation. A task says the same by `service.json` in its directory:
{\"postgres\": {\"tags\": [\"primary\"], \"meta\": {\"since\": \"09:30\"}}}";

/// What `service` is asked.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// What to do
    #[command(subcommand)]
    pub what: What,
}

/// What can be done.
#[derive(Debug, clap::Subcommand)]
pub enum What {
    /// Says what a running task adds to its service: in place of what it added before
    #[command(after_help = EXAMPLES)]
    Set {
        /// An allocation (job.group.index, or the beginning of its id), or a job that has only one
        #[arg(value_name = "ALLOC")]
        alloc: String,
        /// The service, as registries show it [default: the only one]
        service: Option<String>,
        /// A tag; may be given several times
        #[arg(long = "tag", value_name = "TAG")]
        tags: Vec<String>,
        /// A text by name; may be given several times
        #[arg(long = "meta", value_name = "KEY=TEXT", value_parser = pair)]
        meta: Vec<(String, String)>,
    },
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (key, text) = text.split_once('=').ok_or("expected KEY=TEXT, such as role=primary")?;
    Ok((key.to_owned(), text.to_owned()))
}

/// Runs the command.
///
/// # Errors
/// The server's refusal, or that of the agent.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let What::Set { alloc, service, tags, meta } = &args.what;
    let (namespace, alloc) = global.qualify(alloc);
    let meta: BTreeMap<String, String> = meta.iter().cloned().collect();
    let addition = Addition { tags: tags.clone(), meta };
    if let Some(fault) = addition.fault() {
        return Err(Error::new(proto::error::Kind::Invalid, fault).into());
    }
    let Addition { tags, meta } = addition;
    let request = v1::SetServiceRequest {
        request_id: written::request_id(),
        namespace: namespace.to_owned(),
        alloc: alloc.to_owned(),
        service: service.clone().unwrap_or_default(),
        tags,
        meta,
    };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.set_service(request).await }
    };
    let answer = runtime::small(async { Ok(Servers::new(global)?.ask(call).await?) })?;
    let Document { raw, view } = understood::<ServiceView>(answer)?;
    let mut out = Out::new(global);
    if out.json {
        out.passed_on(&raw)?;
        return Ok(Exit::DONE);
    }
    let ServiceView { alloc, task, service, tags, meta } = view;
    let of = format!("service {service} of task {task}, allocation {alloc}");
    let added = tags.into_iter().chain(meta.into_iter().map(|(key, text)| format!("{key}={text}")));
    match added.collect::<Vec<_>>() {
        added if added.is_empty() => out.line(&format!("{of}: as its job file says"))?,
        added => out.line(&format!("{of}: {} beside what its job file says", added.join(", ")))?,
    }
    Ok(Exit::DONE)
}
