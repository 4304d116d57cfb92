//! Replaces the state with a backup, or continues it after the loss of the quorum.
//!
//! Ids stay unique across a restore: the state gets a new cluster epoch, and its revision and allocation ids
//! exceed those of both the backup and the replaced state. Every node must register again. The restore also
//! ends the leader epoch, so plans in flight are rejected.

use bytes::Bytes;
use proto::ids::{ClusterEpoch, NodeId, Revision};
use proto::model::{EventKind, Subject};

use crate::state::apply::ApplyResult;
use crate::state::backup::{self, Backup};
use crate::state::history::events::EventDraft;
use crate::state::secrets::RestoredSecrets;
use crate::state::{Changes, Outcome, Rejection, RestorePoint, Staging, State};

/// The number of earlier cluster epochs whose agents are still accepted.
const MAX_ANCESTOR_EPOCHS: usize = 64;

/// The jump in allocation ids at a restore. It exceeds the number of ids that the original cluster can have
/// used since the backup. Part of the new cluster epoch is added, so two restores of one backup also get
/// different ids.
const ID_GAP: u64 = 1 << 32;

/// The largest counter value accepted from a backup, which leaves room to increment it without overflow.
const COUNTER_MAX: u64 = 1 << 62;

impl State {
    pub(in crate::state) fn stage(&mut self, upload: u64, offset: u64, data: Bytes) -> ApplyResult {
        let mut staging = match &self.staging {
            Some(staging) if staging.upload == upload => staging.clone(),
            _ if offset == 0 => Staging::new(upload, self.now),
            _ => return Err(upload_not_found()),
        };
        staging.append(offset, data, self.now)?;
        self.staging = Some(staging);
        Ok(Outcome::Done)
    }

    /// Replaces the state with the staged backup.
    pub(in crate::state) fn restore(
        &mut self,
        (upload, bytes): (u64, u64),
        cluster_epoch: ClusterEpoch,
        force: bool,
        secrets: RestoredSecrets,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let backup = self.validate_staged(upload, bytes, cluster_epoch, force)?;
        let meta = backup.meta;
        let mut after = self.restored_from(backup.state, cluster_epoch);
        after.adopt_secrets(secrets);
        after.fail_restored_runs(changes);
        let message = format!(
            "{actor} restored the snapshot of {}: {} jobs, {} allocations",
            meta.taken_at, meta.jobs, meta.allocs
        );
        Ok(self.replace_with(after, message, changes))
    }

    /// Restores the state from itself, because the lost servers may have had a newer state that agents have
    /// seen. The cluster id changes too, so that the lost servers cannot take part in Raft if they return.
    pub(in crate::state) fn recover(
        &mut self,
        cluster_epoch: ClusterEpoch,
        survivor: &str,
        changes: &mut Changes,
    ) -> Outcome {
        let mut from = self.clone();
        // Fence tokens are revisions, and must exceed those that the lost servers have issued.
        from.revision = Revision(from.revision.0 + ID_GAP);
        let mut after = self.restored_from(from, cluster_epoch);
        after.epochs.stable_id = Some(cluster_epoch);
        let message =
            format!("the cluster was recovered from server {survivor} after the loss of its quorum");
        self.replace_with(after, message, changes)
    }

    fn replace_with(&mut self, after: Self, message: String, changes: &mut Changes) -> Outcome {
        *self = after;
        self.cancel_restored_rebalances(changes);
        self.interrupt_restored_transfers(changes);
        changes.jobs.extend(self.jobs.keys().cloned());
        self.nodes.iter().for_each(|(id, _)| changes.nodes.node(*id));
        changes.freed_nodes.extend(self.nodes.iter().map(|(id, _)| *id));
        self.record(changes, EventDraft::warning(EventKind::StateRestored, Subject::default(), message));
        self.written(true)
    }

    /// Reads and validates the staged backup. Rejects it if it is incomplete, corrupt or too new, or if it
    /// would overwrite the jobs of another cluster without `force`.
    fn validate_staged(
        &self,
        upload: u64,
        bytes: u64,
        cluster_epoch: ClusterEpoch,
        force: bool,
    ) -> Result<Backup, Rejection> {
        let staging = self.staging.as_ref().filter(|staging| staging.upload == upload);
        let staging = staging.filter(|staging| staging.bytes() == bytes).ok_or_else(upload_not_found)?;
        let backup = backup::read(staging.reader())
            .map_err(|error| Rejection::invalid(format!("cannot restore the snapshot: {error}")))?;
        let counters = [backup.state.revision.0, backup.state.next_id, backup.state.now.0];
        if counters.iter().any(|counter| *counter > COUNTER_MAX) || cluster_epoch.0 == 0 {
            return Err(Rejection::invalid("cannot restore the snapshot: a counter is out of range"));
        }
        if backup.state.cluster_version > self.cluster_version {
            let (theirs, ours) = (backup.state.cluster_version, self.cluster_version);
            let message = format!(
                "cannot restore the snapshot: it needs cluster version {theirs}, but the cluster is at version {ours}"
            );
            return Err(Rejection::refused(message).hint(
                "upgrade all servers, wait until `minijob events` shows that the cluster version was raised, and restore again",
            ));
        }
        if force || self.jobs.is_empty() || self.shares_lineage(&backup.state) {
            return Ok(backup);
        }
        let (theirs, ours) = (backup.meta.cluster_epoch, self.epochs.current.unwrap_or(ClusterEpoch(0)));
        let message = format!(
            "the snapshot belongs to cluster {theirs}, but this is cluster {ours} and it has {} jobs",
            self.jobs.len()
        );
        Err(Rejection::refused(message).hint(
            "use `--force` to replace the jobs; their allocations keep running until they are stopped on their nodes",
        ))
    }

