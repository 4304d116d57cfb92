//! `minijob operator snapshot`: the whole state, as a file.

mod file;
mod inspect; // what a file holds
mod progress; // how far it is
mod restore; // a file becomes the state
mod save; // the state becomes a file

use crate::exit::{Exit, Failure};
use crate::global::Global;

const EXAMPLES: &str = "\
Examples:
  minijob operator snapshot save before-upgrade.snapshot
  minijob operator snapshot inspect before-upgrade.snapshot
  minijob operator snapshot restore before-upgrade.snapshot

A snapshot holds jobs with their variables and history, nodes, allocations and settings: keep it where nobody else reads it. The
cluster's key and its tokens are not in it. `snapshots:` in server.yml lets the servers take one from time to time.";

/// What `operator snapshot` is asked.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// What to do
    #[command(subcommand)]
    pub what: What,
}

/// What can be done.
#[derive(Debug, clap::Subcommand)]
pub enum What {
    /// Writes the state of this moment into a file
    Save(save::Args),
    /// Shows what a file holds, and checks every byte of it; asks no server
    Inspect(inspect::Args),
    /// Makes what a file holds the state of the cluster
    Restore(restore::Args),
}

/// Runs the command.
///
/// # Errors
/// The server's refusal, and what is wrong with the file.
pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    match &args.what {
        What::Save(args) => save::main(args, global),
        What::Inspect(args) => inspect::main(args, global),
        What::Restore(args) => restore::main(args, global),
    }
}
