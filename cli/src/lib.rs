//! The code of the `minijob` binary: the CLI, and the daemons `server`, `agent` and `dev`.
//!
//! It is a library so that `tests/promises` can decide exit codes with the same code as the CLI.
//!
//! Without the feature `daemons`, it is only the CLI, which also builds for macOS.

// The full build checks these lints, so helpers that only the daemons use need no `cfg` of their own.
#![cfg_attr(not(feature = "daemons"), allow(dead_code, unused_imports, unused_mut, unused_variables))]

mod address;
mod api_client;
mod args;
mod commands;
mod completion;
mod config;
#[cfg(feature = "daemons")]
mod daemon;
mod exit;
mod files;
mod flags;
mod follow;
mod global;
mod habits;
mod help;
mod host;
#[cfg(feature = "daemons")]
mod install;
mod output;
mod runtime;
mod usage;

use std::process::ExitCode;

pub use commands::{FollowResult, Report};
pub use follow::{FollowState, Follower, Goal, Outcome};

/// Runs the command in the process's arguments.
///
/// It starts no async runtime: `dev` and `agent` fork the executor before any thread exists, and `version` needs
/// no runtime.
pub fn main() -> ExitCode {
    #[cfg(feature = "daemons")]
    if let Some(code) = client::artifacts::serve_if_requested() {
        return code;
    }
    #[cfg(feature = "daemons")]
    if let Some(code) = daemon::network_process::run_if_requested() {
        return code;
    }
    completion::complete_if_requested();
    let cli = match args::parse() {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    let checked = cli.flags.check().map_err(exit::Failure::from);
    match checked.and_then(|()| commands::dispatch(cli.command, &cli.global)) {
        Ok(exit) => ExitCode::from(exit.0),
        Err(failure) => {
            let (error, code) = failure.error_and_exit_code();
            if let Some(error) = error {
                output::Stderr::new(&cli.global).error(&error);
            }
            ExitCode::from(code)
        }
    }
}
