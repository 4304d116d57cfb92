//! `minijob operator snapshot`: backs up and restores the cluster state.

mod bucket;
mod file;
mod progress;
mod restore;
mod save;

use std::path::PathBuf;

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

#[derive(Debug, clap::Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum SnapshotCommand {
    /// Save the current cluster state to a file
    Save(save::Args),
    /// Upload encrypted snapshots to S3-compatible storage from now on
    Bucket(bucket::Args),
    /// Verify and summarize a snapshot file without a server
    Inspect {
        /// Snapshot file
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Restore the cluster state from a snapshot file or a bucket
    Restore(restore::Args),
}

pub(super) fn main(command: &SnapshotCommand, global: &Global) -> Result<Exit, Failure> {
    match command {
        SnapshotCommand::Save(args) => save::main(args, global),
        SnapshotCommand::Bucket(args) => bucket::main(args, global),
        SnapshotCommand::Inspect { file } => file::inspect(file, global),
        SnapshotCommand::Restore(args) => restore::main(args, global),
    }
}
