//! `minijob operator`: cluster administration.

mod key;
mod member;
mod raft;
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
    #[command(subcommand)]
    Raft(raft::RaftCommand),
    /// Resume rescheduling after a mass node loss
    #[command(subcommand)]
    Reschedule(reschedule::RescheduleCommand),
    /// List, revoke and reinstate servers and agents
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Rotate the admin token
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Save, inspect and restore backups of the cluster state
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    match &args.command {
        OperatorCommand::Settings(args) => settings::main(args, global),
        OperatorCommand::Key(args) => key::main(args, global),
        OperatorCommand::Raft(command) => raft::main(command, global),
        OperatorCommand::Reschedule(command) => reschedule::main(command, global),
        OperatorCommand::Member(command) => member::main(command, global),
        OperatorCommand::Token(command) => token::main(command, global),
        OperatorCommand::Snapshot(command) => snapshot::main(command, global),
    }
}
