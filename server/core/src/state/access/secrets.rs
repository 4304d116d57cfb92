//! The encrypted secrets, and the versions of them that jobs pin.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use jobspec::template::task_secret_names;
use proto::encoding::{binary, optional_binary};
use proto::ids::{JobKey, JobVersion};
use proto::model::{Group, Job, Route};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::logins::{Login, LoginId};
use crate::state::codec::rows;
use crate::state::deployment::is_same_spec;
use crate::state::{Alloc, JobRecord, Rejection, State, VersionRecord, steps};

/// The pin of a batch group, which always receives the current value. A real version number would make every
/// change of the secret run the group again.
pub const LATEST: u64 = 0;

/// Marks a value of [`crate::state::Alerts::secrets`] that is the `namespace/name` of a secret, not a ciphertext.
const REFERENCE_PREFIX: &str = "secret:";

pub type SecretId = JobKey;

/// All secrets, and the key that encrypts them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Secrets {
    /// `None` until the first value is stored.
    pub key: Option<DataKey>,
    #[serde(with = "rows")]
    pub all: imbl::OrdMap<SecretId, Arc<SecretRecord>>,
    #[serde(default, with = "rows")]
    pub logins: imbl::OrdMap<LoginId, Login>,
}

/// The random key that encrypts all secret values, including those of alert channels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataKey {
    /// A random number that identifies the key, however it is wrapped.
    pub id: u64,
    /// The fingerprint of the cluster key or the key file that wraps it.
    pub wrapped_by: u64,
    #[serde(with = "binary")]
    pub wrapped: Bytes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRecord {
    /// Oldest first. The last entry is the current version.
    pub versions: Vec<SecretVersion>,
    /// See [`SealedValue::digest`]. `None` if the current version has no value.
    pub digest: Option<[u8; 32]>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretVersion {
    /// Starts at 1.
    pub version: u64,
    pub at: Timestamp,
    pub actor: String,
    /// The encrypted value. `None` if it was destroyed.
    #[serde(with = "optional_binary")]
    pub sealed: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedValue {
    /// The [`DataKey::id`] of the key that encrypts it.
    pub key_id: u64,
    /// A keyed hash, which recognizes an unchanged value despite the random nonce of its ciphertext.
    pub digest: [u8; 32],
    #[serde(with = "binary")]
    pub sealed: Bytes,
}

/// What a restore does with the secrets of the backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoredSecrets {
    #[default]
    Unchanged,
    /// The data key of the backup, wrapped by a key of this cluster.
    Rewrapped(DataKey),
    /// Destroys the values. The names and version numbers remain, so that the values can be set again.
    Discarded,
}

impl SecretRecord {
    #[must_use]
    pub fn latest(&self) -> u64 {
        self.versions.last().map_or(0, |it| it.version)
    }

    /// Returns the version that a pin receives. If the pinned value was destroyed, that is the next value.
    #[must_use]
    pub fn resolve(&self, pin: u64) -> Option<&SecretVersion> {
        let pin = if pin == LATEST { self.latest() } else { pin };
        self.versions.iter().find(|it| it.version >= pin && it.sealed.is_some())
    }
}

impl Secrets {
    #[must_use]
    pub fn get(&self, namespace: &str, name: &str) -> Option<&SecretRecord> {
        self.all.get(&SecretId::new(namespace, name)).map(AsRef::as_ref)
    }

    pub fn in_namespace<'s>(
        &'s self,
        namespace: &'s str,
    ) -> impl Iterator<Item = (&'s SecretId, &'s Arc<SecretRecord>)> {
        self.all.range(SecretId::new(namespace, "")..).take_while(move |(id, _)| id.namespace == namespace)
    }

    /// Returns the current version number of a secret, or `None` if it has no value.
    fn current(&self, namespace: &str, name: &str) -> Option<u64> {
        Some(self.get(namespace, name)?.resolve(LATEST)?.version)
    }

    /// Moves the pins of a group to the current versions. The pin of a secret without a value stays.
    pub fn refresh(&self, namespace: &str, group: &mut Group) {
        let pins = group.tasks.values_mut().flat_map(|task| &mut task.secret_versions);
        for (name, pin) in pins.filter(|(_, pin)| **pin != LATEST) {
            *pin = self.current(namespace, name).unwrap_or(*pin);
        }
    }

    /// Pins the job to the current versions of the secrets that it names, and discards its previous pins.
    ///
    /// # Errors
    /// Rejects a job that names a secret without a value.
    pub fn pin(&self, job: &mut Job) -> Result<(), Rejection> {
        let mut missing = BTreeSet::new();
        for group in job.groups.values_mut() {
            let is_batch = group.kind.is_batch();
            for task in group.tasks.values_mut() {
                task.secret_versions.clear();
                for name in task_secret_names(task) {
                    let Some(current) = self.current(&job.key.namespace, &name) else {
                        missing.insert(name);
                        continue;
                    };
                    task.secret_versions.insert(name, if is_batch { LATEST } else { current });
                }
            }
        }
        let is_set = |name: &String| self.current(&job.key.namespace, name).is_some();
        missing.extend(job.routes().flat_map(Route::secrets).filter(|name| !is_set(name)).cloned());
        let Some(first) = missing.first() else { return Ok(()) };
        let (key, list) = (&job.key, missing.iter().map(String::as_str).collect::<Vec<_>>().join(", "));
        let message =
            format!("job `{key}` needs secrets that are not set in namespace `{}`: {list}", key.namespace);
        let first = SecretId::new(&key.namespace, first);
        let hint = format!("set each one, for example with `minijob secret set {first}`");
        Err(Rejection::refused(message).hint(hint))
    }
}

