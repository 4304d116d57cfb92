//! `minijob volume`: manages the bindings of allocations to node-local volumes.

use proto::api::jobs::{ListVolumes, MoveVolume, ReleaseVolume, RemoveVolume};
use proto::ids::JobKey;

use super::write_result;
use crate::api_client::{self};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Table, Tone};

const EXAMPLES: &str = "\
Examples:
  minijob volume list             List local volumes and their allocations
  minijob volume release db       Let job db start elsewhere without its data
  minijob volume release db.0     Release the volumes of one allocation
  minijob volume move db n2       Start db on n2 after copying its data there
  minijob volume rm shop_data     Delete a Docker volume and its data

Only `rm` deletes data. No command copies data or affects running allocations.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    pub command: VolumeCommand,
}

#[derive(Debug, clap::Subcommand)]
pub enum VolumeCommand {
    /// List node-local volumes and their allocations
    List,
    /// Let waiting allocations start elsewhere without their data
    Release {
        /// Job or allocation (web.0 or shop.api.0)
        #[arg(value_name = "JOB or ALLOC")]
        target: String,
    },
    /// Bind waiting allocations to the node that now has the data
    Move {
        /// Job or allocation (web.0 or shop.api.0)
        #[arg(value_name = "JOB or ALLOC")]
        target: String,
        /// Node that the data was copied to
        node: String,
    },
    /// Delete a Docker volume and its data, unless it is in use
    Rm {
        /// Name of the Docker volume
        name: String,
        /// Node that has the volume, if `volume list` does not show exactly one
        #[arg(long)]
        node: Option<String>,
    },
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (target, node) = match &args.command {
        VolumeCommand::List => return list(global),
        VolumeCommand::Rm { name, node } => return remove(global, name, node.as_deref()),
        VolumeCommand::Release { target } => (target, None),
        VolumeCommand::Move { target, node } => (target, Some(node)),
    };
    let (namespace, name) = global.qualify(target);
    let result = match node {
        None => api_client::send(
            global,
            &ReleaseVolume { target: name.to_owned(), namespace: namespace.to_owned() },
        )?,
        Some(node) => {
            let request = MoveVolume {
                target: name.to_owned(),
                namespace: namespace.to_owned(),
                node: node.to_owned(),
            };
            api_client::send(global, &request)?
        }
    };
    let summary = match node {
        _ if !result.changed => {
            format!("{target}: nothing changed, no allocation is waiting for a volume on another node")
        }
        None => format!("{target}: volumes released; it can start on any node without its previous data"),
        Some(node) => format!("{target}: volumes are now bound to {node}; it will start there"),
    };
    let job = JobKey::new(namespace, name.split('.').next().unwrap_or(name));
    write_result::show(&mut Out::new(global), &result, Some(&job), &summary)
}

fn list(global: &Global) -> Result<Exit, Failure> {
    let namespace = global.namespace().unwrap_or_default().to_owned();
    let volumes = api_client::fetch(global, &ListVolumes { namespace })?;
    let mut out = Out::new(global);
    if out.json {
        out.write_raw_json(&volumes.raw)?;
        return Ok(Exit::SUCCESS);
    }
    if volumes.view.items.is_empty() {
        return out.line("no node-local volumes").map(|()| Exit::SUCCESS);
    }
    let mut table = Table::new(&out, &["ALLOC", "NODE", "STATE", "VOLUMES"]);
    for volume in &volumes.view.items {
        let job = JobKey::new(&volume.namespace, &volume.name);
        let tone = if volume.state == "pending" { Tone::Warn } else { Tone::Plain };
        table.row(vec![
            Cell::toned(Tone::Strong, job.to_string()),
            volume.node_name.as_str().into(),
            Cell::toned(tone, &volume.state),
            volume.volumes.join(", ").into(),
        ]);
    }
    out.line(&table.render()).map(|()| Exit::SUCCESS)
}

fn remove(global: &Global, name: &str, node: Option<&str>) -> Result<Exit, Failure> {
    let request = RemoveVolume { name: name.to_owned(), node: node.unwrap_or_default().to_owned() };
    let node = api_client::send(global, &request)?;
    let mut out = Out::new(global);
    let line = match out.json {
        true => serde_json::json!({ "name": name, "node_name": node }).to_string(),
        false => format!("volume {name} deleted from {node}"),
    };
    out.line(&line).map(|()| Exit::SUCCESS)
}
