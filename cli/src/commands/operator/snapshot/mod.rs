//! `minijob operator snapshot`: backs up and restores the cluster state.

mod file;
mod inspect;
mod progress;
mod restore;
mod save;

use crate::exit::{Exit, Failure};
use crate::global::Global;

const EXAMPLES: &str = "\
Examples:
  minijob operator snapshot save before-upgrade.snapshot
  minijob operator snapshot inspect before-upgrade.snapshot
  minijob operator snapshot restore before-upgrade.snapshot

A snapshot contains jobs with their variables and history, nodes, allocations
and settings, so store it securely. It does not contain the cluster key or
tokens. To take snapshots periodically, set `snapshots:` in server.yml.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    pub command: SnapshotCommand,
}

#[derive(Debug, clap::Subcommand)]
pub enum SnapshotCommand {
    /// Save the current cluster state to a file
    Save(save::Args),
    /// Verify and summarize a snapshot file without a server
    Inspect(inspect::Args),
    /// Restore the cluster state from a snapshot file
    Restore(restore::Args),
}

pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    match &args.command {
        SnapshotCommand::Save(args) => save::main(args, global),
        SnapshotCommand::Inspect(args) => inspect::main(args, global),
        SnapshotCommand::Restore(args) => restore::main(args, global),
    }
}
