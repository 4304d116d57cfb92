//! Applies commands. The result is deterministic, and a rejected command changes only the revision, the
//! time and the audit log.

use proto::ids::{JobKey, JobVersion};
use proto::time::Timestamp;

use super::dedup::CachedResult;
use super::{
    Applied, Changes, Command, Kind, MAX_CLUSTER_VERSION, Outcome, RecordError, Rejection, State, codec,
};
use crate::state::images;

/// Number of recent results that are cached regardless of age, so that a clock jump cannot break a client's
/// retry.
const DEDUP_MIN_ENTRIES: usize = 4096;
/// Maximum number of cached results: 15 minutes at 1,000 writes a second.
const DEDUP_MAX_ENTRIES: usize = 1_000_000;

/// The result of a command that can be rejected. The error becomes [`Outcome::Rejected`].
pub(super) type ApplyResult = Result<Outcome, Rejection>;

/// Turns the result of a `reject_*` check into an error for `?`.
pub(super) fn fail_on(rejection: Option<Rejection>) -> Result<(), Rejection> {
    rejection.map_or(Ok(()), Err)
}

impl State {
    /// Applies one command and returns its outcome and changes.
    ///
    /// State time advances to the command's timestamp if that is later. A write with a known request id
    /// returns its cached outcome and is not applied again. The same state and command always produce a
    /// byte-identical state.
    pub fn apply(&mut self, command: Command) -> Applied {
        let hash = codec::body_hash(&command);
        self.apply_hashed(command, hash)
    }

    /// Applies an internal command at the state time `now`, for predictions on a copy of the state.
    pub fn apply_at(&mut self, now: Timestamp, kind: Kind) -> Applied {
        self.apply(Command::internal(now.shifted(self.clock.offset_ms.saturating_neg()), kind))
    }

    /// Decodes a log entry and applies it like [`State::apply`].
    ///
    /// # Errors
    /// Returns [`RecordError`] if this version cannot decode the command. The state is then unchanged.
    pub fn apply_encoded(&mut self, bytes: &[u8]) -> Result<Applied, RecordError> {
        let (command, hash) = codec::decode_with_hash(bytes, MAX_CLUSTER_VERSION)?;
        Ok(self.apply_hashed(command, hash))
    }

    fn apply_hashed(&mut self, command: Command, hash: u64) -> Applied {
        let mut changes = Changes::default();
        self.revision = self.revision.next();
        self.now = self.now.max(command.now.shifted(self.clock.offset_ms));
        self.dedup.expire(self.now, DEDUP_MIN_ENTRIES);
        self.staging.take_if(|staging| staging.is_abandoned(self.now));
        if let Some(outcome) = self.dedup.lookup(command.request, hash) {
            return Applied { outcome, changes };
        }
        let (request, actor) = (command.request, command.actor.clone());
        if !request.is_none()
            && let Some(rejection) =
                self.dedup.reject_over_share(&actor, DEDUP_MAX_ENTRIES, || self.is_admin(&actor))
        {
            return Applied { outcome: Outcome::Rejected(rejection), changes };
        }
        let audit_draft = self.audit_draft(&command);
        let outcome = self.dispatch(command, &mut changes).unwrap_or_else(Outcome::Rejected);
        if let Some(draft) = audit_draft {
            self.audit_outcome(draft, &outcome);
        }
        self.track_roles(&mut changes);
        self.mark_dependents(&mut changes);
        self.dedup
            .insert(request, CachedResult { at: self.now, body_hash: hash, outcome: outcome.clone(), actor });
        Applied { outcome, changes }
    }

