//! The traffic of the routes, as the ingress nodes report it to the leader. It is not replicated.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use proto::ids::{AllocId, NodeId};
use proto::ingress::{RouteEntry, TrafficByRoute, Verdict, Verdicts};
use tokio::time::Instant;

/// The age up to which traffic counts as recent.
const WINDOW: Duration = Duration::from_secs(120);
/// A verdict that its node has not repeated for this long no longer counts.
pub(crate) const VERDICT_LIFETIME: Duration = Duration::from_secs(3);
const MAX_VERDICT_CHARS: usize = 300;
/// Reports within this time are merged, which bounds their number.
const RESOLUTION: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct RouteTraffic(Mutex<Figures>);

#[derive(Debug, Default)]
struct Figures {
    total: TrafficByRoute,
    verdicts: BTreeMap<(AllocId, NodeId), (Instant, Verdict)>,
    recent: VecDeque<(Instant, TrafficByRoute)>,
}

impl RouteTraffic {
    /// Adds a report, and forgets the routes that no longer exist.
    pub(crate) fn record(&self, mut report: TrafficByRoute, routes: &[RouteEntry]) {
        let names: BTreeSet<String> = routes.iter().map(|entry| entry.route.name()).collect();
        report.0.retain(|name, _| names.contains(name));
        let mut figures = self.current();
        figures.total.0.retain(|name, _| names.contains(name));
        figures.total.add(&report);
        match figures.recent.back_mut().filter(|(at, _)| at.elapsed() < RESOLUTION) {
            Some((_, last)) => last.add(&report),
            None => figures.recent.push_back((Instant::now(), report)),
        }
    }

    pub(crate) fn record_verdicts(&self, node: NodeId, Verdicts(verdicts): Verdicts) {
        let mut figures = self.0.lock();
        for (alloc, mut verdict) in verdicts {
            verdict.message = verdict.message.chars().take(MAX_VERDICT_CHARS).collect();
            figures.verdicts.insert((alloc, node), (Instant::now(), verdict));
        }
    }

    /// Returns the worst current verdict on each copy.
    pub(crate) fn verdicts(&self) -> Verdicts {
        let mut figures = self.0.lock();
        figures.verdicts.retain(|_, (at, _)| at.elapsed() < VERDICT_LIFETIME);
        figures.verdicts.iter().map(|((alloc, _), (_, verdict))| (*alloc, verdict.clone())).collect()
    }

    /// Returns all traffic that was reported to this server process.
    pub(crate) fn total(&self) -> TrafficByRoute {
        self.current().total.clone()
    }

    pub(crate) fn recent(&self) -> TrafficByRoute {
        let mut sum = TrafficByRoute::default();
        self.current().recent.iter().for_each(|(_, report)| sum.add(report));
        sum
    }

    fn current(&self) -> MutexGuard<'_, Figures> {
        let mut figures = self.0.lock();
        figures.recent.retain(|(at, _)| at.elapsed() < WINDOW);
        figures
    }
}
