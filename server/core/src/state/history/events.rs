//! Bounded event history per job, per node and for the cluster.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, Vector};
use proto::ids::{JobKey, NodeId};
use proto::model::{Event, EventKind, Reason, Severity, Subject};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::codec::rows;
use crate::state::table::for_each_value;
use crate::state::{Changes, State};

/// Number of cluster-wide events that are retained.
const MAX_CLUSTER_EVENTS: usize = 1000;

/// How long an important event is retained after newer events have displaced it.
const IMPORTANT_RETENTION: Duration = Duration::from_hours(30 * 24);
/// The most such events of one subject.
const MAX_IMPORTANT: usize = 1000;
/// Of the events with the same kind and reason, this many are retained per [`REPEAT_PERIOD`]. A crash loop would
/// otherwise use the whole limit in a few hours.
const MAX_REPEATS: usize = 5;
const REPEAT_PERIOD: Duration = Duration::from_secs(600);

/// The retained events of one subject, oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RecentEvents {
    /// The [important](Event::is_important) events from before `latest`, without their output.
    #[serde(with = "rows")]
    older: Vector<Arc<Event>>,
    #[serde(with = "rows")]
    latest: Vector<Arc<Event>>,
}

impl RecentEvents {
    /// Appends an event, and trims the history to `limit`.
    pub fn push(&mut self, event: Arc<Event>, limit: usize) {
        // The age counts from the previous event, so that one event with a wrong time deletes nothing.
        let now = self.latest.back().map_or(event.time, |last| last.time.min(event.time));
        while self.older.front().is_some_and(|oldest| now.since(oldest.time) > IMPORTANT_RETENTION) {
            self.older.pop_front();
        }
        self.latest.push_back(event);
        self.trim(limit);
    }

    /// Drops the routine events before the latest `limit` events.
    pub fn trim(&mut self, limit: usize) {
        while self.latest.len() > limit {
            if let Some(event) = self.latest.pop_front().filter(|event| event.is_important()) {
                self.retain_important(event);
            }
        }
    }

    fn retain_important(&mut self, event: Arc<Event>) {
        let close = self.older.iter().rev().take_while(|it| event.time.since(it.time) < REPEAT_PERIOD);
        let repeats = close.filter(|it| (it.kind, it.reason) == (event.kind, event.reason));
        if repeats.count() >= MAX_REPEATS {
            return;
        }
        self.older.push_back(Arc::new(Event { tail: String::new(), ..Arc::unwrap_or_clone(event) }));
        if self.older.len() > MAX_IMPORTANT {
            // The most frequent kind loses its oldest event, so crashes do not displace deployments.
            let mut kinds = BTreeMap::new();
            for (index, event) in self.older.iter().enumerate() {
                kinds.entry(event.kind).or_insert((0, index)).0 += 1;
            }
            self.older.remove(kinds.into_values().max().map_or(0, |(_, oldest)| oldest));
        }
    }

    pub(in crate::state) fn for_each_time(&mut self, visit: &mut impl FnMut(&mut Timestamp)) {
        let events = self.older.iter_mut().chain(self.latest.iter_mut());
        events.for_each(|event| visit(&mut Arc::make_mut(event).time));
    }

    /// Returns the events, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
        self.older.iter().chain(&self.latest)
    }
}

/// The recent events of each node and of the cluster. Job events are stored in the job record, which the same
/// commands modify anyway.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct EventLog {
    #[serde(with = "rows")]
    nodes: OrdMap<NodeId, RecentEvents>,
    cluster: RecentEvents,
}

impl EventLog {
    /// Returns the retained events of a node, oldest first.
    pub fn of_node(&self, node: NodeId) -> impl Iterator<Item = &Arc<Event>> {
        self.nodes.get(&node).into_iter().flat_map(RecentEvents::iter)
    }

    pub fn remove_node(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    pub(in crate::state) fn for_each_time(&mut self, visit: &mut impl FnMut(&mut Timestamp)) {
        for_each_value(&mut self.nodes, |recent| recent.for_each_time(visit));
        self.cluster.for_each_time(visit);
    }

    fn push(&mut self, event: Arc<Event>, limit: usize) {
        match event.subject.node {
            Some(node) if event.subject.job.is_none() => {
                self.nodes.entry(node).or_default().push(event, limit)
            }
            _ => self.cluster.push(event, MAX_CLUSTER_EVENTS),
        }
    }
}

/// An event without its revision, ordinal and time, which [`State::record`] adds.
pub(in crate::state) struct EventDraft {
    pub(in crate::state) kind: EventKind,
    pub(in crate::state) severity: Severity,
    pub(in crate::state) subject: Subject,
    pub(in crate::state) reason: Reason,
    pub(in crate::state) message: String,
    pub(in crate::state) tail: String,
}

impl EventDraft {
    pub(in crate::state) fn info(kind: EventKind, subject: Subject, message: String) -> Self {
        Self { kind, severity: Severity::Info, subject, reason: Reason::None, message, tail: String::new() }
    }

    pub(in crate::state) fn warning(kind: EventKind, subject: Subject, message: String) -> Self {
        Self::info(kind, subject, message).severity(Severity::Warning)
    }

