//! Key-value registries: etcd (also for SkyDNS), Consul KV and ZooKeeper.
//!
//! These have no health model, so a service's key exists only while all of its checks pass. Keys are tied to
//! a lease or session that the agent renews, and expire when the agent is gone.

mod store;
mod zookeeper;

use std::collections::{BTreeMap, BTreeSet};

use client_core::registry::Facts;
use client_core::registry::diff::{Shown, Step};
use client_core::registry::key::Layout;
use store::{Api, Web};
use zookeeper::ZooKeeper;

use super::consul::Token;
use super::http::{Endpoint, Link};
use super::{Registry, RegistryError};

/// One tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Who keeps it.
    pub kind: Kind,
    /// Tried in turn.
    pub endpoints: Vec<Endpoint>,
    /// Where in it services are.
    pub layout: Layout,
    /// What lets us in, where that is Consul.
    pub token: Token,
}

/// Who keeps a tree of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// etcd by its API of version 2, which Registrator speaks.
    Etcd2,
    /// etcd by that of version 3, through its gateway for HTTP (3.4 or newer).
    Etcd3,
    /// Consul's key-value store.
    Consul,
    /// ZooKeeper.
    ZooKeeper,
}

/// See the module.
pub(super) struct Keys {
    layout: Layout,
    endpoints: Vec<Endpoint>,
    /// Of the endpoint that is asked.
    at: usize,
    store: Store,
    /// What it was told, by the ids of services.
    told: BTreeMap<String, Told>,
}

/// Who is told.
enum Store {
    /// By HTTP.
    Web(Web),
    ZooKeeper(ZooKeeper),
}

impl Store {
    fn move_to(&mut self, place: &Endpoint) {
        match self {
            Self::Web(web) => web.link = Link::new(place.clone()),
            Self::ZooKeeper(zoo) => zoo.move_to(place.address.clone()),
        }
    }

    /// Makes sure that there is something for keys to hang on.
    async fn hold(&mut self) -> Result<(), RegistryError> {
        match self {
            Self::Web(web) => web.hold().await,
            Self::ZooKeeper(zoo) => zoo.hold().await,
        }
    }

    /// Returns which of our keys are there.
    async fn held(&mut self, root: &str) -> Result<BTreeSet<String>, RegistryError> {
        match self {
            Self::Web(web) => web.held(root).await,
            Self::ZooKeeper(zoo) => zoo.held(root).await,
        }
    }

    async fn put(&mut self, key: &str, value: &str) -> Result<(), RegistryError> {
        match self {
            Self::Web(web) => web.put(key, value).await,
            Self::ZooKeeper(zoo) => zoo.put(key, value).await,
        }
    }

    async fn delete(&mut self, key: &str) -> Result<(), RegistryError> {
        match self {
            Self::Web(web) => web.delete(key).await,
            Self::ZooKeeper(zoo) => zoo.delete(key).await,
        }
    }

    /// Shows that we live.
    async fn renew<'a>(&mut self, keys: impl Iterator<Item = &'a str>) -> Result<(), RegistryError> {
        match self {
            Self::Web(web) => web.renew(keys).await,
            Self::ZooKeeper(zoo) => zoo.renew().await,
        }
    }
}

struct Told {
    facts: Facts,
    passes: Vec<bool>,
    key: String,
    value: String,
    /// Whether the key is there.
    is_in: bool,
}

impl Keys {
    pub(super) fn new(config: Config) -> Self {
        let Config { kind, endpoints, layout, token } = config;
        let first = endpoints.first().cloned().unwrap_or_default();
        let store = match kind {
            Kind::ZooKeeper => Store::ZooKeeper(ZooKeeper::at(first.address)),
            Kind::Etcd2 => Store::Web(Web::new(Api::Etcd2, Link::new(first), token)),
            Kind::Etcd3 => Store::Web(Web::new(Api::Etcd3, Link::new(first), token)),
            Kind::Consul => Store::Web(Web::new(Api::Consul, Link::new(first), token)),
        };
        Self { layout, endpoints, at: 0, store, told: BTreeMap::new() }
    }

    /// The next try asks another endpoint when this one did not answer.
    fn noted<T>(&mut self, outcome: Result<T, RegistryError>) -> Result<T, RegistryError> {
        if matches!(outcome, Err(RegistryError::Away(_))) && self.endpoints.len() > 1 {
            self.at = (self.at + 1) % self.endpoints.len();
            self.store.move_to(&self.endpoints[self.at]);
        }
        outcome
    }

    /// Makes the key of a service be there while all of its checks pass.
    async fn settle(&mut self, id: &str) -> Result<(), RegistryError> {
        let Some(told) = self.told.get_mut(id) else { return Ok(()) };
        let is_well = told.passes.iter().all(|passes| *passes);
        if is_well && !told.is_in {
            self.store.put(&told.key, &told.value).await?;
        } else if !is_well && told.is_in {
            self.store.delete(&told.key).await?;
        }
        told.is_in = is_well;
        Ok(())
    }

    async fn perform_now(&mut self, step: &Step) -> Result<(), RegistryError> {
        match step {
            Step::Remove(id) => {
                // What cannot be deleted now is still known, and tried again.
                if let Some(told) = self.told.get(id).filter(|told| told.is_in) {
                    self.store.delete(&told.key).await?;
                }
                self.told.remove(id);
                Ok(())
            }
            Step::Put(entry, passes) => {
                let (key, value) = self.layout.pair(&entry.id, &entry.facts);
                let before = self.told.get(&entry.id).filter(|before| before.is_in);
                let is_in = before.is_some_and(|before| (&before.key, &before.value) == (&key, &value));
                if let Some(before) = before.filter(|before| before.key != key) {
                    self.store.delete(&before.key).await?;
                }
                let facts = entry.facts.clone();
                let told = Told { facts, passes: passes.clone(), key, value, is_in };
                self.told.insert(entry.id.clone(), told);
                self.settle(&entry.id).await
            }
            Step::Say { id, check, passes, .. } => {
                let known = self.told.get_mut(id).and_then(|told| told.passes.get_mut(*check));
                known.into_iter().for_each(|known| *known = *passes);
                self.settle(id).await
            }
        }
    }

    async fn look(&mut self) -> Result<BTreeMap<String, Shown>, RegistryError> {
        self.store.hold().await?;
        let there = self.store.held(&self.layout.root()).await?;
        // What somebody else has removed is put in again, and so is what could not be when it was told.
        for told in self.told.values_mut() {
            told.is_in = there.contains(&told.key);
        }
        let ids: Vec<String> = self.told.keys().cloned().collect();
        for id in ids {
            self.settle(&id).await?;
        }
        let shown = self.told.iter().map(|(id, told)| {
            let passes = told.passes.iter().map(|passes| Some(*passes)).collect();
            (id.clone(), Shown { facts: told.facts.clone(), passes, is_ours: true })
        });
        Ok(shown.collect())
    }
}

impl Registry for Keys {
    async fn begin(&mut self, _host: Option<&str>) -> Result<BTreeMap<String, Shown>, RegistryError> {
        let shown = self.look().await;
        self.noted(shown)
    }

    async fn renew(&mut self) -> Result<(), RegistryError> {
        let keys = self.told.values().filter(|told| told.is_in).map(|told| told.key.as_str());
        let renewed = self.store.renew(keys).await;
        self.noted(renewed)
    }

    async fn perform(&mut self, step: &Step) -> Result<(), RegistryError> {
        let done = self.perform_now(step).await;
        self.noted(done)
    }

    async fn part(&mut self, _is_empty: bool) -> Result<(), RegistryError> {
        self.renew().await
    }
}
