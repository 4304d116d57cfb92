//! Encrypts and decrypts secret values.
//!
//! A random data key encrypts every value. The state holds that key, wrapped by the cluster key that also
//! encrypts the CA. A server without a cluster key wraps it with a key file in its data directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use pki::proof::{Secret, mac};
use pki::{purpose, seal};
use proto::error::Error;
use proto::ids::{AllocId, NodeId, random_u64};
use proto::key::ClusterKey;
use proto::model::{Auth, Group};
use proto::wire::v1;
use server_core::state::logins::{Login, LoginId};
use server_core::state::secrets::{DataKey, RestoredSecrets, SealedValue, SecretId, SecretVersion, pins};
use server_core::state::{Kind, State};

use crate::cluster::Cluster;
use crate::membership::certificates::Certificates;

/// The key file of a server without a cluster key, in its data directory.
const KEY_FILE: &str = "secrets.key";
/// Maximum size of the values of one allocation, which must fit into a message to its agent.
const BYTES_PER_ALLOC: usize = 1 << 20;
const SNAPSHOT_LABEL: &str = "snapshot";
const REWRAP_INTERVAL: Duration = Duration::from_millis(500);

/// A key that can wrap the data key, with its fingerprint.
type WrappingKey = (u64, Secret);

/// Gives access to the values of secrets. Cheap to clone.
#[derive(Clone)]
pub struct SecretStore {
    certificates: Option<Certificates>,
    key_file: PathBuf,
    /// The unwrapped data key and its ID. The lock also serializes the creation of the key file.
    cached: Arc<Mutex<Option<(u64, Secret)>>>,
}

impl SecretStore {
    #[must_use]
    pub fn new(certificates: Option<Certificates>, data_dir: &Path) -> Self {
        Self { certificates, key_file: data_dir.join(KEY_FILE), cached: Arc::default() }
    }

    /// Encrypts a value, which can then be decrypted only with the same `label`. Creates the data key on first
    /// use.
    ///
    /// # Errors
    /// Fails if this server cannot unwrap the data key, or cannot store a new one.
    pub async fn seal(&self, cluster: &Cluster, label: &str, value: &[u8]) -> Result<SealedValue, Error> {
        let state = cluster.snapshot();
        if state.data_key_in_use().is_none() && self.data_key(&state).is_err() {
            let secret = ClusterKey::generate().map_err(internal)?.secret(purpose::SECRETS);
            let key = wrap(self.wrapping_key(&state)?, random_u64(), &secret)?;
            // If a concurrent request has stored a key first, this one is rejected and that one is used.
            let replaces = state.secrets.key.as_ref().map(|it| it.id);
            cluster.propose(Kind::PutDataKey { key, replaces }).await?;
        }
        let (key_id, key) = self.data_key(&cluster.snapshot())?;
        let digest = mac(&mac(&mac(&key, b"digest"), label.as_bytes()), value);
        let sealed = seal::seal(&mac(&key, b"value"), label, value).map_err(internal)?;
        Ok(SealedValue { key_id, digest, sealed: sealed.into() })
    }

    /// Decrypts the result of [`Self::seal`].
    ///
    /// # Errors
    /// Fails if this server cannot unwrap the data key, or if the ciphertext does not belong to `label`.
    pub fn open(&self, state: &State, label: &str, sealed: &[u8]) -> Result<Bytes, Error> {
        let (_, key) = self.data_key(state)?;
        let corrupt = |_| internal(format!("the stored value of {label} is corrupt; set it again"));
        seal::open(&[mac(&key, b"value")], label, sealed).map(Bytes::from).map_err(corrupt)
    }

    /// Decrypts a version of a secret.
    ///
    /// # Errors
    /// `not_found` if there is no such version or its value was destroyed, or an error of [`Self::open`].
    pub fn value(
        &self,
        state: &State,
        id: &SecretId,
        version: Option<&SecretVersion>,
    ) -> Result<Bytes, Error> {
        let sealed = version.and_then(|version| version.sealed.as_ref()).ok_or_else(|| {
            Error::not_found(format!("secret `{id}` has no value"))
                .hint(format!("set it with `minijob secret set {id}`"))
        })?;
        self.open(state, &label(id), sealed)
    }

    /// Decrypts a login.
    ///
    /// # Errors
    /// Those of [`Self::open`].
    pub fn login(&self, state: &State, id: &LoginId, login: &Login) -> Result<Auth, Error> {
        let password = self.open(state, &id.label(), &login.password.sealed)?;
        Ok(Auth {
            username: login.username.clone(),
            password: String::from_utf8_lossy(&password).into_owned(),
        })
    }

