//! Bounded event history per job, per node and for the cluster.

use std::sync::Arc;

use imbl::{OrdMap, Vector};
use proto::ids::{JobKey, NodeId, Revision};
use proto::model::{Event, EventKind, Reason, Severity, Subject};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::codec::rows;
use super::{Changes, State};

/// Number of cluster-wide events that are retained.
const MAX_CLUSTER_EVENTS: usize = 1000;

/// The recent events of one subject, oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RecentEvents(#[serde(with = "rows")] Vector<Arc<Event>>);

impl RecentEvents {
    /// Appends an event and drops the oldest events beyond `limit`.
    pub fn push(&mut self, event: Arc<Event>, limit: usize) {
        self.0.push_back(event);
        self.trim(limit);
    }

    /// Drops the oldest events beyond `limit`.
    pub fn trim(&mut self, limit: usize) {
        while self.0.len() > limit {
            self.0.pop_front();
        }
    }

    pub(super) fn for_each_time(&mut self, visit: &mut impl FnMut(&mut Timestamp)) {
        self.0.iter_mut().for_each(|event| visit(&mut Arc::make_mut(event).time));
    }

    /// Returns the events, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
        self.0.iter()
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

    pub(super) fn for_each_time(&mut self, visit: &mut impl FnMut(&mut Timestamp)) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.nodes.entry(node).or_default().for_each_time(visit);
        }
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
pub(super) struct EventDraft {
    pub(super) kind: EventKind,
    pub(super) severity: Severity,
    pub(super) subject: Subject,
    pub(super) reason: Reason,
    pub(super) message: String,
    pub(super) tail: String,
}

impl EventDraft {
    pub(super) fn info(kind: EventKind, subject: Subject, message: String) -> Self {
        Self { kind, severity: Severity::Info, subject, reason: Reason::None, message, tail: String::new() }
    }

    pub(super) fn severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    pub(super) fn reason(self, reason: impl Into<Reason>) -> Self {
        Self { reason: reason.into(), ..self }
    }

    pub(super) fn tail(self, tail: String) -> Self {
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
        let of_jobs = self.jobs.iter().flat_map(|(_, record)| record.events.iter());
        of_jobs
            .chain(self.events.nodes.values().flat_map(RecentEvents::iter))
            .chain(self.events.cluster.iter())
    }

    /// Returns the retained events that are newer than `revision`, in order.
    #[must_use]
    pub fn events_after(&self, revision: Revision) -> Vec<Arc<Event>> {
        let newer = |event: &&Arc<Event>| event.revision > revision;
        let mut events: Vec<Arc<Event>> = self.all_events().filter(newer).cloned().collect();
        events.sort_by_key(|event| (event.revision, event.ordinal));
        events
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

    /// Trims the history of every job and node to `limit` events.
    pub(super) fn trim_events(&mut self, limit: usize) {
        let long = self.jobs.iter().filter(|(_, record)| record.events.0.len() > limit);
        let long: Vec<JobKey> = long.map(|(key, _)| key.clone()).collect();
        for key in long {
            if let Some(record) = self.jobs.get_mut(&key) {
                record.events.trim(limit);
            }
        }
        let nodes: Vec<NodeId> = self.events.nodes.keys().copied().collect();
        for node in nodes {
            if let Some(recent) = self.events.nodes.get_mut(&node) {
                recent.trim(limit);
            }
        }
    }

    /// Assigns an event its revision, ordinal and time, stores it, and adds it to `changes`.
    pub(super) fn record(&mut self, changes: &mut Changes, draft: EventDraft) {
        let event = Arc::new(Event {
            revision: self.revision,
            ordinal: u32::try_from(changes.events.len()).unwrap_or(u32::MAX),
            time: self.now,
            kind: draft.kind,
            severity: draft.severity,
            subject: draft.subject,
            reason: draft.reason,
            message: draft.message,
            tail: draft.tail,
        });
        self.store_event(event.clone());
        changes.events.push(event);
    }
}

/// Returns at most the last `ALERT_TAIL_BYTES` of task output, starting at a line boundary if possible.
pub(crate) fn truncate_tail(tail: &str) -> &str {
    let tail = tail.trim_end();
    let mut from = tail.len().saturating_sub(proto::model::ALERT_TAIL_BYTES);
    while !tail.is_char_boundary(from) {
        from += 1;
    }
    let cut = &tail[from..];
    if from == 0 { cut } else { cut.split_once('\n').map_or(cut, |(_, rest)| rest) }
}

#[cfg(test)]
mod tests {
    use proto::model::ALERT_TAIL_BYTES;

    use super::truncate_tail;

    #[test]
    fn truncated_tail_starts_at_a_line_boundary() {
        let long = format!("{}\nlast é\n", "x".repeat(ALERT_TAIL_BYTES));
        assert_eq!(truncate_tail(&long), "last é");
        assert_eq!(truncate_tail("one\ntwo\n"), "one\ntwo");
        assert!(truncate_tail(&"é".repeat(ALERT_TAIL_BYTES)).len() <= ALERT_TAIL_BYTES);
    }
}
