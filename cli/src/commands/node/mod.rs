//! `minijob node`: lists nodes and controls their scheduling eligibility.

mod drain;
mod replace;
mod show;

use proto::api::nodes::{CordonNode, GetNode, PurgeNode, StopUnknown, UncordonNode};
use proto::time::now;

use crate::api_client::{self, read, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

const EXAMPLES: &str = "\
Examples:
  minijob node                    List nodes
  minijob node status n1          Show a node's details, allocations and events
  minijob node cordon n1          Stop placing new allocations on a node
  minijob node uncordon n1        Allow new allocations again
  minijob node drain n1           Move its allocations to other nodes
  minijob node drain n1 --cancel  Cancel the drain
  minijob node replace n1 n4      Let a new host succeed one that is gone
  minijob node purge n1           Remove a node that is permanently down
  minijob node stop-unknown n1    Stop allocations that the servers do not know";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Without a subcommand, all nodes are listed.
    #[command(subcommand)]
    pub command: Option<NodeCommand>,
}

#[derive(Debug, clap::Subcommand)]
pub enum NodeCommand {
    /// List nodes, or show one node and its allocations
    Status {
        /// Node name, ID or ID prefix [default: all nodes]
        node: Option<String>,
    },
    /// Stop placing new allocations on a node
    Cordon(NodeArg),
    /// Allow new allocations on a node again, and end its maintenance
    Uncordon(NodeArg),
    /// Move all allocations off a node and wait until it is empty
    Drain(drain::Args),
    /// Remove a node that is down, and end its enrollment
    ///
    /// If its agent returns, it stops the node's tasks. In a cluster with a key, it then needs a new token from
    /// `minijob join-token create` to join again.
    Purge(NodeArg),
    /// Give the ingress and the pinned jobs of a lost host to a new one, and remove its server
    Replace(replace::Args),
    /// Stop allocations that the servers do not know, as after a restore
    StopUnknown {
        /// Node name, ID or ID prefix
        node: String,
        /// Stop only the allocations of this job
        #[arg(long, value_name = "JOB")]
        job: Option<String>,
    },
}

#[derive(Debug, clap::Args)]
pub struct NodeArg {
    /// Node name, ID or ID prefix
    pub node: String,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    match &args.command {
        None | Some(NodeCommand::Status { node: None }) => {
            let nodes = with_servers(global, async |servers| Ok(read::nodes(&servers, None).await?))?;
            nodes.print(global, |out, view| show::list(out, &view.items, now()))
        }
        Some(NodeCommand::Status { node: Some(node) }) => {
            let status = api_client::fetch(global, &GetNode { name: node.clone() })?;
            status.print(global, |out, view| show::details(out, view, now()))
        }
        Some(NodeCommand::Cordon(NodeArg { node })) => set_eligibility(node, false, global),
        Some(NodeCommand::Uncordon(NodeArg { node })) => set_eligibility(node, true, global),
        Some(NodeCommand::Drain(args)) => drain::main(args, global),
        Some(NodeCommand::Replace(args)) => replace::main(args, global),
        Some(NodeCommand::Purge(NodeArg { node })) => {
            let result = api_client::send(global, &PurgeNode { name: node.clone() })?;
            Out::new(global).report(&result, &format!("{node}: purged"))
        }
        Some(NodeCommand::StopUnknown { node, job }) => stop_unknown(node, job.as_deref(), global),
    }
}

fn set_eligibility(node: &str, eligible: bool, global: &Global) -> Result<Exit, Failure> {
    let name = node.to_owned();
    let result = if eligible {
        api_client::send(global, &UncordonNode { name })?
    } else {
        api_client::send(global, &CordonNode { name })?
    };
    let summary = match (result.changed, eligible) {
        (true, false) => format!(
            "{node}: cordoned; existing allocations keep running, and no new ones are placed; to reboot it without alerts, run `minijob node drain {node}`"
        ),
        (true, true) => format!("{node}: uncordoned; `minijob rebalance` moves running allocations to it"),
        (false, false) => format!("{node}: already cordoned"),
        (false, true) => format!("{node}: was not cordoned"),
    };
    Out::new(global).report(&result, &summary)
}

fn stop_unknown(node: &str, job: Option<&str>, global: &Global) -> Result<Exit, Failure> {
    let job = job.map(|job| global.key(job).to_string());
    let result = api_client::send(global, &StopUnknown { name: node.to_owned(), job })?;
    let summary =
        if result.changed { "stopping its unknown allocations" } else { "no unknown allocations to stop" };
    Out::new(global).report(&result, &format!("{node}: {summary}"))
}
