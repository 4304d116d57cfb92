//! `minijob operator`: cluster administration.

mod key;
mod member;
mod raft;
mod recover;
mod reschedule;
mod settings;
mod snapshot;
mod token;

use crate::exit::{Exit, Failure};
use crate::global::Global;

const EXAMPLES: &str = "\
Examples:
  minijob operator settings                       List all settings
  minijob operator settings get node_timeout
  minijob operator settings set node_timeout=30s job_history_limit=20
  minijob operator settings set node_timeout=default
  minijob operator key /etc/minijob/cluster.key   Generate a cluster key
  minijob operator member revoke vm7              Revoke an agent or a server
  minijob operator token rotate                   Replace the admin token
  minijob operator snapshot save before.snapshot  Back up the cluster state";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    pub command: OperatorCommand,
}

#[derive(Debug, clap::Subcommand)]
pub enum OperatorCommand {
    /// Show or change cluster settings without a restart
    Settings(settings::Args),
    /// Generate or rotate the cluster key
    Key(key::Args),
    /// Remove servers, or recover from a loss of quorum
    Raft(raft::Args),
    /// Resume rescheduling after a mass node loss
    Reschedule(reschedule::Args),
    /// List, revoke and reinstate servers and agents
    Member(member::Args),
    /// Rotate the admin token
    Token(token::Args),
    /// Save, inspect and restore backups of the cluster state
    Snapshot(snapshot::Args),
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    match &args.command {
        OperatorCommand::Settings(args) => settings::main(args, global),
        OperatorCommand::Key(args) => key::main(args, global),
        OperatorCommand::Raft(args) => raft::main(args, global),
        OperatorCommand::Reschedule(args) => reschedule::main(args, global),
        OperatorCommand::Member(args) => member::main(args, global),
        OperatorCommand::Token(args) => token::main(args, global),
        OperatorCommand::Snapshot(args) => snapshot::main(args, global),
    }
}
