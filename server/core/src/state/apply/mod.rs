//! Applies commands. The result is deterministic, and a rejected command changes only the revision and the
//! time.

mod alerts;
mod capacity;
mod clock;
mod cluster_version;
mod colocation;
mod deployments;
mod drain;
mod external_services;
mod gc;
mod health;
mod jobs;
mod leader_epoch;
mod lost;
mod members;
mod node_admin;
mod node_identity;
mod nodes;
mod plans;
mod replacements;
mod reschedule_pause;
mod restart;
mod restore;
mod settings;
mod slots;
mod statuses;
mod versions;
mod volume_bindings;

pub use external_services::MAX_MONITORED_PER_NODE;
pub use jobs::SPEC_CHANGED;
pub use members::MAX_REVOKED_MEMBERS;
pub use plans::stop_reason_code;

use proto::ids::{JobKey, Revision};
use proto::time::Timestamp;

use super::dedup::CachedResult;
use super::{Applied, Changes, Command, Kind, Outcome, RecordError, State, codec};
use crate::state::images;

/// Number of recent results that are cached regardless of age, so that a clock jump cannot break a client's
/// retry.
const DEDUP_MIN_ENTRIES: usize = 4096;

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
        self.apply(Command::internal(now.shifted(self.clock_offset_ms.saturating_neg()), kind))
    }

    /// Decodes a log entry and applies it like [`State::apply`].
    ///
    /// # Errors
    /// Returns [`RecordError`] if this version cannot decode the command. The state is then unchanged.
    pub fn apply_encoded(&mut self, bytes: &[u8]) -> Result<Applied, RecordError> {
        let command = codec::decode_command(bytes)?;
        let hash = codec::body_hash_of(&command, bytes);
        Ok(self.apply_hashed(command, hash))
    }

    fn apply_hashed(&mut self, command: Command, hash: u64) -> Applied {
        let mut changes = Changes::default();
        self.revision = self.revision.next();
        self.now = self.now.max(command.now.shifted(self.clock_offset_ms));
        self.dedup.expire(self.now, DEDUP_MIN_ENTRIES);
        self.staging.take_if(|staging| staging.is_abandoned(self.now));
        if let Some(outcome) = self.dedup.lookup(command.request, hash) {
            return Applied { outcome, changes };
        }
        let request = command.request;
        let outcome = self.dispatch(command, &mut changes);
        self.mark_dependents(&mut changes);
        self.dedup.insert(request, CachedResult { at: self.now, body_hash: hash, outcome: outcome.clone() });
        Applied { outcome, changes }
    }

    fn dispatch(&mut self, command: Command, changes: &mut Changes) -> Outcome {
        match command.kind {
            Kind::EstablishLeadership { server, boot_nonce, cluster_epoch } => {
                self.establish_leadership(server, boot_nonce, cluster_epoch, changes)
            }
            Kind::StepClock { to } => self.step_clock(to, changes),
            Kind::Tick => Outcome::Done,
            Kind::PutJob { mut job, expected, message } => {
                // Another command may have updated the digests since this one was proposed.
                images::carry_over(self.jobs.get(&job.key).map(|record| &*record.current().job), &mut job);
                self.submit_job(*job, expected, command.actor, message, changes)
            }
            Kind::StopJob { key, purge } => self.stop_job(&key, purge, &command.actor, changes),
            Kind::ScaleJob { key, group, count } => {
                self.scale_job(&key, &group, count, command.actor, changes)
            }
            Kind::StartJob { key } => self.start_job(&key, &command.actor, changes),
            Kind::RevertJob { key, to } => self.revert_job(&key, to, command.actor, changes),
            Kind::RestartJob { key, group, at_once } => {
                self.restart_job(&key, group.as_deref(), at_once, command.actor, changes)
            }
            Kind::RenewImages { key, at_once, digests } => {
                self.renew_images(&key, at_once, &digests, command.actor, changes)
            }
            Kind::RestartAlloc { alloc } => self.restart_alloc(alloc, &command.actor, changes),
            Kind::ChangeDeployment { key, version, action } => {
                self.change_deployment(&key, version, action, &command.actor, changes)
            }
            Kind::PutMonitored { node, generation, resources } => {
                self.put_monitored(node, generation, resources, changes)
            }
            Kind::RecordJobHealth(jobs) => self.record_job_health(jobs),
            Kind::ChangeAlerts(change) => self.change_alerts(*change, &command.actor, changes),
            Kind::RebindVolume { key, group, index, to } => {
                self.rebind_volumes(&key, (group.as_deref(), index), to, &command.actor, changes)
            }
            Kind::DrainNode { node, step } => self.drain_node(node, step, &command.actor, changes),
            Kind::PurgeNode { node } => self.purge_node(node, &command.actor, changes),
            Kind::StopUnknown { node } => self.stop_unknown(node, &command.actor, changes),
            Kind::ReportDuplicate { node, message } => self.report_duplicate(node, message, changes),
            Kind::ApplyPlan(plan) => self.apply_plan(plan, changes),
            Kind::RegisterNode { identity, reported, seen } => {
                self.register_node(identity, reported, seen, changes)
            }
            Kind::NodeLiveness(list) => self.node_liveness(&list, changes),
            Kind::NodeEligibility { node, eligibility } => {
                self.set_node_eligibility(node, eligibility, &command.actor, changes)
            }
            Kind::AllocStatus { node, generation, statuses } => {
                self.alloc_status(node, generation, statuses, changes)
            }
            Kind::PutHealth { healthy } => self.put_health(&healthy, changes),
            Kind::PutSettings(settings) => self.put_settings(settings),
            Kind::SetSettings(list) => self.set_settings(&list, &command.actor, changes),
            Kind::Gc(gc) => self.collect_garbage(&gc, changes),
            Kind::PutAuthority(authority) => self.put_authority(authority),
            Kind::RevokeMember { id, revoked } => self.revoke_member(id, revoked),
            Kind::PauseRescheduling(nodes) => self.pause_rescheduling(&nodes, changes),
            Kind::RaiseClusterVersion(version) => self.raise_cluster_version(version, changes),
            Kind::ResumeRescheduling => self.resume_rescheduling(&command.actor, changes),
            Kind::PutOperatorToken(token) => self.put_operator_token(token),
            Kind::RestoreChunk { upload, offset, data } => self.stage(upload, offset, data),
            Kind::Recover { cluster_epoch, survivor } => self.recover(cluster_epoch, &survivor, changes),
            Kind::Restore { upload, bytes, cluster_epoch, force } => {
                self.restore(upload, bytes, cluster_epoch, force, &command.actor, changes)
            }
        }
    }

    /// Marks the dependents of the changed jobs as dirty. This is not transitive, because a dependency
    /// condition reads only one job.
    fn mark_dependents(&self, changes: &mut Changes) {
        if self.dependents.is_empty() {
            return;
        }
        let waiting: Vec<JobKey> =
            changes.jobs.iter().flat_map(|job| self.dependents.of(job)).cloned().collect();
        // Skip jobs that no longer exist.
        changes.jobs.extend(waiting.into_iter().filter(|job| self.jobs.get(job).is_some()));
    }

    /// Returns the revision of the command that is being applied.
    pub(super) fn current_revision(&self) -> Revision {
        self.revision
    }
}

#[cfg(test)]
mod tests;