    /// Returns whether the two states share a cluster epoch or one descends from the other.
    pub(in crate::state) fn shares_lineage(&self, other: &Self) -> bool {
        let descends = |state: &Self, to: &Self| {
            to.epochs
                .current
                .is_some_and(|epoch| state.epochs.current == Some(epoch) || state.descends_from(epoch))
        };
        descends(self, other) || descends(other, self)
    }

    /// Turns the state from a backup into the next cluster epoch of this cluster.
    fn restored_from(&self, mut state: Self, cluster_epoch: ClusterEpoch) -> Self {
        let is_replacement = self.jobs.is_empty() && !self.shares_lineage(&state);
        self.carry_addresses(&mut state, cluster_epoch);
        state.audit = self.audit_after_restore(&state);
        let revision = self.revision.max(state.revision.next());
        let epochs = state.epochs.ancestors.iter().chain(&state.epochs.current);
        let epochs = epochs.chain(&self.epochs.ancestors).chain(&self.epochs.current).copied();
        let mut ancestors = imbl::Vector::new();
        for epoch in epochs {
            ancestors.retain(|previous| *previous != epoch);
            ancestors.push_back(epoch);
        }
        while ancestors.len() > MAX_ANCESTOR_EPOCHS {
            ancestors.pop_front();
        }
        state.epochs.previous = state.epochs.current;
        state.epochs.current = Some(cluster_epoch);
        state.epochs.ancestors = ancestors;
        // The servers keep their cluster id, which may differ from that of the backup.
        state.epochs.stable_id = self.cluster_id();
        let next_id = state.next_id;
        state.next_id = state.next_id.max(self.next_id) + ID_GAP + (cluster_epoch.0 & 0xffff_ffff);
        if state.now > self.now {
            // The backup was taken while a clock was ahead.
            state.move_cursors(self.now, Some(self.now));
            state.move_time_to(self.now);
        }
        state.clock.steps.clone_from(&self.clock.steps);
        (state.now, state.clock.offset_ms) = (self.now, self.clock.offset_ms);
        self.carry_credentials(&mut state, is_replacement);
        state.cluster_version = state.cluster_version.max(self.cluster_version);
        state.revision = revision;
        (state.leader_epoch, state.last_plan_seq, state.staging) = (None, 0, None);
        // A pause in the backup refers to node losses at the time of the backup.
        state.reschedule_pause = None;
        state.epochs.restored = Some(RestorePoint { at: state.now, next_id, revision });
        state.dedup.expire(state.now, 0);
        self.close_sessions(&mut state, revision);
        state
    }

    /// Puts the current credentials into a restored state, so that a backup revives none that were revoked since.
    ///
    /// New servers that replace lost ones also accept the tokens of the backup. They adopt its CA if they have its
    /// cluster key, so that the agents can reconnect with their certificates.
    fn carry_credentials(&self, state: &mut Self, is_replacement: bool) {
        let key_of =
            |state: &Self| state.credentials.authority.as_ref().map(|authority| authority.sealed_with);
        if is_replacement && key_of(state) == key_of(self) {
            state.credentials.revoked.extend(self.credentials.revoked.clone());
            // They pin the CA that is discarded.
            state.credentials.join_tokens.clear();
        } else {
            (state.credentials.authority, state.credentials.revoked) =
                (self.credentials.authority.clone(), self.credentials.revoked.clone());
            state.credentials.join_tokens = self.credentials.join_tokens.clone();
            state.credentials.enrolled_agents.extend(self.credentials.enrolled_agents.clone());
        }
        let is_free = |name: &str| self.credentials.tokens.values().all(|token| token.spec.name != name);
        let tokens = std::mem::take(&mut state.credentials.tokens).into_iter();
        let kept = tokens.filter(|(_, token)| is_replacement && is_free(&token.spec.name));
        state.credentials.tokens = kept.chain(self.credentials.tokens.clone()).collect();
        state.credentials.logouts.extend(self.credentials.logouts.clone());
        // The admin who restores must not be locked out.
        state.credentials.operator_token = self.credentials.operator_token.clone();
    }

    /// Invalidates the sessions of both states, so that every node must register again.
    fn close_sessions(&self, state: &mut Self, at: Revision) {
        let ids: Vec<NodeId> = state.nodes.iter().map(|(id, _)| *id).collect();
        for id in ids {
            let before = self.nodes.get(&id).map(|record| record.generation).unwrap_or_default();
            if let Some(mut record) = state.nodes.get_mut(&id) {
                record.generation = record.generation.max(before).next();
                record.registered = at;
            }
        }
    }
}

fn upload_not_found() -> Rejection {
    Rejection::conflict("the snapshot upload was discarded: another restore started, or the upload timed out")
        .hint("start the restore again")
}
