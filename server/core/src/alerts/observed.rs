//! The leader's in-memory record of which subjects have a problem, and since when.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::JobKey;
use proto::model::{AlertSubject, Reason};
use proto::time::Timestamp;

use super::conditions::{Condition, Finding, SubjectStatus, evaluate_cluster, evaluate_job, subject_of_job};
use super::maintenance::SETTLE_TIME;
use crate::health::starting_runs;
use crate::state::State;

/// The latest evaluation of every subject that has a problem or an open alert. It is the input of [`super::routing::decide`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observed {
    /// Current problems, by subject.
    pub firing: BTreeMap<AlertSubject, Condition>,
    /// Subjects that are starting or unreachable. Their alerts neither fire nor resolve.
    pub unknown: BTreeSet<AlertSubject>,
    /// Subjects that have recovered and still have an open alert.
    pub resolved: BTreeMap<AlertSubject, Resolved>,
    /// One-time notifications, such as a task start.
    pub one_shots: Vec<Condition>,
    /// Jobs that can get a problem without an event, such as a held schedule or an overdue run.
    pub watched: BTreeSet<JobKey>,
    /// The names of the nodes that share a host with one of several servers.
    pub server_nodes: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// When the recovery was first observed.
    pub since: Timestamp,
    /// A [final](Reason::is_final) reason, or `None` if the subject runs and could fail again.
    pub reason: Reason,
}

impl Observed {
    /// Returns the jobs whose status can change with time alone, without an event.
    pub fn jobs_to_recheck(&self) -> impl Iterator<Item = JobKey> {
        let subjects = self.firing.keys().chain(&self.unknown).chain(self.resolved.keys());
        subjects.filter_map(job_of).chain(self.watched.iter().cloned())
    }

    pub fn update_job(&mut self, state: &State, key: &JobKey, now: Timestamp) {
        let record = state.jobs.get(key);
        let subject = subject_of_job(key);
        // The job may have been stopped and started between two evaluations. The stop resolves its alert, and the
        // next evaluation finds the problems since the start.
        let mut earlier = state.alerts.open.range(..=record.map_or(0, |it| it.last_alert_before_start));
        if earlier.any(|(_, alert)| alert.subject == subject) {
            self.watched.insert(key.clone());
            return self.record(subject, SubjectStatus::Resolved(Reason::Stopped), now);
        }
        if record.is_some_and(|it| it.runs.repeats_times(now) || starting_runs(state, it).next().is_some()) {
            self.watched.insert(key.clone());
        } else {
            self.watched.remove(key);
        }
        let status =
            record.map_or(SubjectStatus::Resolved(Reason::Purged), |record| evaluate_job(state, record, now));
        self.record(subject, status, now);
    }

    /// Evaluates all subjects other than jobs. `found` holds the findings that do not come from the state, such as unreachable servers.
    pub fn update_cluster(&mut self, state: &State, mut found: Vec<Finding>, now: Timestamp) {
        found.extend(evaluate_cluster(state, now));
        super::hosts::merge(state, &mut found, &self.server_nodes);
        let present: BTreeSet<&AlertSubject> = found.iter().map(|(subject, _)| subject).collect();
        let is_gone = |subject: &&AlertSubject| job_of(subject).is_none() && !present.contains(subject);
        let gone: Vec<AlertSubject> =
            self.firing.keys().chain(&self.unknown).filter(is_gone).cloned().collect();
        // A job whose problem was explained by one of these subjects may have recovered with it.
        let is_explained = |condition: &Condition| {
            condition.causes.iter().any(|cause| cause.caused_by.as_ref().is_some_and(|it| gone.contains(it)))
        };
        let explained = self.firing.iter().filter(|(_, condition)| is_explained(condition));
        for key in explained.filter_map(|(subject, _)| job_of(subject)).collect::<Vec<_>>() {
            self.update_job(state, &key, now);
        }
        for subject in gone {
            let is_purged = match &subject {
                AlertSubject::Node(node) | AlertSubject::Monitored { node, .. } => {
                    state.nodes.named(node).next().is_none()
                }
                _ => false,
            };
            let reason = if is_purged { Reason::Purged } else { Reason::None };
            self.record(subject, SubjectStatus::Resolved(reason), now);
        }
        for (subject, status) in found {
            self.record(subject, status, now);
        }
        // An alert that an earlier leader opened, and whose problem this leader has not seen, counts as resolved from now.
        let open: BTreeSet<&AlertSubject> = state.alerts.open.values().map(|alert| &alert.subject).collect();
        for subject in &open {
            if !self.firing.contains_key(*subject) && !self.unknown.contains(*subject) {
                let resolved = Resolved { since: now, reason: Reason::None };
                self.resolved.entry((*subject).clone()).or_insert(resolved);
            }
        }
        self.resolved.retain(|subject, _| open.contains(subject));
    }

    fn record(&mut self, subject: AlertSubject, status: SubjectStatus, now: Timestamp) {
        let before = self.firing.remove(&subject);
        let had_problem = self.unknown.remove(&subject) || before.is_some();
        match status {
            SubjectStatus::Firing(mut condition) => {
                if let Some(before) = before {
                    keep_times(&mut condition, &before, now);
                }
                self.resolved.remove(&subject);
                self.firing.insert(subject, *condition);
            }
            SubjectStatus::Unknown => {
                self.resolved.remove(&subject);
                self.unknown.insert(subject);
            }
            SubjectStatus::Resolved(reason) => {
                let known = self.resolved.get(&subject);
                if had_problem || known.is_some_and(|known| known.reason != reason) {
                    self.resolved.insert(subject, Resolved { since: now, reason });
                }
            }
        }
    }
}

/// Keeps the earliest observation of each cause, because some causes have no start time of their own. A cause
/// that a maintenance no longer explains gets a short time to end.
fn keep_times(condition: &mut Condition, before: &Condition, now: Timestamp) {
    // The time in which a job was only starting is not part of its failure.
    if before.causes.iter().any(|cause| cause.grace.is_none()) {
        condition.alert.since = condition.alert.since.min(before.alert.since);
    }
    for cause in &mut condition.causes {
        if let Some(before) = before.causes.iter().find(|it| it.id == cause.id && it.ended.is_none()) {
            cause.alert.since = cause.alert.since.min(before.alert.since);
            let settled_at = before.planned_until.map(|until| until.min(now.plus(SETTLE_TIME)));
            cause.planned_until = cause.planned_until.or(settled_at);
        }
    }
}

fn job_of(subject: &AlertSubject) -> Option<JobKey> {
    match subject {
        AlertSubject::Job(key) => Some(key.clone()),
        _ => None,
    }
}