/// Returns the versions that the tasks of a group pin, by name.
#[must_use]
pub fn pins(group: &Group) -> BTreeMap<&str, u64> {
    let pins = group.tasks.values().flat_map(|task| &task.secret_versions);
    pins.map(|(name, pin)| (name.as_str(), *pin)).collect()
}

/// Returns whether a new value of a secret runs a batch group again.
#[must_use]
pub fn reruns_for(group: &Group, secret: &str) -> bool {
    group.rerun && pins(group).contains_key(secret)
}

/// Returns the versions that the services of a job pin, by name.
#[must_use]
pub fn service_pins(job: &Job) -> BTreeMap<&str, u64> {
    job.groups.values().flat_map(|group| pins(group)).filter(|(_, pin)| *pin != LATEST).collect()
}

pub(in crate::state) fn without_pins(group: &Group) -> Group {
    let mut group = group.clone();
    group.tasks.values_mut().for_each(|task| task.secret_versions.clear());
    group
}

/// Returns whether two jobs differ at most in their counts and the versions of their secrets.
pub(crate) fn is_same_program(job: &Job, other: &Job) -> bool {
    let unpinned = |job: &Job| {
        let mut job = job.clone();
        job.groups.values_mut().for_each(|group| **group = without_pins(group));
        job
    };
    is_same_spec(&unpinned(job), &unpinned(other))
}

/// Returns the value of [`crate::state::Alerts::secrets`] that refers to a secret.
#[must_use]
pub fn reference(id: &SecretId) -> String {
    format!("{REFERENCE_PREFIX}{}/{}", id.namespace, id.name)
}

/// Returns the secret that a value of [`crate::state::Alerts::secrets`] refers to, or `None` for a ciphertext.
#[must_use]
pub fn referenced(stored: &str) -> Option<SecretId> {
    let (namespace, name) = stored.strip_prefix(REFERENCE_PREFIX)?.split_once('/')?;
    Some(SecretId::new(namespace, name))
}

impl JobRecord {
    /// Returns the current version, and those that an automatic rollback may restore.
    pub(in crate::state) fn reachable_versions(&self) -> BTreeSet<JobVersion> {
        let current = self.current();
        let mut versions = BTreeSet::from([current.version]);
        if !current.is_stable() {
            versions.extend(current.deployment.referenced_versions());
            versions.extend(self.last_stable().map(|stable| stable.version));
        }
        versions
    }
}