    #[rustfmt::skip]
    fn dispatch(&mut self, Command { actor, kind, .. }: Command, changes: &mut Changes) -> ApplyResult {
        Ok(match kind {
            Kind::EstablishLeadership { server, boot_nonce, cluster_epoch } => {
                self.establish_leadership(server, boot_nonce, cluster_epoch, changes)
            }
            Kind::StepClock { to } => self.step_clock(to, changes),
            Kind::Tick => Outcome::Done,
            Kind::Audit(entries) => self.append_audit(entries),
            Kind::PutJob { job, expected, message, found } => self.put_job_on(*job, (expected, message), found, actor, changes)?,
            Kind::StopJob { key, purge } => self.stop_job(&key, purge, &actor, changes)?,
            Kind::ScaleJob { key, group, count } => self.scale_job(&key, &group, count, actor, changes)?,
            Kind::StartJob { key } => self.start_job(&key, &actor, changes)?,
            Kind::RevertJob { key, to } => self.revert_job(&key, to, actor, changes)?,
            Kind::RestartJob { key, group, at_once } => {
                self.restart_job(&key, group.as_deref(), at_once, &images::Pins::new(), actor, changes)?
            }
            Kind::RenewImages { key, at_once, pins, restart } => self.renew_images(&key, at_once, &pins, restart, actor, changes)?,
            Kind::RestartAlloc { alloc } => self.restart_alloc(alloc, &actor, changes)?,
            Kind::Rebalance { moves, allow_downtime } => self.begin_rebalance(&moves, allow_downtime, &actor, changes)?,
            Kind::StartRun { key, parameters, idempotency_key: it } => self.start_run(&key, parameters, it, actor, changes)?,
            Kind::AdvanceSchedules(steps) => self.advance_schedules(steps, changes),
            Kind::ChangeDeployment { key, version, action } => {
                self.change_deployment(&key, version, action, &actor, changes)?
            }
            Kind::PutMonitored { node, generation, resources } => self.put_monitored(node, generation, resources, changes),
            Kind::RecordJobHealth(jobs) => self.record_job_health(jobs),
            Kind::Watchdog(steps) => self.apply_watchdog_steps(steps, changes),
            Kind::ChangeAlerts(change) => self.change_alerts(*change, &actor, changes)?,
            Kind::RebindVolume { key, group, index, to } => self.rebind_volumes(&key, group.as_deref(), index, to, &actor, changes)?,
            Kind::TransferVolumes { key, id, step } => self.step_transfer(&key, id, *step, changes)?,
            Kind::PutLogin { id, login } => self.put_login(id, login, changes)?,
            Kind::ReportUpload { url, failure } => self.report_upload(url, failure),
            Kind::ReplaceNode { old, new } => self.replace_node(old, new, &actor, changes)?,
            Kind::AcceptData { key, node, ids } => self.accept_data(&key, node, ids, &actor, changes)?,
            Kind::RemoveVolume { name, node } => self.remove_unbound_volume(name, node, changes),
            Kind::DrainNode { node, step } => self.drain_node(node, step, &actor, changes)?,
            Kind::PurgeNode { node } => self.purge_node(node, &actor, changes)?,
            Kind::StopUnknown { node, job } => self.stop_unknown(node, job.as_ref(), &actor, changes)?,
            Kind::ReportDuplicate { node, message } => self.report_duplicate(node, message, changes),
            Kind::ApplyPlan(plan) => self.apply_plan(plan, changes)?,
            Kind::RegisterNode { identity, reported, seen } => self.register_node(identity, reported, seen, changes)?,
            Kind::NodeLiveness(list) => self.node_liveness(&list, changes),
            Kind::NodeEligibility { node, eligibility } => self.set_node_eligibility(node, eligibility, &actor, changes)?,
            Kind::AllocStatus { node, generation, statuses } => self.alloc_status(node, generation, statuses, changes)?,
            Kind::PutHealth { healthy } => self.put_health(&healthy, changes),
            Kind::PutSettings(settings) => self.put_settings(settings, changes),
            Kind::SetSettings(list) => self.set_settings(&list, &actor, changes)?,
            Kind::Gc(gc) => self.collect_garbage(&gc, changes),
            Kind::PutAuthority(authority) => self.put_authority(authority)?,
            Kind::Enrollment(change) => self.change_enrollment(change, &actor)?,
            Kind::RevokeMember { id, revoked } => self.revoke_member(id, revoked)?,
            Kind::PauseRescheduling(nodes) => self.pause_rescheduling(&nodes, changes),
            Kind::RaiseClusterVersion(version) => self.raise_cluster_version(version, changes),
            Kind::ResumeRescheduling => self.resume_rescheduling(&actor, changes),
            Kind::PutOperatorToken(token) => self.put_operator_token(token),
            Kind::ChangeIngress(change) => self.change_ingress(*change)?,
            Kind::PutDataKey { key, replaces } => self.put_data_key(key, replaces)?,
            Kind::PutSecrets { values, no_rollback } => self.put_secrets(values, no_rollback, &actor, changes)?,
            Kind::RemoveSecret { id } => self.remove_secret(&id)?,
            Kind::CreateToken { hash, spec } => self.create_token(hash, spec, actor)?,
            Kind::RotateToken { hash, spec, grace } => self.rotate_token(hash, spec, grace, actor)?,
            Kind::LogOut { hash, session } => self.log_out(hash, session),
            Kind::RevokeToken { name } => self.revoke_token(&name)?,
            Kind::RestoreChunk { upload, offset, data } => self.stage(upload, offset, data)?,
            Kind::Recover { cluster_epoch, survivor } => self.recover(cluster_epoch, &survivor, changes),
            Kind::Restore { upload, bytes, cluster_epoch, force, secrets } => {
                self.restore((upload, bytes), cluster_epoch, force, secrets, &actor, changes)?
            }
        })
    }

    /// Submits a job whose new slots have data on the `found` nodes.
    fn put_job_on(
        &mut self,
        mut job: proto::model::Job,
        (expected, message): (Option<proto::ids::JobVersion>, String),
        found: Vec<(super::volumes::Slot, proto::ids::NodeId)>,
        actor: String,
        changes: &mut Changes,
    ) -> ApplyResult {
        let key = job.key.clone();
        // Another command may have updated the digests since this one was proposed.
        images::carry_over(self.jobs.get(&key).map(|record| &*record.current().job), &mut job);

        let outcome = self.submit_job(job, expected, actor, message, changes)?;
        self.bind_found_volumes(&key, found, changes);
        Ok(outcome)
    }

    /// Marks the dependents of the changed jobs as dirty. This is not transitive, because a dependency
    /// condition reads only one job.
    fn mark_dependents(&self, changes: &mut Changes) {
        if self.job_indexes.dependents.is_empty() {
            return;
        }
        let waiting: Vec<JobKey> =
            changes.jobs.iter().flat_map(|job| self.job_indexes.dependents.of(job)).cloned().collect();
        // Skip jobs that no longer exist.
        changes.jobs.extend(waiting.into_iter().filter(|job| self.jobs.get(job).is_some()));
    }

    pub(super) fn written(&self, changed: bool) -> Outcome {
        Outcome::Written { changed, version: JobVersion(0), revision: self.revision }
    }
}

#[cfg(test)]
mod tests;
