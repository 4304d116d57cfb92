//! `minijob node drain`: drains a node and reports the progress.

use std::time::Duration;

use proto::api::nodes::{CancelDrain, DrainNode, GetNode};
use proto::error::{Error, Kind};
use proto::ids::{NodeId, Revision};
use proto::model::Liveness;
use proto::time::{millis, now};
use proto::units::parse_duration;
use proto::view::{DrainView, NodeStatus, NodeView};

use super::show;
use crate::api_client::{Servers, read, with_servers};
use crate::commands::prompt::ask_to_continue;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

const EXAMPLES: &str = "\
Examples:
  minijob node drain n1                Drain with the default deadline of 1h
  minijob node drain n1 --deadline 10m -m \"new kernel\"
  minijob node drain n1 --no-deadline  Let batch jobs run to completion
  minijob node drain n1 --force        Stop and reschedule everything now
  minijob node drain n1 --move-volumes Also move the jobs with local volumes
  minijob node drain n1 --cancel       Cancel a drain in progress
  minijob node drain n1 --maintenance-timeout 4h
  minijob node uncordon n1             End the maintenance and return the node to service

Until the maintenance timeout, the drained node and the jobs that wait for it raise no alerts.
Allocations move at the rate set by `migrate` in their job file.
A replica with data keeps running while another one is down, even after the deadline.
Ctrl-C stops the progress output, but the drain continues.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Node name, ID or ID prefix
    pub node: String,
    /// Stop the remaining allocations after this time [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_deadline)]
    pub deadline: Option<Duration>,
    /// Wait for the remaining allocations indefinitely
    #[arg(long, conflicts_with = "deadline")]
    pub no_deadline: bool,
    /// Stop all allocations immediately (same as `--deadline 0s`)
    #[arg(long, conflicts_with_all = ["deadline", "no_deadline"])]
    pub force: bool,
    /// Raise no alerts for this long after the drain [default: the setting `maintenance_timeout`, initially 30m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "cancel")]
    pub maintenance_timeout: Option<Duration>,
    /// Cancel the drain and restore the node's previous eligibility
    #[arg(long, conflicts_with_all = ["deadline", "no_deadline", "force", "message", "detach"])]
    pub cancel: bool,
    /// First move all local volumes and their jobs to other nodes
    #[arg(long, conflicts_with_all = ["cancel", "force"])]
    pub move_volumes: bool,
    /// Replace old copies of the volumes without asking
    #[arg(short, long, requires = "move_volumes", conflicts_with_all = ["cancel", "force"])]
    pub yes: bool,
    /// Do not wait for the drain to finish
    #[arg(short, long)]
    pub detach: bool,
    /// Reason for the drain, shown in the node's status
    #[arg(long, short)]
    pub message: Option<String>,
}

/// Parses a deadline. `0` is accepted without a unit.
fn parse_deadline(text: &str) -> Result<Duration, String> {
    if text == "0" { Ok(Duration::ZERO) } else { parse_duration(text).map_err(|error| error.to_string()) }
}

/// # Errors
/// Fails if the server rejects the request, or if the drain is canceled or the node is purged during the
/// wait.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let drain = DrainNode {
        name: args.node.clone(),
        deadline_ms: if args.force { Some(0) } else { args.deadline.map(millis) },
        no_deadline: args.no_deadline,
        maintenance_timeout_ms: args.maintenance_timeout.map(millis),
        message: args.message.clone().unwrap_or_default(),
        move_volumes: args.move_volumes,
        replace: args.yes,
    };
    let mut out = Out::new(global);
    with_servers(global, async |servers| {
        let node = &args.node;
        if args.cancel {
            let result = servers.send(&CancelDrain { name: drain.name }).await?;
            let summary = match result.changed {
                true => format!("{node}: drain canceled; the remaining allocations stay on the node"),
                false => format!("{node}: was not draining"),
            };
            return out.report(&result, &summary);
        }
        let result = match servers.send(&drain).await {
            Err(error) if error.kind == Kind::Conflict && ask_to_continue(&error.message) => {
                servers.send(&DrainNode { replace: true, ..drain }).await?
            }
            result => result?,
        };
        if args.move_volumes {
            if args.detach {
                return out.report(
                    &result,
                    &format!("{node}: moving the volumes to other nodes, and then draining"),
                );
            }
            follow_moves(&servers, node, &mut out).await?;
        }

        let status = status(&servers, node).await?;
        if !out.json {
            let drain = status.node.drain.as_ref();
            out.line(&match drain.and_then(|drain| drain.complete_at) {
                Some(_) => format!("{node}: has no allocations"),
                None if result.changed => format!("{node}: draining; moving allocations to other nodes"),
                None => format!("{node}: already draining with the same deadline"),
            })?;
            if let Some(drain) = drain.filter(|_| args.detach) {
                out.line(&format!("{node}: {}", show::maintenance(node, drain, now())))?;
            }
        }
        if !args.detach {
            match follow(&servers, node, status.node.id, &mut out).await {
                Err(Failure::Rejected(error)) if error.kind == Kind::Unavailable => {
                    let message = format!("the drain has started, but cannot be followed: {}", error.message);
                    return Err(Error { message, ..error }.into());
                }
                followed => followed?,
            }
        }
        if out.json {
            out.write_json(&result)?;
        }
        Ok(Exit::SUCCESS)
    })
}