impl State {
    /// Returns the data key if it encrypts any value. A backup is then useless without the key that wraps it.
    #[must_use]
    pub fn data_key_in_use(&self) -> Option<&DataKey> {
        let is_used = self.secrets.all.values().any(|secret| secret.digest.is_some())
            || !self.secrets.logins.is_empty()
            || self.ingress.has_sealed_values()
            || self.alerts.secrets.values().any(|stored| referenced(stored).is_none());
        self.secrets.key.as_ref().filter(|_| is_used)
    }

    #[must_use]
    pub fn alerts_use_secret(&self, id: &SecretId) -> bool {
        let reference = reference(id);
        self.alerts.secrets.values().any(|stored| *stored == reference)
    }

    /// Returns the jobs that need a secret, each with the pins that it needs.
    #[must_use]
    pub fn secret_users(&self, id: &SecretId) -> Vec<(Arc<JobRecord>, BTreeSet<u64>)> {
        let jobs = self.jobs.iter().filter(|(key, _)| key.namespace == id.namespace);
        let users = jobs.map(|(_, record)| {
            let needed = self.needed_pins(record).into_iter().filter(|(name, _)| *name == id.name);
            (record.clone(), needed.map(|(_, pin)| pin).collect::<BTreeSet<u64>>())
        });
        users.filter(|(_, pins)| !pins.is_empty()).collect()
    }

    /// Returns the pins of the versions that a job runs, would start with, or may be rolled back to.
    #[must_use]
    pub fn needed_pins<'r>(&self, record: &'r JobRecord) -> BTreeSet<(&'r str, u64)> {
        let live = self.live_allocs(record).map(|alloc| alloc.version);
        let needed: BTreeSet<JobVersion> = live.chain(record.reachable_versions()).collect();
        let versions = needed.into_iter().filter_map(|version| record.version(version));
        let of_tasks = versions.flat_map(|version| version.job.groups.values()).flat_map(|group| pins(group));
        // A route always uses the current value.
        let of_routes = record.claimed_routes().flat_map(Route::secrets).map(|name| (name.as_str(), LATEST));
        of_tasks.chain(of_routes).collect()
    }

    /// Returns whether a job that is not stopped pins an older version of a secret, or still runs with one.
    #[must_use]
    pub fn is_behind(&self, record: &JobRecord, name: &str, latest: u64) -> bool {
        let live = self.live_allocs(record).filter(|alloc| alloc.is_active());
        let current = record.current().job.groups.values().map(|group| &**group);
        let mut groups = current.chain(live.filter_map(|alloc| record.spec_of(alloc)));
        !record.stopped && groups.any(|it| pins(it).get(name).is_some_and(|pin| (1..latest).contains(pin)))
    }

    /// Returns why a new version of a secret cannot be deployed to a job now, and what the user can do.
    #[must_use]
    pub fn secret_deployment_blocker(&self, record: &JobRecord) -> Option<String> {
        let (key, VersionRecord { version, job, deployment, .. }) = (&record.key, &**record.current());
        let fallback = deployment.fallback.and_then(|version| record.version(version));
        if deployment.has_failed() {
            // A new value may correct a version that changed only secrets.
            let is_bad = fallback.is_some_and(|fallback| !is_same_program(&fallback.job, job));
            return is_bad.then(|| {
                format!("its version {version} has failed; correct it, or run `minijob revert {key}`")
            });
        }
        if deployment.is_paused() {
            return Some(format!(
                "its deployment is paused; run `minijob deployment resume {key}`, then set the secret again"
            ));
        }
        let steps = steps(job);
        let step =
            self.live_allocs(record).find(|alloc| alloc.is_active() && steps.contains(&*alloc.group))?;
        Some(format!("its step `{}` is running; set the secret again when the step has ended", step.group))
    }

    /// Returns the version of each secret that an allocation receives, or `None` for one without a value.
    #[must_use]
    pub fn secrets_of(&self, alloc: &Alloc) -> Vec<(&str, Option<&SecretVersion>)> {
        let spec = self.spec_of(alloc);
        let resolve = |name: &str, pin| self.secrets.get(&alloc.job.namespace, name)?.resolve(pin);
        spec.into_iter().flat_map(pins).map(|(name, pin)| (name, resolve(name, pin))).collect()
    }
}
