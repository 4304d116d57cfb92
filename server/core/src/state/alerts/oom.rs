//! The recent OOM kills of a job, for its status and its memory alert. They outlast their allocations.

use std::time::Duration;

use proto::ids::{AllocId, NodeId};
use proto::model::OomKills;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::{Alloc, State};

/// A series of kills ends after this time without a further one.
const QUIET_PERIOD: Duration = Duration::from_mins(10);

/// The OOM kills in one task of a group that had the same circumstances and followed each other closely.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OomSeries {
    pub group: String,
    pub task: String,
    pub kills: OomKills,
    /// When the servers learned of the first kill.
    pub since: Timestamp,
    /// When the servers learned of the latest kill. The following fields describe that kill.
    pub last_at: Timestamp,
    pub alloc: AllocId,
    pub alloc_name: String,
    pub node: NodeId,
    /// Whether every kill was also the reason of an exit.
    pub has_only_exits: bool,
}

impl OomSeries {
    #[must_use]
    pub fn is_ongoing(&self, now: Timestamp) -> bool {
        now.since(self.last_at) < QUIET_PERIOD
    }

    /// Describes the kills, such as `task api of web.0 on n1: the kernel killed a process: ...`.
    #[must_use]
    pub fn describe(&self, node: &str) -> String {
        format!("task {} of {} on {node}: {}", self.task, self.alloc_name, self.kills)
    }
}

impl State {
    /// Adds kills to their series. A job keeps the ongoing series, and the latest one of each running task.
    pub(in crate::state) fn track_oom_kills(
        &mut self,
        alloc: &Alloc,
        task: &str,
        kills: OomKills,
        is_exit: bool,
    ) {
        let now = self.now;
        let Some(record) = self.jobs.get_mut(&alloc.job) else { return };
        let is_of_task = |it: &OomSeries| *it.group == *alloc.group && it.task == task;
        let is_kept =
            |it: &OomSeries| it.is_ongoing(now) || (!is_of_task(it) && record.live.contains(&it.alloc));
        record.oom_series.retain(is_kept);
        let position = record.oom_series.iter().position(|it| is_of_task(it) && it.kills.last == kills.last);
        let before = position.map(|position| record.oom_series.remove(position));
        let count = kills.count.saturating_add(before.as_ref().map_or(0, |it| it.kills.count));
        record.oom_series.push(OomSeries {
            group: alloc.group.to_string(),
            task: task.to_owned(),
            kills: OomKills { count, ..kills },
            since: before.as_ref().map_or(now, |it| it.since),
            last_at: now,
            alloc: alloc.id,
            alloc_name: alloc.name(),
            node: alloc.node,
            has_only_exits: is_exit && before.is_none_or(|it| it.has_only_exits),
        });
    }
}
