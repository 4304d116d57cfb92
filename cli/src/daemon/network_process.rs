//! The entry point of the network process, which only the agent starts.

use std::process::ExitCode;

use network::control::Settings;

use super::logging;
use crate::global::Global;
use crate::runtime;

/// Runs the network process if the arguments describe one. Call it before any thread exists, and before the
/// command tree is built, which would stay in the process's memory.
#[must_use]
pub fn run_if_requested() -> Option<ExitCode> {
    let settings = Settings::from_arguments(std::env::args_os().skip(1))?;
    runtime::exit_on_panic();
    let level = std::env::var("RUST_LOG").unwrap_or_default();
    let init = |level: &str| logging::init(level, false, &Global::default());
    if level.is_empty() || init(&level).is_err() {
        init("info").ok();
    }
    let outcome = network::process::main(settings).inspect_err(|error| tracing::error!("{error}"));
    Some(if outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