    /// Encrypts a snapshot, so that the cluster key alone opens it.
    ///
    /// # Errors
    /// Fails if this server does not have the current key.
    pub fn seal_snapshot(&self, state: &State, snapshot: &[u8]) -> Result<Vec<u8>, Error> {
        let (_, key) = self.wrapping_key(state)?;
        seal::seal(&mac(&key, SNAPSHOT_LABEL.as_bytes()), SNAPSHOT_LABEL, snapshot).map_err(internal)
    }

    /// Decrypts the result of [`Self::seal_snapshot`] with this server's keys or with `old_keys`.
    ///
    /// # Errors
    /// `refused` if no key matches, or if the snapshot was modified.
    pub fn open_snapshot(&self, sealed: &[u8], old_keys: &[ClusterKey]) -> Result<Vec<u8>, Error> {
        let keys: Vec<Secret> =
            self.keys(old_keys).iter().map(|key| mac(key, SNAPSHOT_LABEL.as_bytes())).collect();
        seal::open(&keys, SNAPSHOT_LABEL, sealed).map_err(|_| {
            Error::refused("the snapshot was encrypted with another cluster key, or is corrupt").hint(format!(
                "pass `--key-file` with the cluster key of that time, or with `{KEY_FILE}` of a server without one"
            ))
        })
    }

    /// Adds to each assignment the values that its allocation pins, if that allocation is on `node`.
    pub fn fill(&self, state: &State, node: NodeId, assignments: &mut [v1::Assignment]) {
        for assignment in assignments {
            let alloc = state.allocs.get(AllocId(assignment.alloc_id));
            let Some(alloc) = alloc.filter(|alloc| alloc.node == node) else { continue };
            let Some(group) = state.spec_of(alloc) else { continue };
            if alloc.is_terminal() {
                // Without a reason, a poststop task would wait for the value until its deadline.
                let reason = || "the servers have recorded the allocation's end".to_owned();
                let errors = pins(group).into_keys().map(|name| (name.to_owned(), reason()));
                assignment.secret_errors.extend(errors);
            } else {
                self.fill_for(state, &alloc.job.namespace, group, assignment);
            }
        }
    }

    /// Adds the logins and the secrets of a group to an assignment, or the reasons why secrets are unavailable.
    pub fn fill_for(&self, state: &State, namespace: &str, group: &Group, assignment: &mut v1::Assignment) {
        for (id, login) in state.registry_logins(namespace, group) {
            // Without the login, the pull fails and says so.
            if let (LoginId::Registry { host, .. }, Ok(Auth { username, password })) =
                (id, self.login(state, id, login))
            {
                assignment.logins.insert(host.clone(), v1::Auth { username, password });
            }
        }

        let mut bytes = 0;
        for (name, pin) in pins(group) {
            let version = state.secrets.get(namespace, name).and_then(|secret| secret.resolve(pin));
            let value = self.value(state, &SecretId::new(namespace, name), version);
            bytes += value.as_ref().map_or(0, Bytes::len);
            let reason = match value {
                Ok(value) if bytes <= BYTES_PER_ALLOC => {
                    assignment.secrets.insert(name.to_owned(), value);
                    continue;
                }
                Ok(_) => {
                    format!("the secrets of the group exceed the limit of {} MiB", BYTES_PER_ALLOC >> 20)
                }
                Err(error) if error.hint.is_empty() => error.message,
                Err(error) => format!("{}; {}", error.message, error.hint),
            };
            assignment.secret_errors.insert(name.to_owned(), reason);
        }
    }

    /// Wraps the data key of `backup` for the cluster whose state is `state`. `old_keys` supplement this
    /// server's keys.
    ///
    /// # Errors
    /// `refused` if the backup has secrets and no key unwraps its data key.
    pub fn adopt(
        &self,
        state: &State,
        backup: &State,
        old_keys: &[ClusterKey],
    ) -> Result<RestoredSecrets, Error> {
        let Some(key) = backup.data_key_in_use() else { return Ok(RestoredSecrets::Unchanged) };
        let own = self.data_key(state).ok().filter(|(id, _)| *id == key.id).map(|(_, secret)| secret);
        let Some(secret) = own.or_else(|| self.unwrap(key, old_keys)) else {
            let message = format!(
                "cannot restore the snapshot: its secrets need the key {:016x}, which the servers do not have",
                key.wrapped_by
            );
            return Err(Error::refused(message).hint(format!(
                "pass `--key-file` with the cluster key of that time, or with `{KEY_FILE}` from the data directory of a \
                 server without a cluster key; if the key is lost, pass `--discard-secrets`"
            )));
        };
        Ok(RestoredSecrets::Rewrapped(wrap(self.wrapping_key(state)?, key.id, &secret)?))
    }

