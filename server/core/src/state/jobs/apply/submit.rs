//! Submits and stops jobs.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::ids::{JobKey, JobVersion};
use proto::model::{EventKind, Job, Reason, Subject};

use crate::state::apply::{ApplyResult, fail_on};
use crate::state::deployment::apply::Origin;
use crate::state::deployment::{Transition, keep_counts};
use crate::state::history::events::EventDraft;
use crate::state::passwords::{has_redacted, unredact};
use crate::state::{
    Changes, Deployment, JobRecord, NodeSlots, Outcome, Rejection, State, VersionRecord, steps,
};

impl State {
    pub(in crate::state) fn submit_job(
        &mut self,
        mut job: Job,
        expected: Option<JobVersion>,
        actor: String,
        message: String,
        changes: &mut Changes,
    ) -> ApplyResult {
        let key = job.key.clone();
        let existing = self.jobs.get(&key).cloned();
        let current = existing.as_ref().map_or(JobVersion(0), |record| record.current().version);
        if let Some(expected) = expected.filter(|expected| *expected != current) {
            return Err(Rejection::conflict(version_mismatch(&key, current, expected)));
        }
        if has_redacted(&job) {
            job = unredact(job, existing.as_ref().map(|record| record.current().job.as_ref()))?;
        }
        let origin = job.origin.take().map(Arc::from);
        keep_counts(&mut job, existing.as_deref());
        self.secrets.pin(&mut job)?;
        fail_on(existing.as_ref().and_then(|it| self.reject_impossible_canary(it, &job)))?;
        let outcome = match existing {
            Some(record) => {
                let outcome = self.put_job(&record, job, Origin::Submit, actor, message, changes)?;
                self.reopen_ended_slots(&key, changes);
                self.retry_ungated(&key, changes);
                outcome
            }
            None => self.create_job(job, actor, message, changes)?,
        };
        if let Some(record) = self.jobs.get_mut(&key) {
            record.origin = origin;
        }
        Ok(outcome)
    }

    /// Refuses a version whose canary could not run beside the current allocations.
    fn reject_impossible_canary(&self, record: &JobRecord, job: &Job) -> Option<Rejection> {
        let mut with_canaries = job.groups.iter().filter(|(name, spec)| {
            let old = record.spec(name);
            !record.stopped && spec.update.canary > 0 && old.is_some_and(|old| !old.can_update_in_place(spec))
        });
        with_canaries.find_map(|(name, spec)| {
            let (problem, hint) = if record.volumes.has_kept(spec, name) {
                (
                    "the canary would share an anonymous volume with the running copy",
                    "remove `update.canary`, or set `docker.ephemeral: true` if the volume's data is disposable",
                )
            } else if self.active_allocs(record, name).any(|alloc| alloc.fence.is_some()) {
                (
                    "the running copies are fenced by `singleton` or `disconnect.stop_after`",
                    "deploy this version without `update.canary`, and add it afterward",
                )
            } else {
                return None;
            };
            let message = format!("group `{name}` cannot have a canary, because {problem}");
            Some(Rejection::refused(message).hint(hint))
        })
    }

    /// Makes `job` the current version, unless it is already. Submitting a failed version again retries it.
    pub(in crate::state) fn put_job(
        &mut self,
        record: &JobRecord,
        job: Job,
        origin: Origin,
        actor: String,
        message: String,
        changes: &mut Changes,
    ) -> ApplyResult {
        let has_failed = record.current().deployment.has_failed();
        let is_retry = has_failed && origin != Origin::Scale && !record.stopped;
        let same = *record.current().job == job && !is_retry;
        if same && !record.stopped {
            return Ok(self.job_written(&record.key, false));
        }
        fail_on(self.reject_change_of_runs(record, &job))?;
        fail_on(self.reject_if_spread(record, &job))?;
        fail_on(self.reject_route_conflict(&job, &[]))?;
        fail_on(self.reject_foreign_volume(&job))?;
        fail_on(self.reject_if_too_few_nodes(&job))?;
        fail_on(self.reject_removal_of_primary(record, &job, origin))?;
        fail_on(record.reject_change_in_restore(&job))?;
        fail_on(self.reject_if_out_of_addresses(&job))?;
        let mut record = record;
        let settled;
        if matches!(origin, Origin::Submit | Origin::RevokedSecret) && self.is_serving(record) {
            self.succeed(&record.key, changes);
            settled = self.jobs.get(&record.key).cloned();
            record = settled.as_deref().unwrap_or(record);
        }
        let target = format!("to version {}", record.current().version.next());
        let text = match (record.stopped, same) {
            (true, true) => "started again".to_owned(),
            (true, false) => format!("started again and updated {target}"),
            _ => format!("updated {target}"),
        };
        let next = (!same).then(|| {
            let skips_steps = origin == Origin::Revert && !steps(&job).is_empty();
            let mut next = self.new_version(Some(record), job, actor, message);
            next.deployment.skips_steps = skips_steps;
            (next, origin)
        });
        let reason = if same { Reason::Started } else { Reason::SpecChanged };
        Ok(self.update_job(record, next, reason, &text, changes))
    }