    pub(in crate::state) fn critical(kind: EventKind, subject: Subject, message: String) -> Self {
        Self::info(kind, subject, message).severity(Severity::Critical)
    }

    pub(in crate::state) fn severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    pub(in crate::state) fn reason(self, reason: impl Into<Reason>) -> Self {
        Self { reason: reason.into(), ..self }
    }

    pub(in crate::state) fn tail(self, tail: String) -> Self {
        Self { tail, ..self }
    }
}

impl State {
    /// Returns the retained events of a job, oldest first.
    pub fn events_of_job(&self, key: &JobKey) -> impl Iterator<Item = &Arc<Event>> {
        self.jobs.get(key).into_iter().flat_map(|record| record.events.iter())
    }

    /// Returns all retained events, grouped by subject.
    pub fn all_events(&self) -> impl Iterator<Item = &Arc<Event>> {
        let of_jobs = self.jobs.values().flat_map(|record| record.events.iter());
        let of_nodes = self.events.nodes.values().flat_map(RecentEvents::iter);
        of_jobs.chain(of_nodes).chain(self.events.cluster.iter())
    }

    /// Stores an event with its subject.
    ///
    /// Events of a removed job are dropped, so that a new job with the same name does not inherit them. The
    /// purge event itself is stored as a cluster event.
    fn store_event(&mut self, event: Arc<Event>) {
        let limit = self.settings.events_per_subject;
        match event.subject.job_key().filter(|_| event.kind != EventKind::JobPurged) {
            Some(key) => {
                if let Some(record) = self.jobs.get_mut(&key) {
                    record.track_disruption(&event);
                    record.events.push(event, limit);
                }
            }
            None => self.events.push(event, limit),
        }
    }

    pub(in crate::state) fn trim_events(&mut self, limit: usize) {
        for key in self.jobs.keys_where(|record| record.events.latest.len() > limit) {
            if let Some(record) = self.jobs.get_mut(&key) {
                record.events.trim(limit);
            }
        }
        for_each_value(&mut self.events.nodes, |recent| recent.trim(limit));
    }

    /// Assigns an event its revision, ordinal and time, stores it, and adds it to `changes`.
    pub(in crate::state) fn record(&mut self, changes: &mut Changes, draft: EventDraft) {
        let EventDraft { kind, severity, subject, reason, message, tail } = draft;
        let ordinal = u32::try_from(changes.events.len()).unwrap_or(u32::MAX);
        let Self { revision, now: time, .. } = *self;
        let event =
            Arc::new(Event { revision, ordinal, time, kind, severity, subject, reason, message, tail });
        self.store_event(event.clone());
        changes.events.push(event);
    }
}

/// Joins the first `max` names and counts the others, such as `n1, n2 and 3 more`.
#[must_use]
pub fn list_some(names: &[impl Borrow<str>], max: usize) -> String {
    match names.len().saturating_sub(max) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..max].join(", ")),
    }
}

/// Returns at most the last `ALERT_TAIL_BYTES` of task output, starting at a line boundary if possible.
pub(crate) fn truncate_tail(tail: &str) -> &str {
    let tail = tail.trim_end();
    let from = tail.ceil_char_boundary(tail.len().saturating_sub(proto::model::ALERT_TAIL_BYTES));
    let cut = &tail[from..];
    if from == 0 { cut } else { cut.split_once('\n').map_or(cut, |(_, rest)| rest) }
}

#[cfg(test)]
mod tests {
    use proto::ids::Revision;
    use proto::model::ALERT_TAIL_BYTES;

    use super::*;

    #[test]
    fn truncated_tail_starts_at_a_line_boundary() {
        let long = format!("{}\nlast é\n", "x".repeat(ALERT_TAIL_BYTES));
        assert_eq!(truncate_tail(&long), "last é");
        assert_eq!(truncate_tail("one\ntwo\n"), "one\ntwo");
        assert!(truncate_tail(&"é".repeat(ALERT_TAIL_BYTES)).len() <= ALERT_TAIL_BYTES);
    }

    #[test]
    fn deployment_outlasts_routine_events_and_a_crash_loop_for_thirty_days() {
        let event = |kind, severity, minute: u64| {
            let (subject, message, tail) = Default::default();
            let (revision, time) = (Revision(minute), Timestamp(minute * 60_000));
            Arc::new(Event {
                revision,
                ordinal: 0,
                time,
                kind,
                severity,
                subject,
                reason: Reason::None,
                message,
                tail,
            })
        };
        let mut events = RecentEvents::default();
        events.push(event(EventKind::JobUpdated, Severity::Info, 0), 10);
        for minute in 1..3000 {
            events.push(event(EventKind::TaskExited, Severity::Warning, minute), 10);
            events.push(event(EventKind::TaskStarted, Severity::Info, minute), 10);
        }
        assert_eq!(
            (events.older[0].kind, events.iter().count()),
            (EventKind::JobUpdated, MAX_IMPORTANT + 10)
        );
        assert!(
            events.older[1].revision.0 < 3000 - 24 * 60 && events.iter().is_sorted_by_key(|it| it.revision)
        );
        (1..3).for_each(|more| {
            events.push(event(EventKind::TaskStarted, Severity::Info, 30 * 24 * 60 + more), 10)
        });
        assert_eq!(events.older[0].kind, EventKind::TaskExited);
    }
}
