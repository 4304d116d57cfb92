//! Promotes, pauses, resumes and fails a deployment at a user's request.

use proto::error::Kind as ErrorKind;
use proto::ids::{AllocId, JobKey, JobVersion};
use proto::model::{DeploymentStatus, EventKind, RolloutFailure, Subject};

use crate::state::apply::versions::job_not_found;
use crate::state::events::EventDraft;
use crate::state::{Changes, DeploymentAction, JobRecord, Outcome, Rejection, Role, State};

impl State {
    /// Applies a user's command to the current deployment. Pausing a paused deployment and resuming a running
    /// one change nothing.
    pub(in crate::state::apply) fn change_deployment(
        &mut self,
        key: &JobKey,
        version: Option<JobVersion>,
        action: DeploymentAction,
        actor: &str,
        changes: &mut Changes,
    ) -> Outcome {
        let Some(record) = self.jobs.get(key).cloned() else { return Outcome::Rejected(job_not_found(key)) };
        if let Err(rejection) = self.check_action(&record, version, action) {
            return Outcome::Rejected(rejection);
        }
        let deployment = &record.current().deployment;
        let is_paused = deployment.is_paused();
        match action {
            DeploymentAction::Pause if is_paused => return self.job_written(key, false),
            DeploymentAction::Resume if !is_paused => return self.job_written(key, false),
            DeploymentAction::Pause | DeploymentAction::Resume => {
                self.set_paused(key, !is_paused, actor, changes)
            }
            DeploymentAction::Promote => self.promote(key, actor, changes),
            DeploymentAction::Fail => {
                if deployment.failure.is_none() {
                    let failure =
                        RolloutFailure { message: format!("failed by {actor}"), tail: String::new() };
                    self.fail_deployment(key, failure, changes);
                }
                if self.jobs.get(key).is_some_and(|it| it.current().deployment.is_paused()) {
                    self.halt_deployment(key);
                }
            }
        }
        self.record_setback(key);
        changes.jobs.insert(key.clone());
        // After a rollback the job has a newer version, but the command concerns this one.
        Outcome::Written {
            changed: true,
            version: record.current().version,
            revision: self.current_revision(),
        }
    }

    fn check_action(
        &self,
        record: &JobRecord,
        version: Option<JobVersion>,
        action: DeploymentAction,
    ) -> Result<(), Rejection> {
        let (key, current) = (&record.key, record.current());
        let deployment = &current.deployment;
        let subject = format!("the deployment of version {} of job `{key}`", current.version);
        let refuse =
            |message: String, hint: String| Err(Rejection::new(ErrorKind::Refused, message).hint(hint));
        let see_status = format!("see `minijob deployment status {key}`");
        if let Some(version) = version.filter(|version| *version != current.version) {
            let message = format!("job `{key}` is at version {}, not {version}", current.version);
            return Err(Rejection::new(ErrorKind::Conflict, message).hint(see_status));
        }
        if !deployment.status.is_active() {
            let hint = match deployment.status {
                DeploymentStatus::Failed => format!("run the job file again, or `minijob revert {key}`"),
                _ => see_status,
            };
            return refuse(format!("{subject} has already ended: {}", deployment.status.as_str()), hint);
        }
        if !deployment.is_gated() {
            let hint = format!("submit another version, or run `minijob stop {key}`");
            return refuse(format!("{subject} replaces no running allocation"), hint);
        }
        if action != DeploymentAction::Promote || self.awaits_promotion(record, self.now) {
            return Ok(());
        }
        match deployment.groups.values().any(|group| group.canaries > 0) {
            true => refuse(format!("{subject} has canaries that are not healthy yet"), see_status),
            false => refuse(format!("{subject} has no canaries to promote"), see_status),
        }
    }

    /// Pauses or resumes the deployment. Resuming forgets a failure and restarts all deadlines.
    fn set_paused(&mut self, key: &JobKey, is_paused: bool, actor: &str, changes: &mut Changes) {
        let (now, Some(record)) = (self.now, self.jobs.get_mut(key)) else { return };
        let version = record.current().version;
        let deployment = record.deployment_mut();
        deployment.status = if is_paused { DeploymentStatus::Paused } else { DeploymentStatus::Running };
        (deployment.resumed_at, deployment.progress_at) = (now, now);
        if deployment.failure.take().is_some() {
            record.failed_version = None;
            record.groups.values_mut().for_each(|group| group.failed.clear());
        }
        let verb = if is_paused { "paused" } else { "resumed" };
        let text = format!("the deployment of version {version} of job `{key}` was {verb} by {actor}");
        self.record(
            changes,
            EventDraft::info(EventKind::DeploymentChanged, Subject::job(key), text).reason(verb),
        );
    }

    /// Turns the canaries into ordinary replacements.
    pub(super) fn promote(&mut self, key: &JobKey, actor: &str, changes: &mut Changes) {
        let (now, at) = (self.now, self.current_revision());
        let Some(record) = self.jobs.get_mut(key) else { return };
        let deployment = record.deployment_mut();
        deployment.progress_at = now;
        deployment.groups.values_mut().for_each(|group| group.canaries = 0);
        let version = record.current().version;
        let ids: Vec<AllocId> =
            record.replacements.values().flat_map(imbl::OrdMap::values).copied().collect();
        for id in ids {
            if let Some(alloc) = self.allocs.get_mut(id)
                && let Role::Replacement(replacement) = &mut alloc.role
            {
                (replacement.is_canary, alloc.modified) = (false, at);
                changes.nodes.alloc(alloc.node, id);
            }
        }
        let text = format!("the deployment of version {version} of job `{key}` was promoted by {actor}");
        let event = EventDraft::info(EventKind::DeploymentChanged, Subject::job(key), text);
        self.record(changes, event.reason("promoted"));
    }
}
