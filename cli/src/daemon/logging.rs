//! What daemons say, on standard error.

use std::io::IsTerminal;

use proto::error::Error;
use tracing_subscriber::EnvFilter;

use super::journal::{self, Journal};
use crate::config::logging::filter;
use crate::global::{Color, Global};
use crate::output::Paint;

/// Changes what is logged by the running process.
pub struct Levels(Box<dyn Fn(EnvFilter) -> bool + Send + Sync>);

impl Levels {
    /// Logs by this level from now on; one that is none changes nothing.
    pub fn set(&self, level: &str) {
        let changed = filter(level).is_ok_and(&self.0);
        if !changed {
            tracing::warn!("what is logged stays as it was: `{level}` cannot be taken over");
        }
    }
}

/// Begins to log. A second call changes nothing.
///
/// # Errors
/// When the log level is invalid.
pub fn init(level: &str, json: bool, global: &Global) -> Result<Levels, Error> {
    let builder = tracing_subscriber::fmt().with_env_filter(filter(level)?).with_writer(std::io::stderr);
    // A second subscriber in one process (tests) is refused by the library, and the first one is as good.
    if json {
        let builder = builder.json().with_filter_reloading();
        let handle = builder.reload_handle();
        let _ = builder.try_init();
        return Ok(Levels(Box::new(move |filter| handle.reload(filter).is_ok())));
    }
    if journal::is_stderr() {
        let builder = builder.without_time().with_ansi(false).with_writer(Journal).with_filter_reloading();
        let handle = builder.reload_handle();
        let _ = builder.try_init();
        return Ok(Levels(Box::new(move |filter| handle.reload(filter).is_ok())));
    }
    let builder = builder.with_ansi(coloured(global.color)).with_filter_reloading();
    let handle = builder.reload_handle();
    let _ = builder.try_init();
    Ok(Levels(Box::new(move |filter| handle.reload(filter).is_ok())))
}

fn coloured(wish: Color) -> bool {
    let stderr = std::io::stderr();
    Paint::of(wish, &stderr).0 && (wish == Color::Always || stderr.is_terminal())
}
