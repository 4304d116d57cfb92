//! Finds the faults that an agent does not report, because it cannot see them or hangs itself.
//!
//! `requests` compares the allocations with the verdicts of other nodes, `links` finds the nodes with a faulty network,
//! and `progress` gives a deadline to each state that waits for a node. See `docs/design/health.md`.

mod links;
mod progress;
mod requests;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::AllocId;
use proto::ingress::Verdicts;
use proto::time::Timestamp;

use crate::state::{State, WatchdogStep};

/// The steps of one decision must fit in one command.
const MAX_STEPS: usize = 200;

/// Its timers are not replicated, so a new leader starts them again.
#[derive(Clone, Debug, Default)]
pub struct Watchdog {
    first_seen: Timers,
}

type Timers = BTreeMap<(AllocId, Symptom), Timestamp>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Symptom {
    FailingRequests,
    Regression,
    NoIngress,
    Unacknowledged,
    NotStarting,
    NotStopping,
}

/// One evaluation of the state.
struct Pass<'s> {
    state: &'s State,
    verdicts: &'s Verdicts,
    now: Timestamp,
    before: &'s Timers,
    /// A symptom that a pass does not see loses its timer.
    seen: Timers,
    steps: Vec<WatchdogStep>,
}

impl Watchdog {
    /// Returns the steps that are due. Call it about once a second. It visits every allocation.
    pub fn decide(&mut self, state: &State, verdicts: &Verdicts, now: Timestamp) -> Vec<WatchdogStep> {
        let mut pass =
            Pass { state, verdicts, now, before: &self.first_seen, seen: Timers::new(), steps: Vec::new() };
        pass.watch_links();
        pass.watch_progress();
        pass.watch_requests();

        let Pass { seen, mut steps, .. } = pass;
        self.first_seen = seen;
        steps.truncate(MAX_STEPS);
        steps
    }
}

impl Pass<'_> {
    /// Notes a symptom. Returns when it began, once it has lasted for `limit`.
    fn lasting(&mut self, alloc: AllocId, symptom: Symptom, limit: Duration) -> Option<Timestamp> {
        let since = self.before.get(&(alloc, symptom)).copied().unwrap_or(self.now);
        self.seen.insert((alloc, symptom), since);
        (self.now.since(since) >= limit).then_some(since)
    }
}
