//! Files that are made on the node of what is known there.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::encoding::millis;

/// One such file. It is made before each start of its task, and again when what it says has changed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    /// Where, relative to the task's directory.
    pub to: String,
    /// What it is made of, see `jobspec::template`.
    pub source: String,
    /// Permission bits, at most 0o777.
    pub mode: u32,
    /// What follows for the running task when it would read otherwise.
    pub on_change: OnChange,
    /// Changes within this time are one.
    #[serde(with = "millis")]
    pub quiet: Duration,
    /// Up to this much later, each allocation at a moment of its own.
    #[serde(with = "millis")]
    pub splay: Duration,
}

/// What follows when a file would read otherwise than it does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnChange {
    /// The allocation is replaced, one of its group after another, each when the others are healthy. It keeps its old file until then.
    #[default]
    Restart,
    /// The file changes, and the task gets this signal.
    Signal(i32),
    /// The file changes, and this program runs beside the task, in its container if it is one.
    Reload(Vec<String>),
    /// The file changes.
    Nothing,
}

impl Template {
    /// 1 s.
    pub const DEFAULT_QUIET: Duration = Duration::from_secs(1);
}

impl std::fmt::Debug for Template {
    /// Leaves out the source: it is long.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "Template({}, {} bytes, {:?})", self.to, self.source.len(), self.on_change)
    }
}
