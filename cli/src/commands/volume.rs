//! `minijob volume`: data that is on one node.

use proto::ids::JobKey;
use proto::view::{VolumeList, Written};
use proto::wire::v1;

use super::written;
use crate::api_client::read::understood;
use crate::api_client::{Client, Servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Table, Tone};
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob volume list               which data is on one node alone, and who uses it
  minijob volume forget db          what of this job waits for a node that has its data begins elsewhere, without it
  minijob volume move db n2         its data was copied to n2: what waits for it begins there
  minijob volume forget db.db.0     one allocation alone

What runs keeps its data. Nothing is copied and nothing deleted: what a node has stays there.";

/// What `volume` is asked.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// What to do
    #[command(subcommand)]
    pub what: What,
}

/// What can be done.
#[derive(Debug, clap::Subcommand)]
pub enum What {
    /// Lists the data that is on one node alone, and who uses it
    List,
    /// Gives up data that is on one node, so that what waits for it begins elsewhere
    Forget {
        /// A job, or an allocation (job.group.index)
        #[arg(value_name = "JOB or ALLOC")]
        target: String,
    },
    /// Says that data is on another node by now, so that what waits for it begins there
    Move {
        /// A job, or an allocation (job.group.index)
        #[arg(value_name = "JOB or ALLOC")]
        target: String,
        /// The node that has it
        node: String,
    },
}

/// Runs the command.
///
/// # Errors
/// The server's refusal.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (target, node) = match &args.what {
        What::List => return list(global),
        What::Forget { target } => (target, None),
        What::Move { target, node } => (target, Some(node)),
    };
    let (namespace, name) = global.qualify(target);
    let answer = runtime::small(async {
        let servers = Servers::new(global)?;
        match node {
            None => forget(&servers, namespace, name).await,
            Some(node) => relocate(&servers, namespace, name, node).await,
        }
    })?;
    let said = match node {
        _ if !answer.changed => format!("{target}: nothing changed, nothing of it waits for data elsewhere"),
        None => format!("{target}: may begin anywhere, without the data that it had"),
        Some(node) => format!("{target}: begins on {node}, where its data is"),
    };
    let job = JobKey::new(namespace, name.split('.').next().unwrap_or(name));
    written::show(&mut Out::new(global), &answer, Some(&job), &said)
}

fn list(global: &Global) -> Result<Exit, Failure> {
    let request = v1::ListVolumesRequest { namespace: global.namespace().unwrap_or_default().to_owned() };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.list_volumes(request).await }
    };
    let mut out = Out::new(global);
    let document = runtime::small(async { Ok(Servers::new(global)?.ask(call).await?) })?;
    let volumes = understood::<VolumeList>(document)?;
    if out.json {
        out.passed_on(&volumes.raw)?;
        return Ok(Exit::DONE);
    }
    if volumes.view.items.is_empty() {
        return out.line("no job has data on one node alone").map(|()| Exit::DONE);
    }
    let mut table = Table::new(&out, &["ALLOC", "NODE", "STATE", "VOLUMES"]);
    for volume in &volumes.view.items {
        let job = JobKey::new(&volume.namespace, &volume.name);
        let tone = if volume.state == "awaited" { Tone::Warn } else { Tone::Plain };
        table.row(vec![
            Cell::toned(Tone::Strong, job.to_string()),
            volume.node_name.as_str().into(),
            Cell::toned(tone, &volume.state),
            volume.volumes.join(", ").into(),
        ]);
    }
    out.line(&table.render()).map(|()| Exit::DONE)
}

async fn forget(servers: &Servers, namespace: &str, target: &str) -> Result<Written, Failure> {
    let request = v1::ForgetVolumeRequest {
        request_id: written::request_id(),
        target: target.to_owned(),
        namespace: namespace.to_owned(),
    };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.forget_volume(request).await }
    };
    Ok(written::understood(&servers.ask(call).await?)?)
}

async fn relocate(servers: &Servers, namespace: &str, target: &str, node: &str) -> Result<Written, Failure> {
    let request = v1::MoveVolumeRequest {
        request_id: written::request_id(),
        target: target.to_owned(),
        namespace: namespace.to_owned(),
        node: node.to_owned(),
    };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.move_volume(request).await }
    };
    Ok(written::understood(&servers.ask(call).await?)?)
}
