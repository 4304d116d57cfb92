//! Kills by the kernel's out-of-memory (OOM) killer.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ExitReason, TaskStatus};
use crate::units::show_size;

/// The circumstances of an OOM kill.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Oom {
    /// The task's memory limit. Null if it has none.
    pub limit_bytes: Option<u64>,
    /// Whether the node, or a cgroup that contains the task's cgroup, ran out of memory. A higher limit for the task
    /// does not help in that case.
    pub node_exhausted: bool,
}

impl fmt::Display for Oom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.limit_bytes.map(show_size), self.node_exhausted) {
            (Some(limit), false) => write!(f, "out of memory at the task's limit of {limit}"),
            (Some(limit), true) => write!(f, "the node ran out of memory (the task's limit is {limit})"),
            (None, _) => f.write_str("the node ran out of memory (the task has no limit)"),
        }
    }
}

/// A number of OOM kills in one task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OomKills {
    /// The number of killed processes.
    pub count: u64,
    /// The circumstances of the latest kill.
    pub last: Oom,
}

impl fmt::Display for OomKills {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.count {
            1 => write!(f, "the kernel killed a process: {}", self.last),
            count => write!(f, "the kernel killed {count} processes: {}", self.last),
        }
    }
}

impl TaskStatus {
    /// Returns the OOM kills since the status `earlier`.
    #[must_use]
    pub fn oom_kills_since(&self, earlier: Option<&Self>) -> Option<OomKills> {
        let (kills, known) = (self.oom_kills?, earlier.and_then(|it| it.oom_kills).map_or(0, |it| it.count));
        (kills.count > known).then(|| OomKills { count: kills.count - known, ..kills })
    }

    /// Like [`Self::oom_kills_since`], but without the kill that a new exit has as its reason.
    #[must_use]
    pub fn oom_kills_besides_exit(&self, earlier: Option<&Self>) -> Option<OomKills> {
        let kills = self.oom_kills_since(earlier)?;
        let exit =
            self.last_exit.as_ref().filter(|_| earlier.is_none_or(|it| it.last_exit != self.last_exit));
        let count = kills.count - u64::from(exit.is_some_and(|it| matches!(it.reason, ExitReason::Oom(_))));
        (count > 0).then_some(OomKills { count, ..kills })
    }
}
