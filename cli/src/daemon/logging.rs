//! Sets up logging to standard error for the daemons.

use std::io::IsTerminal;

use proto::error::Error;
use tracing_subscriber::EnvFilter;

use super::journal;
use super::log_output::{Format, LogOutput};
use crate::config::logging::filter;
use crate::global::{Color, Global};
use crate::output::Paint;

/// A handle for changing the log level at run time.
pub struct LogLevelHandle(Box<dyn Fn(EnvFilter) -> bool + Send + Sync>);

impl LogLevelHandle {
    /// Sets the log level. An invalid level is ignored with a warning.
    pub fn set(&self, level: &str) {
        let changed = filter(level).is_ok_and(&self.0);
        if !changed {
            tracing::warn!("cannot apply log level `{level}`; keeping the previous level");
        }
    }
}

/// Initializes logging. A second call has no effect.
///
/// # Errors
/// Fails if the log level is invalid.
pub fn init(level: &str, json: bool, global: &Global) -> Result<LogLevelHandle, Error> {
    let builder = tracing_subscriber::fmt().with_env_filter(filter(level)?);
    // `try_init` fails if a subscriber is already installed, as happens in tests. That is harmless.
    if json {
        let builder = builder.json().with_writer(LogOutput::new(Format::Json)).with_filter_reloading();
        let handle = builder.reload_handle();
        let _ = builder.try_init();
        return Ok(LogLevelHandle(Box::new(move |filter| handle.reload(filter).is_ok())));
    }
    if journal::is_stderr() {
        let builder = builder
            .without_time()
            .with_ansi(false)
            .with_writer(LogOutput::new(Format::Journal))
            .with_filter_reloading();
        let handle = builder.reload_handle();
        let _ = builder.try_init();
        return Ok(LogLevelHandle(Box::new(move |filter| handle.reload(filter).is_ok())));
    }
    let builder = builder
        .with_ansi(use_color(global.color))
        .with_writer(LogOutput::new(Format::Text))
        .with_filter_reloading();
    let handle = builder.reload_handle();
    let _ = builder.try_init();
    Ok(LogLevelHandle(Box::new(move |filter| handle.reload(filter).is_ok())))
}

fn use_color(choice: Color) -> bool {
    let stderr = std::io::stderr();
    Paint::detect(choice, &stderr).0 && (choice == Color::Always || stderr.is_terminal())
}
