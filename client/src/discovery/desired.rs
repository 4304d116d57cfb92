//! The services that should currently be registered, per allocation and unmanaged container.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client_core::registry::outcome::Registration;
use client_core::registry::{Entry, TASK};
use parking_lot::Mutex;
use proto::ids::AllocId;
use proto::model::ServiceOverlays;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::Status;
use super::outcomes::Outcomes;
use crate::node::problems::{Conditions, Problem};

/// How long a stop signal waits for deregistration. A stale entry is better than a task that cannot be
/// stopped.
pub(crate) const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(1);

/// The desired services of this node, and each registry's progress in syncing them.
#[derive(Debug)]
pub struct DesiredServices {
    entries: Mutex<Entries>,
    /// Incremented whenever the entries change.
    version: watch::Sender<u64>,
    /// Sync progress by registry name.
    registries: watch::Sender<BTreeMap<&'static str, SyncProgress>>,
    /// Status of the first failing registry, or `Up`.
    status: watch::Sender<Status>,
    pub(super) conditions: Conditions,
    /// Whether a task is healthy only after the registries have accepted its services.
    pub(super) affects_health: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct SyncProgress {
    /// All services removed up to this version have been deregistered.
    deregistered: u64,
    status: Status,
}

#[derive(Debug, Default)]
struct Entries {
    allocs: BTreeMap<AllocId, Vec<Arc<Entry>>>,
    /// Tags and metadata that running tasks add to their services.
    additions: BTreeMap<(AllocId, String), ServiceOverlays>,
    unmanaged: Vec<Arc<Entry>>,
    /// Host name of the unmanaged containers. `None` before they are first listed, or if registrator mode is
    /// off.
    host: Option<Arc<str>>,
    outcomes: Outcomes,
}

impl Default for DesiredServices {
    fn default() -> Self {
        Self {
            entries: Mutex::default(),
            version: watch::Sender::new(0),
            registries: watch::Sender::default(),
            status: watch::Sender::new(Status::Up),
            conditions: Conditions::default(),
            affects_health: true,
        }
    }
}

impl DesiredServices {
    /// Creates an empty table for the named registries, whose problems are reported to `conditions`.
    #[must_use]
    pub fn new(
        registries: impl IntoIterator<Item = &'static str>,
        conditions: Conditions,
        affects_health: bool,
    ) -> Self {
        let services = Self { conditions, affects_health, ..Self::default() };
        registries.into_iter().for_each(|name| services.add_registry(name));
        services
    }

    #[must_use]
    pub fn has_registry(&self, name: &str) -> bool {
        self.registries.borrow().contains_key(name)
    }

    /// Returns an unavailable registry and its error, if it would keep a service from becoming healthy. An empty
    /// `register_in` means all registries.
    #[must_use]
    pub fn outage(&self, register_in: &[String]) -> Option<(&'static str, String)> {
        self.registries.borrow().iter().find_map(|(name, progress)| {
            let Status::Unavailable { message, .. } = &progress.status else { return None };
            let is_used = register_in.is_empty() || register_in.iter().any(|it| it == name);
            (is_used && self.affects_health).then(|| (*name, message.clone()))
        })
    }

    /// Notifies `subscriber` whenever [`Self::registration`] may have changed for the allocation.
    pub fn subscribe(&self, alloc: AllocId, subscriber: &Arc<Notify>) {
        self.entries.lock().outcomes.subscribe(alloc, subscriber);
    }

    /// Returns the worst registration among the services of a task, in all of their registries.
    #[must_use]
    pub fn registration(&self, alloc: AllocId, task: &str) -> Registration {
        let names: Vec<&str> = self.registries.borrow().keys().copied().collect();
        let all = self.entries.lock();
        let is_of_task = |entry: &&Arc<Entry>| entry.service.meta.get(TASK).is_some_and(|name| name == task);
        let entries = all.allocs.get(&alloc).into_iter().flatten().filter(is_of_task);
        let entries = entries.filter(|entry| self.affects_health || entry.address_error().is_some());
        let pairs = entries.flat_map(|entry| names.iter().map(move |name| (*name, entry)));
        let found = pairs.filter(|(name, entry)| entry.is_for(name));
        found.map(|(name, entry)| all.outcomes.get(name, entry)).min().unwrap_or(Registration::Done)
    }

    /// Records the state of the allocations' services in a registry. `find` returns `None` if it is unknown.
    pub(super) fn set_outcomes(&self, registry: &'static str, find: impl Fn(&str) -> Option<Registration>) {
        let Entries { allocs, outcomes, .. } = &mut *self.entries.lock();
        for (alloc, entries) in &*allocs {
            for entry in entries {
                if let Some(found) = find(&entry.id) {
                    outcomes.set(registry, *alloc, &entry.id, found);
                }
            }
        }
    }

    /// Reports an unavailable registry with the allocations that have services in it, or ends that report.
    fn report_outage(&self, registry: &'static str, error: Option<&str>) {
        let mut all = self.entries.lock();
        all.outcomes.set_error(registry, error);
        let affected =
            all.allocs.iter().filter(|(_, entries)| entries.iter().any(|entry| entry.is_for(registry)));
        let problem = error.map(|error| {
            Problem::new(format!("cannot register services: {error}")).affecting(affected.map(|(id, _)| *id))
        });
        self.conditions.set(registry, problem);
    }

