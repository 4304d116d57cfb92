//! Templates: files and environment variables that the agent renders on the node.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::encoding::millis;

/// Text that is rendered before each start of its task, and again whenever its content would change.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    /// The destination, relative to the task directory, or an absolute path in a container. `None` if the output sets
    /// environment variables instead.
    pub to: Option<String>,
    /// The template text. See `jobspec::template`.
    pub source: String,
    /// Permission bits, at most 0o777.
    pub mode: u32,
    /// The action to take for a running task when the rendered content changes.
    pub on_change: OnChange,
    /// Changes within this time are combined into one.
    #[serde(with = "millis")]
    pub debounce: Duration,
    /// Maximum additional delay, which differs per allocation so that allocations do not all react at once.
    #[serde(with = "millis")]
    pub splay: Duration,
}

/// The action to take when the rendered content of a template changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnChange {
    /// Replace the group's allocations according to its update policy. An allocation keeps its old file until
    /// it is replaced.
    #[default]
    Restart,
    /// Update the file and send this signal to the task.
    Signal(i32),
    /// Update the file and run this command in the task's environment or container.
    Reload(Vec<String>),
    /// Only update the file.
    Nothing,
}

impl Template {
    pub const DEFAULT_DEBOUNCE: Duration = Duration::from_secs(1);
}

impl std::fmt::Debug for Template {
    /// Omits the source, which may be long.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "Template({:?}, {} bytes, {:?})", self.to, self.source.len(), self.on_change)
    }
}
