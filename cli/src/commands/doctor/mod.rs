//! `minijob doctor`: prints the problems of this host and of its cluster, each with a fix.

mod ports;
mod report;

use std::path::Path;

use proto::api::cluster::Diagnose;
use proto::error::Error;
use proto::view::{Diagnosis, Topic};

use self::report::Report;
use super::{members, up};
use crate::api_client::{Servers, is_transient, read};
use crate::config::SYSTEM_DIR;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Tone};
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  sudo minijob doctor          Check this host and its cluster
  sudo minijob doctor --local  Check a host before it joins a cluster
  minijob doctor               Check the cluster from a workstation

On a node, the command also connects to the ports of the other nodes. To test
a node's own firewall, run it on a second node. It changes nothing, and exits
with 1 if a check has failed. For the problems of jobs, see `minijob status`.";

const HOST_TOPICS: [Topic; 4] = [Topic::Cgroups, Topic::Docker, Topic::Names, Topic::Disks];

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Check only this host, and contact no server
    #[arg(long)]
    pub local: bool,
}

/// # Errors
/// `Kind::Forbidden` with `--local` if the user is not root, or if the servers refuse the token.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    if args.local && !cfg!(feature = "daemons") {
        return Err(crate::host::needs_daemons("--local").into());
    }
    let is_root = nix::unistd::geteuid().is_root();
    if args.local && !is_root {
        let error = Error::forbidden("only root can check this host");
        return Err(error.hint("run `sudo minijob doctor --local`").into());
    }
    let is_installed = |file: &str| Path::new(SYSTEM_DIR).join(file).exists();
    let checks_host = args.local || (is_root && is_installed("agent.yml"));
    let has_api_access =
        is_installed("server.yml") || global.addr().is_some() || global.resolved_context.is_some();

    let mut report = Report::default();
    runtime::single_threaded(async {
        #[cfg(feature = "daemons")]
        if checks_host {
            let (_, agent) = up::local::configs(global)?;
            report.add(HOST_TOPICS, up::local::check_host(&agent).await);
            if args.local {
                report.skip_reason = "run without --local to check the cluster";
                return Ok(());
            }
            if !has_api_access {
                check_worker(&agent, &mut report).await;
                return Ok(());
            }
        }

        match check_cluster(global, &mut report).await {
            Err(error) if is_transient(&error) => report.add([], [no_server(error, has_api_access)]),
            result => result?,
        }
        Ok(())
    })?;
    report.print(&mut Out::new(global))
}

/// A wrong address or CA has the same effect as stopped servers, so the message includes each server's cause.
fn no_server(error: Error, is_cluster_known: bool) -> Diagnosis {
    let fix = if is_cluster_known {
        "check --addr and --ca-file, or start the servers and open their TCP port"
    } else {
        "name your cluster with --addr or --context, or create one with `sudo minijob up`"
    };
    let message = [vec![error.message], error.details].concat().join("; ");
    Diagnosis::failure(Topic::Quorum, message, fix)
}

/// A host that runs only an agent has no API token, and can ask the servers only about its own node.
#[cfg(feature = "daemons")]
async fn check_worker(agent: &crate::config::agent::Config, report: &mut Report) {
    report.skip_reason = "this host has no API token; run the command on a server to check the cluster";
    let message = match up::local::Probe::remote(agent).is_node_up().await {
        Ok(true) => return report.add([Topic::Nodes], []),
        Ok(false) => format!("the servers list node {} as lost", agent.name.value),
        Err(error) => error.message,
    };
    let fix = "check `systemctl status minijob-agent`, and that this host can reach the servers' TCP port";
    report.add([], [Diagnosis::failure(Topic::Nodes, message, fix)]);
}

async fn check_cluster(global: &Global, report: &mut Report) -> Result<(), Error> {
    report.skip_reason = "the skipped checks need a leader";
    let servers = Servers::new(global)?;
    if let Some((tone, message)) = members::quorum_warning(&read::servers(&servers).await?.view.items) {
        let fix = "run `systemctl start minijob-server` on each unreachable server, and open its TCP port";
        report.add([], [Diagnosis::failure(Topic::Quorum, message, fix)]);
        if tone == Tone::Bad {
            return Ok(());
        }
    }
    let topics = Topic::ALL.into_iter().filter(|topic| *topic != Topic::Ports);
    report.add(topics, servers.send(&Diagnose {}).await?.items);
    match ports::check(&read::nodes(&servers, None).await?.view.items).await {
        Some(found) => report.add([Topic::Ports], found),
        None => report.skip_reason = "run the command on a node to check the ports between the nodes",
    }
    Ok(())
}
