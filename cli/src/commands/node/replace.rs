//! `minijob node replace`: gives the roles of a host that is gone to a new one.

use std::time::{Duration, Instant};

use proto::api::ingress::GetIngress;
use proto::api::nodes::{GetNode, ReplaceNode};
use proto::error::Error;

use crate::api_client::{self, Servers, with_servers};
use crate::commands::prompt::confirm_plan;
use crate::commands::volume::lost_data_advice;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

const INGRESS_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Node that is permanently down
    old: String,
    /// Node that takes its place
    new: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub fn main(Args { old, new, yes }: &Args, global: &Global) -> Result<Exit, Failure> {
    let request = |dry_run| ReplaceNode { name: old.clone(), node: new.clone(), dry_run };
    if !yes {
        let plan = api_client::send(global, &request(true))?;
        confirm_plan(&format!("replacing {old} with {new} would take these steps"), plan.steps)?;
    }

    let result = with_servers(global, async |servers| {
        let result = servers.send(&request(false)).await?;
        wait_for_ingress(&servers, new).await?;
        Ok(result)
    })?;
    Out::new(global).print(&result, |out| {
        out.line(&format!("{new} replaces {old}:"))?;
        result.steps.iter().try_for_each(|step| out.line(&format!("  {step}")))?;
        lost_data_advice(&result.waiting).iter().try_for_each(|line| out.line(line))
    })
}

/// Waits until a node serves the routes, if it is an ingress node.
async fn wait_for_ingress(servers: &Servers, node: &str) -> Result<(), Error> {
    let name = servers.send(&GetNode { name: node.to_owned() }).await?.node.name;
    let deadline = Instant::now() + INGRESS_TIMEOUT;
    loop {
        let nodes = servers.send(&GetIngress { namespace: String::new() }).await?.nodes;
        let Some(problem) = nodes.into_iter().find(|node| node.name == name).and_then(|node| node.problem)
        else {
            return Ok(());
        };
        if Instant::now() >= deadline {
            let message =
                format!("the node was replaced, but the ingress on {name} does not work: {problem}");
            return Err(Error::refused(message).hint("see `minijob ingress status`"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
