//! Submits and stops jobs.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::error::Kind as ErrorKind;
use proto::ids::{JobKey, JobVersion};
use proto::model::{EventKind, Job, Subject};

use crate::state::events::EventDraft;
use crate::state::passwords::{has_redacted, unredact};
use crate::state::{Changes, JobRecord, NodeSlots, Outcome, Rejection, State, VersionRecord};

/// The `reason` of the event for a version that a submit, scale or rollback created.
pub const SPEC_CHANGED: &str = "spec_changed";

impl State {
    pub(super) fn put_job(
        &mut self,
        job: Job,
        expected: Option<JobVersion>,
        actor: String,
        message: String,
        changes: &mut Changes,
    ) -> Outcome {
        let key = job.key.clone();
        let existing = self.jobs.get(&key).cloned();
        let current = existing.as_ref().map_or(JobVersion(0), |record| record.current().version);
        if let Some(expected) = expected.filter(|expected| *expected != current) {
            return Outcome::Rejected(Rejection::new(
                ErrorKind::Conflict,
                version_mismatch(&key, current, expected),
            ));
        }
        let job = if has_redacted(&job) {
            match unredact(job, existing.as_ref().map(|record| record.current().job.as_ref())) {
                Ok(job) => job,
                Err(rejection) => return Outcome::Rejected(rejection),
            }
        } else {
            job
        };
        let same = existing.as_ref().is_some_and(|record| *record.current().job == job);
        match existing {
            Some(record) if same && !record.stopped => self.job_written(&key, false),
            Some(record) => {
                let target = format!("to version {}", record.current().version.next());
                let next = (!same).then(|| self.new_version(Some(record.current()), job, actor, message));
                let text = match (record.stopped, same) {
                    (true, true) => "started again".to_owned(),
                    (true, false) => format!("started again and updated {target}"),
                    _ => format!("updated {target}"),
                };
                self.update_job(&record, next, if same { "started" } else { SPEC_CHANGED }, &text, changes)
            }
            None => self.create_job(job, actor, message, changes),
        }
    }

    fn create_job(&mut self, job: Job, actor: String, message: String, changes: &mut Changes) -> Outcome {
        let key = job.key.clone();
        let first = self.new_version(None, job, actor, message);
        let record = JobRecord {
            key: Arc::new(key.clone()),
            stopped: false,
            purge: false,
            created_at: self.now,
            created: self.current_revision(),
            modified: self.current_revision(),
            groups: first.job.groups.keys().map(|name| (name.clone(), Default::default())).collect(),
            versions: vec![Arc::new(first)],
            live: Default::default(),
            terminal: Default::default(),
            migrating: Default::default(),
            filled: Default::default(),
            lost: Default::default(),
            volume_bindings: Default::default(),
            health: Default::default(),
            events: Default::default(),
            completion_recorded: false,
        };
        self.dependents.replace(None, Some(&record.current().job));
        self.jobs.insert(record);
        self.sync_system_jobs(&key);
        let text = format!("job `{key}` was submitted");
        self.record(changes, EventDraft::info(EventKind::JobSubmitted, Subject::job(&key), text));
        changes.jobs.insert(key.clone());
        self.job_written(&key, true)
    }

    /// Makes `next` the current version, or starts a stopped job unchanged if `next` is `None`. A group's
    /// failure state is reset if its spec version changed or the job was stopped.
    pub(super) fn update_job(
        &mut self,
        before: &JobRecord,
        next: Option<VersionRecord>,
        reason: &'static str,
        text: &str,
        changes: &mut Changes,
    ) -> Outcome {
        let key = before.key.as_ref().clone();
        let was_stopped = before.stopped;
        let next = next.map(Arc::new);
        let (at, history_limit) = (self.current_revision(), self.settings.job_history_limit);
        let in_use = self.versions_in_use(before);
        if let Some(record) = self.jobs.get_mut(&key) {
            (record.stopped, record.purge, record.completion_recorded) = (false, false, false);
            record.modified = at;
            let previous = record.current().clone();
            if let Some(next) = next {
                self.dependents.replace(Some(&previous.job), Some(&next.job));
                record.versions.push(next);
            }
            prune_versions(record, history_limit, &in_use);
            let current = record.current().clone();
            let versions = &record.versions;
            record
                .volume_bindings
                .retain_groups(|name| versions.iter().any(|version| version.job.groups.contains_key(name)));
            record.groups.retain(|name, _| current.spec_version.contains_key(name));
            for (name, spec_version) in &current.spec_version {
                let group = record.groups.entry(name.clone()).or_default();
                if was_stopped || previous.spec_version.get(name) != Some(spec_version) {
                    group.reset();
                }
                match current.job.groups.get(name) {
                    Some(spec) if spec.kind.is_per_node() => {}
                    spec => {
                        group.node_slots = NodeSlots::default();
                        let filled = record.filled.get(name.as_str()).map_or(0, imbl::OrdMap::len);
                        group.shrink(spec.map_or(0, |spec| spec.count), filled);
                    }
                }
            }
        }
        self.sync_system_jobs(&key);
        let kind = if was_stopped { EventKind::JobSubmitted } else { EventKind::JobUpdated };
        let event = EventDraft::info(kind, Subject::job(&key), format!("job `{key}` was {text}"));
        self.record(changes, event.reason(reason));
        changes.jobs.insert(key.clone());
        self.job_written(&key, true)
    }

