//! Bounded event history per job, per node and for the cluster.

use std::sync::Arc;

use imbl::{OrdMap, Vector};
use proto::ids::{JobKey, NodeId, Revision};
use proto::model::{Event, EventKind, Severity, Subject};

use super::{Changes, State};

/// Number of cluster-wide events that are retained.
const EVENTS_OF_CLUSTER: usize = 1000;

/// The recent facts about one thing, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Recent(Vector<Arc<Event>>);

impl Recent {
    /// Keeps an event, and forgets the oldest beyond `most`.
    pub fn push(&mut self, event: Arc<Event>, most: usize) {
        self.0.push_back(event);
        self.trim(most);
    }

    /// Forgets the oldest beyond `most`.
    pub fn trim(&mut self, most: usize) {
        while self.0.len() > most {
            self.0.pop_front();
        }
    }

    /// Returns them, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
        self.0.iter()
    }
}

/// The recent facts that are about no job: one about a node is kept with the node, the rest with the cluster. Those about a job are in its record, which
/// changes with them anyway.
#[derive(Clone, Debug, Default)]
pub struct EventLog {
    nodes: OrdMap<NodeId, Recent>,
    cluster: Recent,
}

impl EventLog {
    /// Returns what is kept of a node, oldest first.
    pub fn of_node(&self, node: NodeId) -> impl Iterator<Item = &Arc<Event>> {
        self.nodes.get(&node).into_iter().flat_map(Recent::iter)
    }

    /// Forgets a node's events.
    pub fn forget_node(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    fn push(&mut self, event: Arc<Event>, most: usize) {
        match event.subject.node {
            Some(node) if event.subject.job.is_none() => {
                self.nodes.entry(node).or_default().push(event, most)
            }
            _ => self.cluster.push(event, EVENTS_OF_CLUSTER),
        }
    }
}

/// A fact without its number and time; [`State::record`] adds them.
pub(super) struct Fact {
    pub(super) kind: EventKind,
    pub(super) severity: Severity,
    pub(super) subject: Subject,
    pub(super) reason: &'static str,
    pub(super) message: String,
    pub(super) tail: String,
}

impl Fact {
    pub(super) fn info(kind: EventKind, subject: Subject, message: String) -> Self {
        Self { kind, severity: Severity::Info, subject, reason: "", message, tail: String::new() }
    }

    pub(super) fn severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    pub(super) fn reason(self, reason: &'static str) -> Self {
        Self { reason, ..self }
    }

    pub(super) fn tail(self, tail: String) -> Self {
        Self { tail, ..self }
    }
}

impl State {
    /// Returns what is kept of a job, oldest first.
    pub fn events_of_job(&self, key: &JobKey) -> impl Iterator<Item = &Arc<Event>> {
        self.jobs.get(key).into_iter().flat_map(|record| record.events.iter())
    }

    /// Returns all events that are kept, subject by subject.
    pub fn all_events(&self) -> impl Iterator<Item = &Arc<Event>> {
        let of_jobs = self.jobs.iter().flat_map(|(_, record)| record.events.iter());
        of_jobs.chain(self.events.nodes.values().flat_map(Recent::iter)).chain(self.events.cluster.iter())
    }

    /// Returns all events that are kept from after a revision, in order.
    #[must_use]
    pub fn events_after(&self, revision: Revision) -> Vec<Arc<Event>> {
        let newer = |event: &&Arc<Event>| event.revision > revision;
        let mut events: Vec<Arc<Event>> = self.all_events().filter(newer).cloned().collect();
        events.sort_by_key(|event| (event.revision, event.ordinal));
        events
    }

    /// Keeps an event with what it is about, and forgets the oldest of the same beyond `most`. One about a job that is gone is not kept: the next of its name
    /// is another. That it is gone is an event of the cluster.
    pub(super) fn keep_event(&mut self, event: Arc<Event>, most: usize) {
        match event.subject.job_key().filter(|_| event.kind != EventKind::JobPurged) {
            Some(key) => {
                if let Some(record) = self.jobs.get_mut(&key) {
                    record.events.push(event, most);
                }
            }
            None => self.events.push(event, most),
        }
    }

    /// Forgets the oldest events of every job and node beyond `most`.
    pub(super) fn trim_events(&mut self, most: usize) {
        let long = self.jobs.iter().filter(|(_, record)| record.events.0.len() > most);
        let long: Vec<JobKey> = long.map(|(key, _)| key.clone()).collect();
        for key in long {
            if let Some(record) = self.jobs.get_mut(&key) {
                record.events.trim(most);
            }
        }
        let nodes: Vec<NodeId> = self.events.nodes.keys().copied().collect();
        for node in nodes {
            if let Some(recent) = self.events.nodes.get_mut(&node) {
                recent.trim(most);
            }
        }
    }

    /// Numbers a fact, keeps it and tells the watchers.
    pub(super) fn record(&mut self, changes: &mut Changes, fact: Fact) {
        let event = Arc::new(Event {
            revision: self.revision,
            ordinal: u32::try_from(changes.events.len()).unwrap_or(u32::MAX),
            time: self.now,
            kind: fact.kind,
            severity: fact.severity,
            subject: fact.subject,
            reason: fact.reason.to_owned(),
            message: fact.message,
            tail: fact.tail,
        });
        self.keep_event(event.clone(), self.settings.events_per_subject);
        changes.events.push(event);
    }
}
