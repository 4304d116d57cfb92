//! Decides when the OOM kills of running attempts are reported. An exit reports the remaining ones.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::model::Oom;
use proto::time::BootTime;

/// The number of reports of an attempt that are not rate limited.
const BURST: u32 = 3;

/// The minimum time between further reports. Each one is a Raft write and takes a place in the job's event history.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The OOM kills of one attempt since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AttemptKills {
    pub count: u64,
    /// Whether the latest kill happened because the node ran out of memory.
    pub node_exhausted: bool,
}

impl AttemptKills {
    /// Describes the latest kill in a task with this memory limit.
    #[must_use]
    pub const fn circumstances(self, limit_bytes: Option<u64>) -> Oom {
        Oom { limit_bytes, node_exhausted: self.node_exhausted || limit_bytes.is_none() }
    }
}

/// The reporting state of the running attempts that have kills.
#[derive(Debug)]
pub struct OomReports<Id>(BTreeMap<Id, Progress>);

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    polled: AttemptKills,
    reported: u64,
    reports: u32,
    not_before: Option<BootTime>,
}

impl<Id> Default for OomReports<Id> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<Id: Clone + Ord> OomReports<Id> {
    /// Takes the result of a poll, and returns the kills to report now.
    ///
    /// A kill is reported one poll late, so that a kill of the main process is reported only once, as its exit.
    pub fn poll(&mut self, running: Vec<(Id, AttemptKills)>, now: BootTime) -> Vec<(Id, AttemptKills)> {
        let (known, mut due) = (std::mem::take(&mut self.0), Vec::new());
        for (id, polled) in running {
            let mut progress = known.get(&id).copied().unwrap_or_default();
            if progress.polled.count > progress.reported && progress.not_before.is_none_or(|at| now >= at) {
                due.push((id.clone(), progress.polled));
                progress.reported = progress.polled.count;
                progress.reports += 1;
                progress.not_before = (progress.reports >= BURST).then(|| now.plus(REPORT_INTERVAL));
            }
            self.0.insert(id, Progress { polled, ..progress });
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rapid_kills_are_reported_together_and_none_is_lost() {
        let mut reports = OomReports::default();
        let mut poll = |second: u64| {
            let kills = AttemptKills { count: second.min(100), node_exhausted: false };
            reports
                .poll(vec![("web", kills)], BootTime(second * 1000))
                .pop()
                .map(|(_, it)| (second, it.count))
        };
        let reported: Vec<_> = (1..300).filter_map(&mut poll).collect();
        assert_eq!(reported, [(2, 1), (3, 2), (4, 3), (64, 63), (124, 100)]);
    }

    #[test]
    fn kill_is_not_reported_if_the_attempt_exits_before_the_next_poll() {
        let mut reports = OomReports::default();
        assert_eq!(
            reports.poll(vec![("web", AttemptKills { count: 1, node_exhausted: false })], BootTime(0)),
            []
        );
        assert_eq!(reports.poll(Vec::new(), BootTime(2000)), []);
    }
}
