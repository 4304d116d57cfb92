//! Key-value registries: etcd (also for SkyDNS), Consul KV and Zookeeper.
//!
//! These have no health model, so a service's key exists only while all of its checks pass. Keys are tied to
//! a lease or session that the agent renews, and expire when the agent is gone.

mod store;
mod zookeeper;

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use client_core::registry::ServiceInfo;
use client_core::registry::diff::{Registered, Step};
use client_core::registry::key::Layout;
use store::{Api, HttpStore};
use zookeeper::Zookeeper;

use super::consul::Token;
use super::http::Endpoint;
use super::{Registry, RegistryError, Result};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub kind: Kind,
    /// Endpoints, tried in order.
    pub endpoints: Vec<Endpoint>,
    pub layout: Layout,
    /// ACL token. Only used for Consul.
    pub token: Token,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The etcd v2 API, which Registrator uses.
    Etcd2,
    /// The etcd v3 API through its HTTP gateway. Requires etcd 3.4 or newer.
    Etcd3,
    Consul,
    Zookeeper,
}

pub(super) struct KvRegistry {
    layout: Layout,
    endpoints: Vec<Endpoint>,
    current: usize,
    store: Box<dyn Store>,
    /// Registered services by ID.
    services: BTreeMap<String, ServiceKey>,
}

#[async_trait]
trait Store: Send {
    fn set_endpoint(&mut self, endpoint: &Endpoint);

    /// Creates a lease or session for the keys, unless a valid one exists.
    async fn ensure_lease(&mut self) -> Result<()>;

    /// Returns the existing keys that belong to this agent.
    async fn owned_keys(&mut self, root: &str) -> Result<BTreeSet<String>>;

    async fn put(&mut self, key: &str, value: &str) -> Result<()>;

    async fn delete(&mut self, key: &str) -> Result<()>;

    /// Renews the lease, the session or the TTLs of `keys`.
    async fn renew(&mut self, keys: &[&str]) -> Result<()>;
}

struct ServiceKey {
    info: ServiceInfo,
    passes: Vec<bool>,
    key: String,
    value: String,
    exists: bool,
}

impl KvRegistry {
    pub(super) fn new(config: Config) -> Self {
        let Config { kind, endpoints, layout, token } = config;
        let first = endpoints.first().cloned().unwrap_or_default();
        let store: Box<dyn Store> = match kind {
            Kind::Zookeeper => Box::new(Zookeeper::new(first.address)),
            Kind::Etcd2 => Box::new(HttpStore::new(Api::Etcd2, first, token)),
            Kind::Etcd3 => Box::new(HttpStore::new(Api::Etcd3, first, token)),
            Kind::Consul => Box::new(HttpStore::new(Api::Consul, first, token)),
        };
        Self { layout, endpoints, current: 0, store, services: BTreeMap::new() }
    }

    /// Switches to the next endpoint if the current one is unavailable. Returns `outcome` unchanged.
    fn fail_over<T>(&mut self, outcome: Result<T>) -> Result<T> {
        if matches!(outcome, Err(RegistryError::Unavailable(_))) && self.endpoints.len() > 1 {
            self.current = (self.current + 1) % self.endpoints.len();
            self.store.set_endpoint(&self.endpoints[self.current]);
        }
        outcome
    }

    /// Writes the key of a service if all of its checks pass, and deletes it otherwise.
    async fn sync_key(&mut self, id: &str) -> Result<()> {
        let Some(service) = self.services.get_mut(id) else { return Ok(()) };
        let is_passing = service.passes.iter().all(|passes| *passes);
        if is_passing && !service.exists {
            let written = self.store.put(&service.key, &service.value).await;
            if matches!(written, Err(RegistryError::Rejected(_))) {
                // The syncer then registers the service again, and records the rejection.
                self.services.remove(id);
                return written;
            }
            written?;
        } else if !is_passing && service.exists {
            self.store.delete(&service.key).await?;
        }
        service.exists = is_passing;
        Ok(())
    }

    async fn apply_step(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::Remove(id) => {
                // If the deletion fails, the service stays in the map and the step is retried.
                if let Some(service) = self.services.get(id).filter(|service| service.exists) {
                    self.store.delete(&service.key).await?;
                }
                self.services.remove(id);
                Ok(())
            }
            Step::Put(entry, passes) => {
                let (key, value) = self.layout.pair(&entry.id, &entry.service);
                let before = self.services.get(&entry.id).filter(|before| before.exists);
                let exists = before.is_some_and(|before| (&before.key, &before.value) == (&key, &value));
                if let Some(before) = before.filter(|before| before.key != key) {
                    self.store.delete(&before.key).await?;
                }
                let info = entry.service.clone();
                let service = ServiceKey { info, passes: passes.clone(), key, value, exists };
                self.services.insert(entry.id.clone(), service);
                self.sync_key(&entry.id).await
            }
            Step::UpdateCheck { id, check, passes, .. } => {
                let result = self.services.get_mut(id).and_then(|service| service.passes.get_mut(*check));
                result.into_iter().for_each(|result| *result = *passes);
                self.sync_key(id).await
            }
        }
    }

    async fn resync(&mut self) -> Result<BTreeMap<String, Registered>> {
        self.store.ensure_lease().await?;
        let existing = self.store.owned_keys(&self.layout.root()).await?;
        // Restore keys that were deleted externally or could not be written earlier.
        for service in self.services.values_mut() {
            service.exists = existing.contains(&service.key);
        }
        let ids: Vec<String> = self.services.keys().cloned().collect();
        for id in ids {
            // One rejected key must not hold up the others.
            if let Err(error @ RegistryError::Unavailable(_)) = self.sync_key(&id).await {
                return Err(error);
            }
        }
        let registered = self.services.iter().map(|(id, service)| {
            let passes = service.passes.iter().map(|passes| Some(*passes)).collect();
            (id.clone(), Registered { service: service.info.clone(), passes, is_ours: true })
        });
        Ok(registered.collect())
    }
}

impl Registry for KvRegistry {
    async fn fetch(&mut self, _host: Option<&str>) -> Result<BTreeMap<String, Registered>> {
        let registered = self.resync().await;
        self.fail_over(registered)
    }

    async fn renew(&mut self) -> Result<()> {
        let existing = self.services.values().filter(|service| service.exists);
        let keys: Vec<&str> = existing.map(|service| service.key.as_str()).collect();
        let renewed = self.store.renew(&keys).await;
        self.fail_over(renewed)
    }

    async fn apply(&mut self, step: &Step) -> Result<()> {
        let done = self.apply_step(step).await;
        self.fail_over(done)
    }

    async fn close(&mut self, _is_empty: bool) -> Result<()> {
        self.renew().await
    }
}
