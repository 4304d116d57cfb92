//! What each registry has done with the desired services, for the health of their tasks.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use client_core::registry::Entry;
use client_core::registry::outcome::Registration;
use proto::ids::AllocId;
use tokio::sync::Notify;

/// The registration of each service, and the allocations that wait for changes.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    /// By service ID and registry. A missing service is pending.
    services: BTreeMap<String, BTreeMap<&'static str, Registration>>,
    errors: BTreeMap<&'static str, String>,
    subscribers: BTreeMap<AllocId, Weak<Notify>>,
}

impl Outcomes {
    /// Notifies `subscriber` whenever the registration of one of the allocation's services may have changed.
    pub(super) fn subscribe(&mut self, alloc: AllocId, subscriber: &Arc<Notify>) {
        self.subscribers.retain(|_, subscriber| subscriber.strong_count() > 0);
        self.subscribers.insert(alloc, Arc::downgrade(subscriber));
    }

    pub(super) fn get(&self, registry: &str, entry: &Entry) -> Registration {
        let name = &entry.service.name;
        let known = self.services.get(&entry.id).and_then(|by_registry| by_registry.get(registry));
        match (entry.address_error(), known, self.errors.get(registry)) {
            (Some(error), ..) => Registration::Refused(format!("service {name} has no address: {error}")),
            (None, Some(Registration::Refused(error)), _) => {
                Registration::Refused(format!("{registry} refuses to register service {name}: {error}"))
            }
            (None, Some(Registration::Done), _) => Registration::Done,
            (None, _, Some(error)) => {
                Registration::Delayed(format!("cannot register service {name} in {registry}: {error}"))
            }
            (None, _, None) => Registration::Pending,
        }
    }

    /// Records the state of a service in a registry. A service that was passing once stays registered.
    pub(super) fn set(&mut self, registry: &'static str, alloc: AllocId, id: &str, found: Registration) {
        let known = self.services.get(id).and_then(|by_registry| by_registry.get(registry));
        if known == Some(&found) || (known == Some(&Registration::Done) && found == Registration::Pending) {
            return;
        }
        self.services.entry(id.to_owned()).or_default().insert(registry, found);
        if let Some(subscriber) = self.subscribers.get(&alloc).and_then(Weak::upgrade) {
            subscriber.notify_one();
        }
    }

    /// Records why a registry is unavailable, or that it is available.
    pub(super) fn set_error(&mut self, registry: &'static str, error: Option<&str>) {
        if self.errors.get(registry).map(String::as_str) == error {
            return;
        }
        match error {
            Some(error) => self.errors.insert(registry, error.to_owned()),
            None => self.errors.remove(registry),
        };
        self.subscribers.values().filter_map(Weak::upgrade).for_each(|subscriber| subscriber.notify_one());
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.services.remove(id);
    }
}
