//! `minijob down`: stops and removes the system services that `up` installed.

use std::path::{Path, PathBuf};

use client::agent::Agent;
use client::config::Config;
use client::drivers::docker;
use executor::TASK_SLICE;
use proto::error::Error;
use proto::view::ServerView;

use super::prompt::confirm_plan;
use super::up;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::install::{self, Systemd};
use crate::output::Out;
use crate::{daemon, runtime};

const EXAMPLES: &str = "\
Examples:
  sudo minijob down                Stop this node's tasks, agent and server
  sudo minijob down --keep-tasks   Leave the tasks running for the next agent
  sudo minijob down --purge --yes  Also delete all data

Files in /etc/minijob and the snapshots in /var/backups/minijob are kept.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Leave this node's tasks running
    #[arg(long, conflicts_with = "purge")]
    pub keep_tasks: bool,
    /// Delete the server and agent data, including jobs, logs and the token
    #[arg(long)]
    pub purge: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

/// What runs on this host.
struct Host {
    allocs: Vec<String>,
    has_agent: bool,
    /// The name of the server, and all servers as it sees them.
    server: Option<(String, Vec<ServerView>)>,
}

/// # Errors
/// `Kind::Refused` if systemd is not running, the user does not confirm, or something cannot be stopped or
/// removed. `Kind::Forbidden` if the user is not root.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    if !install::is_booted() {
        let message = "systemd is not running on this host, so there are no services to remove";
        let hint = "stop the `minijob server` and `minijob agent` processes manually";
        return Err(Error::refused(message).hint(hint).into());
    }
    if !nix::unistd::geteuid().is_root() {
        let message = "only root may remove system services";
        return Err(Error::forbidden(message).hint("run `sudo minijob down`").into());
    }
    let (server, agent) = up::local::configs(global)?;
    let probe = up::local::Probe::local(&server, &agent);
    let agent_data = agent.data_dir.value;
    let data_dirs = [server.data_dir.value, agent_data.clone()];
    let purge_dirs = if args.purge { install::data_dirs(&data_dirs) } else { Vec::new() };
    let systemd = Systemd { program: "systemctl" };

    if !args.yes {
        let members = || runtime::single_threaded(async { Ok(probe.members().await) }).unwrap_or_default();
        let host = Host {
            allocs: client::store::allocs::live_names(&agent_data),
            has_agent: systemd.is_in_use(install::AGENT),
            server: systemd.is_in_use(install::SERVER).then(|| (server.name.value, members())),
        };
        let steps = consequences(args, &host, &purge_dirs);
        if !steps.is_empty() {
            confirm_plan(
                "`down` removes minijob from this host (`minijob stop` stops a job), and would",
                steps,
            )?;
        }
    }

    let was_in_use = systemd.is_in_use(install::AGENT) || systemd.is_in_use(install::SERVER);
    let mut actions = Vec::new();
    stop(systemd, install::AGENT, &mut actions)?;
    if args.keep_tasks {
        actions.push("tasks are still running; the next agent on this node will reattach to them".to_owned());
    } else if agent_data.join("allocs").is_dir() {
        stop_local_tasks(&agent_data, &agent.docker.value)?;
        actions.push("stopped this node's tasks".to_owned());
    }
    stop(systemd, install::SERVER, &mut actions)?;
    // The agent writes this unit when it starts a container. The containers of other agents keep running.
    if !args.keep_tasks && std::fs::remove_file(Path::new("/run/systemd/system").join(TASK_SLICE)).is_ok() {
        systemd.run(&["stop", "--job-mode=ignore-dependencies", TASK_SLICE])?;
    }
    let removed = install::remove_units(Path::new("/"))
        .map_err(|cause| Error::refused(format!("cannot remove a unit: {cause}")))?;
    if !removed.is_empty() {
        systemd.run(&["daemon-reload"])?;
    }
    actions.extend(removed.iter().map(|path| format!("removed {}", path.display())));
    for data in &purge_dirs {
        let refused = |cause| Error::refused(format!("cannot remove {}: {cause}", data.display()));
        proto::fs::remove_tree(data).map_err(refused)?;
        actions.push(format!("removed {}", data.display()));
    }
    let changed = was_in_use || !removed.is_empty() || !purge_dirs.is_empty();
    let is_idle = !changed && actions.is_empty();
    let summary = if is_idle { "no services are installed; nothing changed" } else { &actions.join("\n") };
    Out::new(global).report(&serde_json::json!({"changed": changed, "done": actions}), summary)
}

/// Describes what the command would stop and delete.
fn consequences(args: &Args, host: &Host, purge_dirs: &[PathBuf]) -> Vec<String> {
    let mut steps = Vec::new();
    if !args.keep_tasks && !host.allocs.is_empty() {
        steps.push(format!("stop {}; those with local data cannot start elsewhere", host.allocs.join(", ")));
    }
    if host.has_agent {
        steps.push("stop and uninstall the agent".to_owned());
    }
    if let Some((name, members)) = &host.server {
        steps.push(format!("stop and uninstall server {name}; {}", describe_quorum(name, members)));
    }
    steps.extend(
        purge_dirs.iter().map(|dir| format!("delete {}, including all jobs and logs", dir.display())),
    );
    steps
}

fn describe_quorum(own: &str, members: &[ServerView]) -> String {
    let voters = members.iter().filter(|server| server.voter);
    let total = voters.clone().count();
    let remaining = voters.filter(|server| server.reachable && server.name != own).count();
    match total {
        0 => "it does not respond, so the effect on the quorum is unknown".to_owned(),
        _ if remaining > total / 2 => format!("{remaining} of {total} servers keep the quorum"),
        _ => format!("the cluster loses its quorum, with {remaining} of {total} servers left"),
    }
}

fn stop(systemd: Systemd<'_>, unit: &str, actions: &mut Vec<String>) -> Result<(), Error> {
    if !systemd.is_in_use(unit) {
        return Ok(());
    }
    systemd.run(&["disable", "--now", unit])?;
    actions.push(format!("stopped {unit}"));
    Ok(())
}

/// Stops all tasks on a node whose agent has exited. Starts a temporary agent without servers so that each
/// task's stop settings apply. Idempotent.
///
/// # Errors
/// `Kind::Refused` if another agent is using the data directory.
pub fn stop_local_tasks(data_dir: &Path, docker_config: &docker::Config) -> Result<(), Failure> {
    let executor_handle = daemon::executor_process::ensure(data_dir, None)?;
    runtime::multi_threaded(async {
        let refused = |cause: client::agent::StartError| Error::refused(cause.to_string());
        let drivers = daemon::agent::drivers(&executor_handle, docker_config, data_dir);
        let driver = drivers.driver.clone();
        let agent = Agent::start(Config::new(data_dir.to_owned()), driver).await.map_err(refused)?;
        // This fails only if the allocation manager has exited, and then there is nothing to stop.
        agent.stop_tasks().await.ok();
        agent.stop().await;
        client::names::shut_down(data_dir).await;
        drivers.containers.sweep(true).await;
        tokio::task::spawn_blocking(move || executor::shut_down(&executor_handle)).await.ok();
        Ok(())
    })
}