    fn create_job(&mut self, job: Job, actor: String, message: String, changes: &mut Changes) -> ApplyResult {
        fail_on(self.reject_if_out_of_addresses(&job))?;
        fail_on(self.reject_route_conflict(&job, &[]))?;
        fail_on(self.reject_foreign_volume(&job))?;
        fail_on(self.reject_if_too_few_nodes(&job))?;
        self.assign_addresses(&job);
        let key = job.key.clone();
        let first = self.new_version(None, job, actor, message);
        let record = JobRecord {
            key: Arc::new(key.clone()),
            stopped: false,
            purge: false,
            created_at: self.now,
            created: self.revision,
            modified: self.revision,
            groups: first.job.groups.keys().map(|name| (name.clone(), Default::default())).collect(),
            versions: vec![Arc::new(first)],
            live: Default::default(),
            terminal: Default::default(),
            replacements: Default::default(),
            filled: Default::default(),
            lost: Default::default(),
            volumes: Default::default(),
            health: Default::default(),
            events: Default::default(),
            exits: Default::default(),
            oom_series: Vec::new(),
            completion_recorded: false,
            steps_valid_from: Default::default(),
            failed_version: None,
            last_alert_before_start: self.alerts.last_alert_id,
            origin: None,
            runs: Default::default(),
            rebalance: Default::default(),
            node: None,
        };
        self.job_indexes.dependents.replace(None, Some(&record.current().job));
        self.job_uids.allocate(&key, &self.jobs);
        self.jobs.insert(record);
        self.sync_job_indexes(&key);
        self.sync_cursor(&key, None);
        let text = format!("job `{key}` was submitted");
        self.record(changes, EventDraft::info(EventKind::JobSubmitted, Subject::job(&key), text));
        changes.jobs.insert(key.clone());
        Ok(self.job_written(&key, true))
    }

    /// Makes `next` the current version and begins its deployment, or starts a stopped job unchanged if `next`
    /// is `None`.
    pub(in crate::state) fn update_job(
        &mut self,
        before: &JobRecord,
        next: Option<(VersionRecord, Origin)>,
        reason: Reason,
        text: &str,
        changes: &mut Changes,
    ) -> Outcome {
        let key = before.key.as_ref().clone();
        let (was_stopped, previous) = (before.stopped, before.current());
        let origin = next.as_ref().map(|(_, origin)| *origin);
        let next = next.map(|(next, origin)| {
            Arc::new(VersionRecord { deployment: self.begin_deployment(before, &next, origin), ..next })
        });
        self.assign_addresses(&next.as_ref().unwrap_or(previous).job);
        self.transition(&key, if next.is_some() { Transition::Supersede } else { Transition::Start });
        self.fail_rebalance(&key, "the job has a new version", changes);
        if next.is_some() && before.active_transfer().is_some_and(|it| it.phase.is_move()) {
            self.interrupt_transfer(&key, "the job has a new version", changes);
        }
        let (at, history_limit) = (self.revision, self.settings.job_history_limit);
        let in_use = self.live_allocs(before).map(|alloc| alloc.version).collect();
        if let Some(record) = self.jobs.get_mut(&key) {
            (record.stopped, record.purge, record.completion_recorded) = (false, false, false);
            (record.modified, record.steps_valid_from) = (at, at);
            if was_stopped {
                record.last_alert_before_start = self.alerts.last_alert_id;
            }
            match next {
                Some(next) => {
                    self.job_indexes.dependents.replace(Some(&previous.job), Some(&next.job));
                    record.versions.push(next);
                }
                None if previous.deployment.is_rejected() => record.failed_version = Some(previous.version),
                None => {}
            }
            prune_versions(record, history_limit, in_use);
            let is_retry = origin == Some(Origin::Rollback)
                || (previous.deployment.has_failed() && origin != Some(Origin::Scale));
            sync_groups(record, previous, was_stopped, is_retry);
        }
        self.sync_job_indexes(&key);
        self.sync_job_node(&key);
        self.sync_cursor(&key, Some(&previous.job));
        // The new version may allow more runs at once.
        self.admit_runs(&key, changes);
        changes.freed_nodes.extend(before.holding_nodes());
        self.free_ingress_ports(&previous.job, changes);
        let kind = if was_stopped { EventKind::JobSubmitted } else { EventKind::JobUpdated };
        let event = EventDraft::info(kind, Subject::job(&key), format!("job `{key}` was {text}"));
        self.record(changes, event.reason(reason));
        changes.jobs.insert(key.clone());
        self.job_written(&key, true)
    }

