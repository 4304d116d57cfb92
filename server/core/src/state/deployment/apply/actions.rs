//! Promotes, pauses, resumes and fails a deployment at a user's request.

use proto::ids::{JobKey, JobVersion};
use proto::model::{DeploymentStatus, EventKind, Reason, RolloutFailure, Subject};

use crate::state::apply::ApplyResult;
use crate::state::deployment::{OnFailure, StageEvent, Transition};
use crate::state::history::events::EventDraft;
use crate::state::{Changes, DeploymentAction, JobRecord, Outcome, Phase, Rejection, Role, State};

impl State {
    /// Applies a user's command to the current deployment. Pausing a paused deployment and resuming a running
    /// one change nothing.
    pub(in crate::state) fn change_deployment(
        &mut self,
        key: &JobKey,
        version: Option<JobVersion>,
        action: DeploymentAction,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let record = self.require_job(key)?.clone();
        self.check_action(&record, version, action)?;
        match action {
            DeploymentAction::Pause | DeploymentAction::Resume => {
                if !self.pause_or_resume(&record, action, actor, changes) {
                    return Ok(self.job_written(key, false));
                }
            }
            DeploymentAction::Promote => self.promote(key, actor, changes),
            DeploymentAction::Fail => {
                if record.current().deployment.can_fail() {
                    let failure =
                        RolloutFailure { message: format!("failed by {actor}"), tail: String::new() };
                    self.fail_deployment(key, failure, changes);
                }
                // The user has decided already, so a failure that would pause the deployment ends it.
                let phase = self.jobs.get(key).map(|record| record.current().deployment.phase.clone());
                if let Some(Phase::PausedByFailure(failure)) = phase {
                    self.transition(key, Transition::Fail(failure, OnFailure::Halt));
                }
            }
        }
        self.invalidate_steps(key);
        changes.jobs.insert(key.clone());
        // After a rollback the job has a newer version, but the command concerns this one.
        Ok(Outcome::Written { changed: true, version: record.current().version, revision: self.revision })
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
        let refuse = |message: String, hint: String| Err(Rejection::refused(message).hint(hint));
        let see_status = format!("see `minijob deployment status {key}`");
        if let Some(version) = version.filter(|version| *version != current.version) {
            let message = format!("job `{key}` is at version {}, not {version}", current.version);
            return Err(Rejection::conflict(message).hint(see_status));
        }
        if !deployment.status().is_active() {
            let hint = match deployment.status() {
                DeploymentStatus::Failed => format!("run the job file again, or `minijob revert {key}`"),
                _ => see_status,
            };
            return refuse(format!("{subject} has already ended: {}", deployment.status().as_str()), hint);
        }
        if !deployment.is_gated() {
            let hint = format!("submit another version, or run `minijob stop {key}`");
            return refuse(format!("{subject} replaces no running allocation"), hint);
        }
        if let Phase::Blocked(blocked) = &deployment.phase
            && action == DeploymentAction::Resume
            && !blocked.blocker.is_precaution()
        {
            let message = format!("{subject} cannot continue: {}", self.describe_blocked(key, blocked));
            let hint = "it continues by itself when the node is available; see `minijob node list`";
            return refuse(message, hint.to_owned());
        }
        if action != DeploymentAction::Promote || self.awaits_promotion(record, self.now) {
            return Ok(());
        }
        if deployment.has_canaries() {
            return refuse(format!("{subject} has canaries that are not healthy yet"), see_status);
        }
        refuse(format!("{subject} has no canaries to promote"), see_status)
    }

    /// Pauses or resumes the deployment, and returns whether that changed it. Resuming forgets a failure.
    fn pause_or_resume(
        &mut self,
        before: &JobRecord,
        action: DeploymentAction,
        actor: &str,
        changes: &mut Changes,
    ) -> bool {
        let (key, version) = (&before.key, before.current().version);
        let (transition, reason) = match action {
            DeploymentAction::Pause => (Transition::Pause, Reason::Paused),
            _ => (Transition::Resume, Reason::Resumed),
        };
        if !self.transition(key, transition) {
            return false;
        }
        let Some(record) = self.jobs.get_mut(key) else { return false };
        match &before.current().deployment.phase {
            Phase::PausedByFailure(_) => {
                record.failed_version = None;
                record.groups.values_mut().for_each(|group| group.failed.clear());
            }
            Phase::Blocked(_) if action == DeploymentAction::Resume => {
                record.deployment_mut().ignores_missing = true
            }
            _ => {}
        }
        let text = format!("the deployment of version {version} of job `{key}` was {reason} by {actor}");
        let event = EventDraft::info(EventKind::DeploymentChanged, Subject::job(key), text);
        self.record(changes, event.reason(reason));
        true
    }

    /// Turns the canaries into ordinary replacements.
    pub(super) fn promote(&mut self, key: &JobKey, actor: &str, changes: &mut Changes) {
        if !self.transition(key, Transition::Promote) {
            return;
        }
        let Some(record) = self.jobs.get_mut(key) else { return };
        record.deployment_mut().groups.values_mut().for_each(|group| group.canaries = 0);
        let version = record.current().version;
        for id in record.replacements.values().flat_map(imbl::OrdMap::values).copied() {
            if let Some(alloc) = self.allocs.get_mut(id)
                && let Role::Replacement(replacement) = &mut alloc.role
            {
                replacement.stage = replacement.stage.next(StageEvent::Promoted);
                alloc.modified = self.revision;
                changes.nodes.alloc(alloc.node, id);
            }
        }
        let text = format!("the deployment of version {version} of job `{key}` was promoted by {actor}");
        let event = EventDraft::info(EventKind::DeploymentChanged, Subject::job(key), text);
        self.record(changes, event.reason(Reason::Promoted));
    }
}
