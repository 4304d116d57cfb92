//! Sets and removes secrets, and deploys the jobs that use them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::ids::JobVersion;

use crate::state::apply::ApplyResult;
use crate::state::deployment::apply::Origin;
use crate::state::secrets::{
    DataKey, RestoredSecrets, SealedValue, SecretId, SecretRecord, SecretVersion, referenced, service_pins,
};
use crate::state::table::for_each_value;
use crate::state::{Changes, JobRecord, Outcome, Rejection, State};

/// The number of versions that a secret retains, apart from older ones that jobs still need.
const VERSIONS_RETAINED: usize = 10;
const SECRETS_PER_NAMESPACE: usize = 1000;
/// Maximum size of all retained values of a namespace.
const BYTES_PER_NAMESPACE: usize = 16 << 20;

impl State {
    /// Stores the data key. A key that encrypts any value can only be replaced by itself, wrapped by another key.
    pub(in crate::state) fn put_data_key(&mut self, key: DataKey, replaces: Option<u64>) -> ApplyResult {
        let present = self.secrets.key.as_ref().map(|present| present.id);
        if present != replaces || self.data_key_in_use().is_some_and(|used| used.id != key.id) {
            return Err(key_changed());
        }
        self.secrets.key = Some(key);
        Ok(Outcome::Done)
    }

    /// Stores the values that are not the current ones, and deploys the jobs that are behind. The outcome has the
    /// version of the last secret.
    pub(in crate::state) fn put_secrets(
        &mut self,
        values: Vec<(SecretId, SealedValue)>,
        no_rollback: bool,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let before = self.secrets.all.clone();
        let ids: Vec<SecretId> = values.iter().map(|(id, _)| id.clone()).collect();
        for (id, value) in values {
            if let Err(rejection) = self.store_secret(id, value, no_rollback, actor) {
                self.secrets.all = before;
                return Err(rejection);
            }
        }
        let (mut changed, mut users) = (false, BTreeMap::new());
        for id in &ids {
            let is_new = self.secrets.all.get(id) != before.get(id);
            changed |= is_new;
            if is_new && self.alerts_use_secret(id) {
                self.alerts.config_revision = self.revision;
            }
            for (record, _) in self.secret_users(id) {
                // Batch allocations and those whose value was destroyed get the new value for their next start.
                let live = record.live.iter().filter(|_| is_new).filter_map(|id| self.allocs.get(*id));
                live.for_each(|alloc| changes.nodes.alloc(alloc.node, alloc.id));
                changed |= self.rerun_for_secret(&record, &id.name, is_new, changes);
                users.insert(record.key.clone(), record);
            }
        }
        let origin = if no_rollback { Origin::RevokedSecret } else { Origin::Submit };
        for record in users.values() {
            changed |= self.deploy_secrets(record, &ids, origin, actor, changes);
        }
        let latest = ids.last().and_then(|id| self.secrets.all.get(id)).map_or(0, |secret| secret.latest());
        Ok(Outcome::Written { changed, version: JobVersion(latest), revision: self.revision })
    }

    fn store_secret(
        &mut self,
        id: SecretId,
        value: SealedValue,
        no_rollback: bool,
        actor: &str,
    ) -> Result<(), Rejection> {
        if self.secrets.key.as_ref().is_none_or(|key| key.id != value.key_id) {
            return Err(key_changed());
        }
        let mut secret = Arc::unwrap_or_clone(self.secrets.all.get(&id).cloned().unwrap_or_default());
        if secret.digest.replace(value.digest) != Some(value.digest) {
            let (version, sealed) = (secret.latest() + 1, Some(value.sealed));
            secret.versions.push(SecretVersion { version, at: self.now, actor: actor.to_owned(), sealed });
        }
        if no_rollback {
            secret.versions.iter_mut().rev().skip(1).for_each(|older| older.sealed = None);
        }
        prune(&mut secret, self.secret_users(&id).into_iter().flat_map(|(_, pins)| pins));
        self.check_quota(&id, &secret)?;
        self.secrets.all.insert(id, Arc::new(secret));
        Ok(())
    }

