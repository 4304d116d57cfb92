//! Counts the OOM kills of each attempt, when the agent asks for them and at the exit.

use super::Executor;
use crate::cgroup::oom::{self, Counters, KernelLog};
use crate::clock;
use crate::protocol::OomKills;

/// A kill that was noticed longer than this before the exit of the main process did not cause that exit. A large process
/// takes seconds to release its memory.
const EXIT_WINDOW_MS: u64 = 30_000;

/// The executor's position in the host's records of OOM kills.
#[derive(Debug)]
pub(super) struct OomMonitor {
    log: KernelLog,
    /// The host's number of kills at the last two polls. A cgroup counts a kill slightly later than the host.
    host_kills: [Option<u64>; 2],
}

impl OomMonitor {
    pub(super) fn new() -> OomMonitor {
        OomMonitor { log: KernelLog::open(), host_kills: [None; 2] }
    }
}

/// The OOM kills of one attempt. Its cgroup and the kernel log can each miss some, so the higher count applies.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct OomTally {
    #[prost(message, required, tag = "1")]
    pub kills: OomKills,
    /// The number of kills in the kernel log.
    #[prost(uint64, tag = "2")]
    logged: u64,
    /// [`Counters::limit_hits`] at the latest kill.
    #[prost(uint64, tag = "3")]
    limit_hits: u64,
    /// The boot time at which the latest kill was noticed.
    #[prost(uint64, tag = "4")]
    noticed_ms: u64,
    /// The number of kills before the cgroup's counters were last reset.
    #[prost(uint64, tag = "5")]
    before_reset: u64,
}

impl OomTally {
    fn add_logged(&mut self, node_exhausted: bool, now: u64) {
        self.logged += 1;
        self.kills = OomKills { count: self.kills.count.max(self.logged), node_exhausted, ..self.kills };
        self.noticed_ms = now;
    }

    fn add_counters(&mut self, counters: Counters, now: u64) {
        let count = self.before_reset + counters.kills;
        if count > self.kills.count {
            let node_exhausted = counters.limit_hits == self.limit_hits;
            self.kills = OomKills { count, node_exhausted, ..self.kills };
            self.noticed_ms = now;
        }
        if counters.kills > 0 && self.noticed_ms == now {
            self.limit_hits = counters.limit_hits;
        }
    }

    pub(super) fn note_main_exit(&mut self, now: u64) {
        self.kills.preceded_exit |=
            self.kills.count > 0 && now.saturating_sub(self.noticed_ms) < EXIT_WINDOW_MS;
    }
}

impl Executor {
    /// Suspends the limits if they would keep the next agent from starting. That resets the counters of the cgroups.
    pub(super) fn suspend_limits(&mut self) {
        if !self.shared.cgroups.blocks_restart() {
            return;
        }
        self.poll_oom_kills();
        self.shared.cgroups.suspend_limits();
        for slot in self.by_pid.values() {
            let Some(attempt) = self.attempts.get_mut(slot).filter(|it| !it.record.external) else {
                continue;
            };
            let tally = &mut attempt.record.oom;
            (tally.before_reset, tally.limit_hits) = (tally.kills.count, 0);
            let record = attempt.record.clone();
            self.update_reaper(&record);
        }
    }

    /// Updates the tallies of all running attempts, if the host has had a kill.
    pub(super) fn poll_oom_kills(&mut self) {
        let ([before_last, last], current) = (self.oom.host_kills, oom::host_kills());
        self.oom.host_kills = [last, current];
        if current.is_none() || current != before_last {
            self.count_oom_kills(&self.by_pid.values().copied().collect::<Vec<_>>());
        }
    }

    /// Updates the tallies from the kernel log, and from the cgroups of `slots`.
    pub(super) fn count_oom_kills(&mut self, slots: &[u64]) {
        let now = clock::boot_ms();
        let mut changed = Vec::new();
        for kill in self.oom.log.new_kills(&mut self.buffer) {
            for record in self.attempts.values_mut().map(|it| &mut it.record).filter(|it| it.exit.is_none()) {
                if let Some(cgroup) = record.memory_cgroup.as_ref().filter(|cgroup| kill.is_in(cgroup)) {
                    record.oom.add_logged(!kill.is_at_limit_of(cgroup), now);
                    changed.push(record.slot);
                }
            }
        }
        for slot in slots {
            let Some(record) = self.attempts.get_mut(slot).map(|it| &mut it.record) else { continue };
            let Some(counters) = record.memory_cgroup.as_deref().and_then(Counters::read) else { continue };
            let before = record.oom;
            record.oom.add_counters(counters, now);
            changed.extend((record.oom != before).then_some(slot));
        }
        for attempt in changed.iter().filter_map(|slot| self.attempts.get(slot)) {
            self.update_reaper(&attempt.record);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kill_in_both_sources_counts_once_and_the_log_decides_its_cause() {
        let mut tally = OomTally::default();
        let seen = |tally: OomTally| (tally.kills.count, tally.kills.node_exhausted);
        tally.add_logged(true, 1);
        tally.add_counters(Counters { kills: 1, limit_hits: 1 }, 1);
        assert_eq!(seen(tally), (1, true));
        tally.add_counters(Counters { kills: 3, limit_hits: 4 }, 2);
        assert_eq!(seen(tally), (3, false));
        tally.add_counters(Counters { kills: 4, limit_hits: 4 }, 3);
        assert_eq!(seen(tally), (4, true), "the cgroup did not reach its limit again");
    }

    #[test]
    fn kills_add_up_across_a_reset_of_the_counters() {
        let kills = OomKills { count: 2, ..OomKills::default() };
        let mut tally = OomTally { kills, before_reset: 2, ..OomTally::default() };
        tally.add_counters(Counters { kills: 1, limit_hits: 1 }, 1);
        assert_eq!((tally.kills.count, tally.kills.node_exhausted), (3, false));
    }

    #[test]
    fn old_kill_does_not_explain_the_exit() {
        let mut tally = OomTally::default();
        tally.note_main_exit(0);
        assert!(!tally.kills.preceded_exit);
        tally.add_logged(false, 1000);
        tally.note_main_exit(1000 + EXIT_WINDOW_MS);
        assert!(!tally.kills.preceded_exit);
        tally.note_main_exit(2000);
        assert!(tally.kills.preceded_exit);
    }
}