    /// Keeps the data key wrapped by the cluster key that encrypts the CA. That key changes in a key rotation,
    /// and when a server gets its first cluster key. Runs until canceled.
    pub async fn rewrap(self, cluster: Cluster) {
        let mut leadership = cluster.leadership();
        while self.certificates.is_some() && leadership.wait_for(|now| now.is_leader).await.is_ok() {
            // After a failure, the next pass or the next leader tries again.
            if let Some(key) = self.rewrapped(&cluster.snapshot()) {
                cluster.propose(Kind::PutDataKey { replaces: Some(key.id), key }).await.ok();
            }
            tokio::time::sleep(REWRAP_INTERVAL).await;
        }
    }

    fn rewrapped(&self, state: &State) -> Option<DataKey> {
        let wrapped_by = state.secrets.key.as_ref()?.wrapped_by;
        let wrapping = self.wrapping_key(state).ok().filter(|(fingerprint, _)| *fingerprint != wrapped_by)?;
        let (id, secret) = self.data_key(state).ok()?;
        wrap(wrapping, id, &secret).ok()
    }

    /// Returns the ID and the value of the state's data key.
    fn data_key(&self, state: &State) -> Result<(u64, Secret), Error> {
        let key = state.secrets.key.as_ref().ok_or_else(|| internal("the cluster has no key for secrets"))?;
        let mut cached = self.cached.lock();
        *cached = cached.filter(|(id, _)| *id == key.id).or_else(|| Some((key.id, self.unwrap(key, &[])?)));
        cached.ok_or_else(|| {
            let message = format!("cannot decrypt secrets: this server does not have the key {:016x}", key.wrapped_by);
            Error::refused(message).hint(format!(
                "put that key into its cluster key file or into `{KEY_FILE}` in its data directory, and restart it"
            ))
        })
    }

    fn unwrap(&self, key: &DataKey, other_keys: &[ClusterKey]) -> Option<Secret> {
        seal::open(&self.keys(other_keys), purpose::SECRETS, &key.wrapped).ok()?.try_into().ok()
    }

    fn keys(&self, other_keys: &[ClusterKey]) -> Vec<Secret> {
        let local = ClusterKey::read_all(&self.key_file).unwrap_or_default();
        let keys = self.certificates.iter().flat_map(Certificates::wrapping_keys);
        keys.chain(local.iter().chain(other_keys).map(derive)).map(|(_, secret)| secret).collect()
    }

    /// Returns the key that should wrap the data key. Creates the key file if it is needed and missing.
    fn wrapping_key(&self, state: &State) -> Result<WrappingKey, Error> {
        if let Some(certificates) = &self.certificates {
            // Every server has the key that encrypts the CA, even during a rotation.
            let shared = certificates.sealed_with(state);
            let key = certificates.wrapping_keys().into_iter().find(|(id, _)| Some(*id) == shared);
            let not_ready = "cannot store secrets, because this server cannot decrypt the cluster CA yet";
            return key
                .ok_or_else(|| Error::unavailable(not_ready).hint("see `minijob operator key status`"));
        }
        let _creating = self.cached.lock();
        if !self.key_file.try_exists().map_err(internal)? {
            ClusterKey::replace(&[ClusterKey::generate().map_err(internal)?], &self.key_file)
                .map_err(internal)?;
        }
        ClusterKey::read(&self.key_file).map(|key| derive(&key)).map_err(internal)
    }
}

/// Returns the label that binds a ciphertext to its secret.
#[must_use]
pub fn label(id: &SecretId) -> String {
    proto::ingress::secret_label(&id.namespace, &id.name)
}

fn derive(key: &ClusterKey) -> WrappingKey {
    (key.fingerprint(), key.secret(purpose::SECRETS))
}

fn wrap((wrapped_by, wrapping): WrappingKey, id: u64, secret: &Secret) -> Result<DataKey, Error> {
    let wrapped = seal::seal(&wrapping, purpose::SECRETS, secret).map_err(internal)?;
    Ok(DataKey { id, wrapped_by, wrapped: wrapped.into() })
}

fn internal(cause: impl std::fmt::Display) -> Error {
    Error::internal(cause.to_string())
}