    /// Pins a job whose services use one of the secrets `ids` to the current versions of all its secrets. Returns
    /// whether a deployment began.
    fn deploy_secrets(
        &mut self,
        record: &JobRecord,
        ids: &[SecretId],
        origin: Origin,
        actor: &str,
        changes: &mut Changes,
    ) -> bool {
        let old_pins = service_pins(&record.current().job);
        let is_set = |name: &str| ids.iter().any(|id| id.name == name);
        if !old_pins.keys().any(|name| is_set(name))
            || record.stopped
            || self.secret_deployment_blocker(record).is_some()
        {
            return false;
        }
        let mut job = record.current().job.as_ref().clone();
        job.groups.values_mut().for_each(|group| self.secrets.refresh(&record.key.namespace, group));
        let describe = |(name, new): (&str, u64)| match old_pins.get(name) {
            Some(old) if *old != new => Some(format!("secret {name}: version {old} -> {new}")),
            _ => is_set(name).then(|| format!("secret {name}: version {new} retried")),
        };
        let message = service_pins(&job).into_iter().filter_map(describe).collect::<Vec<_>>().join(", ");
        let outcome = self.put_job(record, job, origin, actor.to_owned(), message, changes);
        matches!(outcome, Ok(Outcome::Written { changed: true, .. }))
    }

    fn check_quota(&self, id: &SecretId, secret: &SecretRecord) -> Result<(), Rejection> {
        let others = self.secrets.in_namespace(&id.namespace).filter(|(other, _)| *other != id);
        let all: Vec<&SecretRecord> = others.map(|(_, other)| other.as_ref()).chain([secret]).collect();
        let values = all.iter().flat_map(|it| &it.versions).filter_map(|it| it.sealed.as_ref());
        let bytes: usize = values.map(bytes::Bytes::len).sum();
        if all.len() > SECRETS_PER_NAMESPACE || bytes > BYTES_PER_NAMESPACE {
            let message = format!(
                "cannot set secret `{id}`: a namespace holds at most {SECRETS_PER_NAMESPACE} secrets and {} MiB of values",
                BYTES_PER_NAMESPACE >> 20
            );
            return Err(Rejection::refused(message).hint("remove unused secrets with `minijob secret rm`"));
        }
        Ok(())
    }

    pub(in crate::state) fn remove_secret(&mut self, id: &SecretId) -> ApplyResult {
        let mut users: Vec<String> =
            self.secret_users(id).iter().map(|(it, _)| format!("job `{}`", it.key)).collect();
        users.extend(self.alerts_use_secret(id).then(|| "the alert configuration".to_owned()));
        if !users.is_empty() {
            let message = format!("secret `{id}` is in use by {}", users.join(", "));
            let hint = "deploy each user without the secret, or remove a job with `minijob stop --purge`";
            return Err(Rejection::refused(message).hint(hint));
        }
        if self.secrets.all.remove(id).is_none() {
            return Err(Rejection::not_found(format!("secret `{id}` not found")));
        }
        Ok(self.written(true))
    }

    /// Adapts the secrets of a backup to the keys of the cluster that restores it.
    pub(in crate::state) fn adopt_secrets(&mut self, restored: RestoredSecrets) {
        match restored {
            RestoredSecrets::Unchanged => {}
            RestoredSecrets::Rewrapped(key) => self.secrets.key = Some(key),
            RestoredSecrets::Discarded => {
                (self.ingress.account, self.ingress.certificates) = Default::default();
                self.secrets.key = None;
                self.secrets.logins.clear();
                for_each_value(&mut self.secrets.all, |secret| {
                    let secret = Arc::make_mut(secret);
                    secret.digest = None;
                    secret.versions.iter_mut().for_each(|version| version.sealed = None);
                });
                Arc::make_mut(&mut self.alerts.secrets).retain(|_, stored| referenced(stored).is_some());
            }
        }
    }
}

/// Drops the old versions that none of the `pins` receives.
fn prune(secret: &mut SecretRecord, pins: impl Iterator<Item = u64>) {
    let recent = secret.versions.iter().rev().take(VERSIONS_RETAINED);
    let retained: BTreeSet<u64> =
        pins.filter_map(|pin| secret.resolve(pin)).chain(recent).map(|it| it.version).collect();
    secret.versions.retain(|it| retained.contains(&it.version));
}

fn key_changed() -> Rejection {
    Rejection::conflict("the key that encrypts secrets was changed concurrently").hint("try again")
}