/// Prints the progress of the moves, until the leader has begun the drain.
async fn follow_moves(servers: &Servers, node: &str, out: &mut Out) -> Result<(), Failure> {
    let mut printed = String::new();
    loop {
        let status = status(servers, node).await?;
        if let Some(failure) =
            status.monitored.iter().find(|condition| condition.name == NodeStatus::DRAIN_FAILED)
        {
            return Err(drain_aborted(failure.message.clone()));
        }
        let Some(progress) = status.evacuation else { return Ok(()) };

        if progress != printed && !out.json {
            out.line(&format!("{node}: {progress}"))?;
        }
        printed = progress;
        read::nodes(servers, Some(status.revision)).await?;
    }
}

/// Prints the remaining allocations whenever they change, until the drain completes.
async fn follow(servers: &Servers, node: &str, id: NodeId, out: &mut Out) -> Result<(), Failure> {
    let (mut printed, mut after) = (Vec::new(), None::<Revision>);
    loop {
        let list = read::nodes(servers, after).await?.view;
        after = Some(list.revision);
        let Some(view) = list.items.into_iter().find(|item| item.id == id) else {
            return Err(drain_aborted(format!("node {node} was purged during the drain")));
        };
        let Some(drain) = &view.drain else {
            return Err(drain_aborted(format!("the drain of node {node} was canceled")));
        };
        if drain.complete_at.is_some() {
            if !out.json {
                out.line(&format!("{node}: drain complete"))?;
                if let Some(waiting) = show::waiting(&status(servers, &id.to_string()).await?) {
                    out.line(&format!("{node}: {waiting}"))?;
                }
                out.line(&format!("{node}: {}", show::maintenance(node, drain, now())))?;
            }
            return Ok(());
        }
        let lines = describe_remaining(servers, id, &view, drain).await?;
        for line in lines.iter().filter(|line| !printed.contains(*line) && !out.json).collect::<Vec<_>>() {
            out.line(&format!("{node}: {line}"))?;
        }
        printed = lines;
    }
}

fn drain_aborted(message: String) -> Failure {
    Failure::WithExitCode(Error::conflict(message), Exit::FAILED)
}

async fn status(servers: &Servers, node: &str) -> Result<NodeStatus, Failure> {
    Ok(servers.send(&GetNode { name: node.to_owned() }).await?)
}

/// Describes the allocations that remain on a draining node, and what keeps them there.
async fn describe_remaining(
    servers: &Servers,
    id: NodeId,
    view: &NodeView,
    drain: &DrainView,
) -> Result<Vec<String>, Failure> {
    if view.liveness == Liveness::Down {
        return Ok(vec!["node is down; the drain continues when it is back".to_owned()]);
    }
    let status = status(servers, &id.to_string()).await?;
    let running = &status.running;
    let names = show::first_names(running.iter().map(|alloc| alloc.name.as_str()));
    let overdue = if drain.overdue { "; the deadline has passed, stopping them" } else { "" };
    let summary = format!("{} remaining: {names}{overdue}", running.len());
    Ok((!running.is_empty()).then_some(summary).into_iter().chain(show::drain_blockers(&status)).collect())
}