    /// Updates the system job index from the job's current version.
    pub(in crate::state) fn sync_system_jobs(&mut self, key: &JobKey) {
        let record = self.jobs.get(key);
        if record
            .is_some_and(|record| record.current().job.groups.values().any(|group| group.kind.is_per_node()))
        {
            self.system_jobs.insert(key.clone());
        } else {
            self.system_jobs.remove(key);
        }
    }

    pub(super) fn new_version(
        &self,
        before: Option<&Arc<VersionRecord>>,
        job: Job,
        actor: String,
        message: String,
    ) -> VersionRecord {
        let version = before.map_or(JobVersion(1), |before| before.version.next());
        let spec_version_of = |name: &String| {
            let before = before?;
            let same = before.job.meta == job.meta
                && before.job.groups.get(name)?.can_update_in_place(job.groups.get(name)?);
            same.then(|| before.spec_version.get(name).copied()).flatten()
        };
        let spec_version: BTreeMap<String, JobVersion> =
            job.groups.keys().map(|name| (name.clone(), spec_version_of(name).unwrap_or(version))).collect();
        VersionRecord {
            version,
            job: Arc::new(job),
            at: self.now,
            actor,
            message,
            revision: self.current_revision(),
            spec_version,
            at_once: false,
        }
    }

    fn versions_in_use(&self, record: &JobRecord) -> Vec<JobVersion> {
        record.live.iter().filter_map(|id| self.allocs.get(*id)).map(|alloc| alloc.version).collect()
    }

    pub(super) fn stop_job(
        &mut self,
        key: &JobKey,
        purge: bool,
        actor: &str,
        changes: &mut Changes,
    ) -> Outcome {
        let Some(record) = self.jobs.get(key) else {
            return Outcome::Rejected(Rejection::new(ErrorKind::NotFound, format!("job `{key}` not found")));
        };
        if record.stopped && (record.purge || !purge) {
            return self.job_written(key, false);
        }
        let was_running = !record.stopped;
        let at = self.current_revision();
        if let Some(record) = self.jobs.get_mut(key) {
            (record.stopped, record.purge, record.modified) = (true, purge, at);
            record.groups.values_mut().for_each(|group| group.wait = None);
        }
        if was_running {
            let text = format!("job `{key}` was stopped by {actor}");
            self.record(changes, EventDraft::info(EventKind::JobStopped, Subject::job(key), text));
        }
        changes.jobs.insert(key.clone());
        let outcome = self.job_written(key, true);
        self.purge_if_stopped(key, changes);
        outcome
    }

    pub(super) fn job_written(&self, key: &JobKey, changed: bool) -> Outcome {
        let version = self.jobs.get(key).map_or(JobVersion(0), |record| record.current().version);
        Outcome::Written { changed, version, revision: self.current_revision() }
    }
}

/// Describes a failed version check. Version 0 means that the job does not exist.
fn version_mismatch(key: &JobKey, current: JobVersion, expected: JobVersion) -> String {
    match (current.0, expected.0) {
        (0, _) => format!("job `{key}` not found: expected version {expected}"),
        (_, 0) => format!("job `{key}` already exists at version {current}"),
        _ if expected > current => {
            format!("job `{key}` has no version {expected} yet: it is at version {current}")
        }
        _ => format!("job `{key}` is at version {current}, not {expected}: it was changed concurrently"),
    }
}

/// Drops all but the newest `limit` versions, except those that allocations still run.
fn prune_versions(record: &mut JobRecord, limit: usize, in_use: &[JobVersion]) {
    let excess = record.versions.len().saturating_sub(limit.max(1));
    let mut at = 0;
    record.versions.retain(|version| {
        at += 1;
        at > excess || in_use.contains(&version.version)
    });
}