    pub(in crate::state) fn sync_job_indexes(&mut self, key: &JobKey) {
        let versions = self.jobs.get(key).map_or(&[][..], |record| &record.versions);
        let job = versions.last().map(|current| &current.job);
        let is_system = job.is_some_and(|job| job.groups.values().any(|group| group.kind.is_per_node()));
        let is_colocated = job.is_some_and(|job| job.colocate);
        let can_have_data = job.is_some_and(|job| {
            job.groups.values().any(|group| group.has_local_data() || group.keeps_anonymous_volumes())
        });

        for (index, is_member) in [
            (&mut self.job_indexes.system, is_system),
            (
                &mut self.job_indexes.routed,
                versions.iter().any(|version| version.job.routes().next().is_some()),
            ),
            (&mut self.job_indexes.colocated, is_colocated),
            (&mut self.job_indexes.bindable, is_colocated || can_have_data),
        ] {
            if is_member {
                index.insert(key.clone());
            } else {
                index.remove(key);
            }
        }
    }

    /// Returns the version that follows those of `before`, with a deployment that is not health-gated yet.
    pub(in crate::state) fn new_version(
        &self,
        before: Option<&JobRecord>,
        job: Job,
        actor: String,
        message: String,
    ) -> VersionRecord {
        let version = before.map_or(JobVersion(1), |before| before.current().version.next());
        let spec_version = match before {
            Some(before) => self.spec_versions(before, &job),
            None => job.groups.keys().map(|name| (name.clone(), version)).collect(),
        };
        VersionRecord {
            version,
            deployment: Deployment::first(job.is_batch(), self.now),
            job: Arc::new(job),
            at: self.now,
            actor,
            message,
            revision: self.revision,
            spec_version,
            at_once: false,
        }
    }

    pub(in crate::state) fn stop_job(
        &mut self,
        key: &JobKey,
        purge: bool,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let record = self.require_job(key)?;
        // Only the job's record knows where a restore has put the previous data.
        if purge && record.active_transfer().is_some_and(|transfer| transfer.restore.is_some()) {
            fail_on(record.reject_if_transferring())?;
        }
        let (was_running, is_unchanged) = (!record.stopped, record.stopped && (record.purge || !purge));
        let stops_unknown = self.stop_unknown_of(key, actor, changes);
        if is_unchanged {
            return Ok(self.job_written(key, stops_unknown));
        }
        self.transition(key, Transition::Stop);
        self.fail_rebalance(key, "the job was stopped", changes);
        if let Some(record) = self.jobs.get_mut(key) {
            (record.stopped, record.purge, record.modified) = (true, purge, self.revision);
            record.failed_version = None;
            changes.freed_nodes.extend(record.holding_nodes());
            record.groups.values_mut().for_each(|group| group.wait = None);
        }
        if was_running {
            let text = format!("job `{key}` was stopped by {actor}");
            self.record(changes, EventDraft::info(EventKind::JobStopped, Subject::job(key), text));
        }
        changes.jobs.insert(key.clone());
        self.sync_cursor(key, None);
        self.cancel_waiting_runs(key, changes);
        let outcome = self.job_written(key, true);
        self.purge_if_stopped(key, changes);
        Ok(outcome)
    }

    pub(in crate::state) fn job_written(&self, key: &JobKey, changed: bool) -> Outcome {
        let version = self.jobs.get(key).map_or(JobVersion(0), |record| record.current().version);
        Outcome::Written { changed, version, revision: self.revision }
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

/// Adapts the state of the groups to the current version. A group's failure state is reset if its spec version
/// changed, if the job was stopped, or if the group is deployed again after a failure.
fn sync_groups(record: &mut JobRecord, previous: &VersionRecord, was_stopped: bool, is_retry: bool) {
    let current = record.current().clone();
    record.inherit_bindings(previous);
    record.prune_volumes();
    record.groups.retain(|name, _| current.spec_version.contains_key(name));
    for (name, spec) in &current.job.groups {
        let group = record.groups.entry(name.clone()).or_default();
        let is_retried = is_retry && current.deployment.groups.contains_key(name);
        if was_stopped
            || is_retried
            || previous.job.has_runs() != current.job.has_runs()
            || previous.spec_version.get(name) != current.spec_version.get(name)
        {
            group.reset();
        }
        if !spec.kind.is_per_node() {
            group.node_slots = NodeSlots::default();
        }
    }
    record.shrink_groups();
}

/// Drops all but the newest `limit` versions, except those that allocations run or that a rollback may need.
fn prune_versions(record: &mut JobRecord, limit: usize, mut in_use: BTreeSet<JobVersion>) {
    if record.versions.len() <= limit {
        return;
    }
    in_use.extend([record.last_stable(), record.revert_target()].into_iter().flatten().map(|it| it.version));
    in_use.extend(record.current().deployment.referenced_versions().chain(record.failed_version));
    let excess = record.versions.len().saturating_sub(limit.max(1));
    let mut at = 0;
    record.versions.retain(|version| {
        at += 1;
        at > excess || in_use.contains(&version.version)
    });
}
