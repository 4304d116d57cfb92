//! The human-readable trace of a run.

use std::fmt::Arguments;

#[derive(Debug, Default)]
pub struct Trace {
    /// Tracing is off by default, because formatting costs more than the simulation itself.
    pub on: bool,
    pub lines: Vec<String>,
}

impl Trace {
    pub fn add(&mut self, now: u64, text: Arguments<'_>) {
        if self.on {
            self.lines.push(format!("{:>8.3} {text}", now as f64 / 1000.0));
        }
    }
}
