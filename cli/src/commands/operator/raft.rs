//! `minijob operator raft`: removes servers, and continues with one after the permanent loss of the quorum.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;

use proto::api::cluster::RemoveServer;
use proto::error::Error;
use proto::time::now;
#[cfg(feature = "daemons")]
use server::recovery::Survivor;
use server_core::membership::recovery::{Contact, OtherServer};

use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, ago, count, terminal};
use crate::{api_client, config, runtime};

const EXAMPLES: &str = "\
Examples:
  minijob server members           List the servers
  minijob operator raft remove s3  Remove a permanently lost server
  minijob operator raft recover    Continue with this server after most are lost";

const CONSEQUENCES: &str = "\
Changes that only the removed servers had stored are lost. Allocations from such changes keep running, and
`alloc_unknown` events report them. Changes that this server had stored but not yet confirmed take effect.
Running tasks are not restarted. Fenced tasks, such as singletons, stop while there is no quorum and start
again after the recovery. The removed servers can rejoin only with empty data directories.
Continue only if the unreachable servers are permanently lost, and not merely cut off by the network.";

#[derive(Debug, clap::Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum RaftCommand {
    /// Remove a server from the cluster
    ///
    /// The server can only rejoin with an empty data directory.
    Remove {
        /// Server name or ID
        #[arg(value_name = "SERVER")]
        server: String,
    },
    /// Recover from the permanent loss of a majority of the servers
    ///
    /// Run this on a surviving server's host, whether the server is running or stopped. That server becomes a
    /// cluster of one with the same jobs, nodes, tokens and certificates. Running tasks are not restarted.
    /// Changes that only the lost servers had stored are lost.
    #[cfg(feature = "daemons")]
    Recover(RecoverArgs),
}

#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// Data directory of the server [default: the same as for `minijob server`]
    #[arg(long, env = "MINIJOB_DATA_DIR", value_name = "DIR", hide_env_values = true)]
    pub data_dir: Option<PathBuf>,
    /// Configuration file of the server [default: /etc/minijob/server.yml, if it exists]
    #[arg(long, env = "MINIJOB_CONFIG", value_name = "FILE", hide_env_values = true)]
    pub config: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

pub(super) fn main(command: &RaftCommand, global: &Global) -> Result<Exit, Failure> {
    let server = match command {
        RaftCommand::Remove { server } => server,
        #[cfg(feature = "daemons")]
        RaftCommand::Recover(args) => return recover(args, global),
    };
    let result = api_client::send(global, &RemoveServer { name: server.clone() })?;
    let summary = if result.changed {
        format!("{server}: removed; stop it if it is still running")
    } else {
        format!("{server}: nothing changed, it is not a server of this cluster")
    };
    Out::new(global).report(&result, &summary)
}

/// # Errors
/// See [`Survivor`]. Fails with `Kind::Refused` if the recovery is not confirmed.
#[cfg(feature = "daemons")]
fn recover(args: &RecoverArgs, global: &Global) -> Result<Exit, Failure> {
    let data_dir = match &args.data_dir {
        Some(dir) => dir.clone(),
        None => config::server::data_dir(args.config.as_deref())?,
    };
    runtime::single_threaded(async {
        let survivor = Survivor::open(&data_dir).await?;
        let others = survivor.check().await?;
        // A closed standard error is not a reason to refuse.
        let _ = writeln!(io::stderr(), "{}", crate::output::sanitize(&describe(&survivor, &others)));
        if !args.yes {
            confirm()?;
            // A server may have returned in the meantime.
            survivor.check().await?;
        }
        let (name, was_running) = (survivor.name().to_owned(), survivor.was_running());
        survivor.recover()?;
        let removed: Vec<_> = others.iter().map(|other| &other.name).collect();
        let next = if was_running { "it is starting again" } else { "start it with its usual configuration" };
        let document = serde_json::json!({ "server": name, "removed": removed, "running": was_running });
        Out::new(global).print(&document, |out| {
            out.line(&format!("recovered: {name} is now the only server; {next}"))?;
            out.line("to tolerate failures again, start two servers with empty data directories and --join")
        })
    })
}

#[cfg(feature = "daemons")]
fn describe(survivor: &Survivor, others: &[OtherServer]) -> String {
    let state = survivor.state();
    let removed = others.iter().map(|OtherServer { name, addr, contact, .. }| match contact {
        Contact::Unreachable(reason) => format!("  {name} at {addr}: unreachable ({reason})\n"),
        _ => format!("  {name} at {addr}: running without newer data; it will stop\n"),
    });
    format!(
        "Server {} has {} and {}, last changed {}. The recovery removes these servers:\n{}{CONSEQUENCES}",
        survivor.name(),
        count(state.jobs.len(), "job"),
        count(state.nodes.iter().count(), "node"),
        ago(now(), state.now),
        removed.collect::<String>()
    )
}

fn confirm() -> Result<(), Error> {
    let refused = Error::refused("the cluster was not recovered");
    if !io::stdin().is_terminal() {
        return Err(refused.hint("pass `--yes` to confirm"));
    }
    let answer = terminal::ask("type `recover` to confirm: ");
    if answer.as_deref() == Some("recover") { Ok(()) } else { Err(refused) }
}