    /// Replaces the services of an allocation. Returns the version that includes the change.
    pub fn put(&self, alloc: AllocId, entries: Vec<Entry>) -> u64 {
        let Entries { allocs: all, outcomes, .. } = &mut *self.entries.lock();
        let before = all.get(&alloc).map_or(&[][..], Vec::as_slice);
        if !before.iter().map(|entry| &**entry).eq(&entries) {
            let removed = before.iter().filter(|old| entries.iter().all(|new| new.id != old.id));
            removed.for_each(|old| outcomes.remove(&old.id));
            match entries.is_empty() {
                true => all.remove(&alloc),
                false => all.insert(alloc, entries.into_iter().map(Arc::new).collect()),
            };
            self.version.send_modify(|version| *version += 1);
        }
        *self.version.borrow()
    }

    /// Replaces the services of all unmanaged containers. From then on, registered services with IDs of
    /// `host` are deregistered unless they are desired.
    pub fn set_unmanaged(&self, host: &str, entries: Vec<Arc<Entry>>) {
        let mut all = self.entries.lock();
        if all.host.as_deref() != Some(host) || all.unmanaged != entries {
            all.unmanaged = entries;
            all.host = Some(host.into());
            self.version.send_modify(|version| *version += 1);
        }
    }

    /// Returns the tasks that have at least one desired service.
    pub(crate) fn tasks(&self) -> BTreeSet<(AllocId, String)> {
        let all = self.entries.lock();
        let of_alloc = |(id, entries): (&AllocId, &Vec<Arc<Entry>>)| {
            let tasks = entries.iter().filter_map(|entry| entry.service.meta.get(TASK));
            tasks.map(|task| (*id, task.clone())).collect::<Vec<_>>()
        };
        all.allocs.iter().flat_map(of_alloc).collect()
    }

    pub(crate) fn set_additions(&self, task: &(AllocId, String), additions: ServiceOverlays) {
        let all = &mut self.entries.lock().additions;
        let before = match additions.is_empty() {
            true => all.remove(task),
            false => all.insert(task.clone(), additions.clone()),
        };
        if before.unwrap_or_default() != additions {
            self.version.send_modify(|version| *version += 1);
        }
    }

    /// Waits until every registry has deregistered the services that were removed as of `version`. Skips
    /// unavailable registries, and gives up after `DEREGISTER_TIMEOUT`.
    pub async fn wait_deregistered(&self, version: u64) {
        let mut registries = self.registries.subscribe();
        let is_done = |progress: &SyncProgress| {
            progress.deregistered >= version || matches!(progress.status, Status::Unavailable { .. })
        };
        let done = registries.wait_for(|all| all.values().all(is_done));
        if timeout(DEREGISTER_TIMEOUT, done).await.is_err() {
            tracing::warn!("timed out waiting for service deregistration; stopping the task anyway");
        }
    }

    /// Subscribes to the registry status. If several registries are failing, it is the status of the first.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        let all = self.entries.lock();
        all.allocs.values().map(Vec::len).sum::<usize>() + all.unmanaged.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the host name of the unmanaged containers, or `None` if they are not being registered.
    pub(super) fn host(&self) -> Option<Arc<str>> {
        self.entries.lock().host.clone()
    }

    /// Returns the current version and the desired services of `registry` by ID.
    pub(super) fn snapshot(&self, registry: &str) -> (u64, BTreeMap<String, Arc<Entry>>) {
        let all = self.entries.lock();
        let added = |alloc: &AllocId, entry: &Arc<Entry>| {
            let task = entry.service.meta.get(TASK).filter(|_| !all.additions.is_empty())?;
            let addition = all.additions.get(&(*alloc, task.clone()))?.get(&entry.service.name)?;
            Some(Arc::new(Entry { service: entry.service.with(addition), ..Entry::clone(entry) }))
        };
        let managed = all.allocs.iter().flat_map(|(alloc, entries)| {
            entries.iter().map(move |entry| added(alloc, entry).unwrap_or_else(|| entry.clone()))
        });
        let entries = all.unmanaged.iter().cloned().chain(managed);
        let entries = entries.filter(|entry| entry.is_for(registry));
        let entries = entries.map(|entry| (entry.id.clone(), entry));
        (*self.version.borrow(), entries.collect())
    }

    pub(crate) fn version(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// Starts tracking a registry. From then on, task stops wait for it to deregister their services.
    pub(super) fn add_registry(&self, registry: &'static str) {
        self.registries.send_modify(|all| {
            all.entry(registry).or_insert(SyncProgress { deregistered: 0, status: Status::Up });
        });
    }

    /// Records that a registry has deregistered all services that were removed as of `version`.
    pub(super) fn set_deregistered(&self, registry: &'static str, version: u64) {
        self.registries.send_if_modified(|all| {
            all.get_mut(registry)
                .is_some_and(|progress| std::mem::replace(&mut progress.deregistered, version) != version)
        });
    }

    /// Records the status of a registry. Returns whether the status changed.
    pub(super) fn set_status(&self, registry: &'static str, status: Status) -> bool {
        let error =
            if let Status::Unavailable { message, .. } = &status { Some(message.as_str()) } else { None };
        self.report_outage(registry, error);
        let changed = self.registries.send_if_modified(|all| {
            let Some(progress) = all.get_mut(registry) else { return false };
            std::mem::replace(&mut progress.status, status) != progress.status
        });
        if changed {
            let all = self.registries.borrow();
            let worst = all.values().map(|progress| &progress.status).find(|status| **status != Status::Up);
            let worst = worst.cloned().unwrap_or(Status::Up);
            self.status.send_if_modified(|current| std::mem::replace(current, worst) != *current);
        }
        changed
    }
}
