//! The services that should currently be registered, per allocation and unmanaged container.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client_core::registry::{Entry, TASK};
use proto::ids::AllocId;
use proto::model::Additions;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Status;

/// How long a stop signal waits for deregistration. A stale entry is better than a task that cannot be
/// stopped.
pub(crate) const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Debug)]
pub struct DesiredServices {
    entries: Mutex<Entries>,
    /// Grows with every change of the entries.
    version: watch::Sender<u64>,
    /// How far the registries are, by their names.
    followers: watch::Sender<BTreeMap<&'static str, Follower>>,
    /// Of the first that is not as it should be.
    status: watch::Sender<Status>,
}

/// How far a registry is.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Follower {
    /// Up to which version all that went from the board has gone from it.
    withdrawn: u64,
    status: Status,
}

/// Everything that is to be shown.
#[derive(Debug, Default)]
struct Entries {
    allocs: BTreeMap<AllocId, Vec<Arc<Entry>>>,
    /// What running tasks add to their services.
    additions: BTreeMap<(AllocId, String), Additions>,
    adopted: Vec<Arc<Entry>>,
    /// The name of the machine whose containers these are; none: nobody has looked at them yet, or they are not ours to announce.
    host: Option<Arc<str>>,
}

impl Default for DesiredServices {
    fn default() -> Self {
        Self {
            entries: Mutex::default(),
            version: watch::Sender::new(0),
            followers: watch::Sender::default(),
            status: watch::Sender::new(Status::Up),
        }
    }
}

impl DesiredServices {
    /// Puts what is to be shown of an allocation in the place of what was there. Returns the version of the board that has it.
    pub fn put(&self, alloc: AllocId, entries: Vec<Entry>) -> u64 {
        let all = &mut self.lock().allocs;
        let before = all.get(&alloc).map_or(&[][..], Vec::as_slice);
        if !before.iter().map(|entry| &**entry).eq(&entries) {
            match entries.is_empty() {
                true => all.remove(&alloc),
                false => all.insert(alloc, entries.into_iter().map(Arc::new).collect()),
            };
            self.version.send_modify(|version| *version += 1);
        }
        *self.version.borrow()
    }

    /// Puts what is to be shown of all containers that others have started in the place of what was there. From then on what a registry has under
    /// ids of `host`, and nobody wants, goes from it.
    pub fn adopt(&self, host: &str, entries: Vec<Arc<Entry>>) {
        let mut all = self.lock();
        if all.host.as_deref() != Some(host) || all.adopted != entries {
            all.adopted = entries;
            all.host = Some(host.into());
            self.version.send_modify(|version| *version += 1);
        }
    }

    /// Returns the tasks of which something is shown.
    pub(crate) fn offering(&self) -> BTreeSet<(AllocId, String)> {
        let all = self.lock();
        let of_alloc = |(id, entries): (&AllocId, &Vec<Arc<Entry>>)| {
            let tasks = entries.iter().filter_map(|entry| entry.facts.meta.get(TASK));
            tasks.map(|task| (*id, task.clone())).collect::<Vec<_>>()
        };
        all.allocs.iter().flat_map(of_alloc).collect()
    }

    /// Puts what a task adds to its services in the place of what it added before.
    pub(crate) fn add(&self, of: &(AllocId, String), additions: Additions) {
        let all = &mut self.lock().additions;
        let before = match additions.is_empty() {
            true => all.remove(of),
            false => all.insert(of.clone(), additions.clone()),
        };
        if before.unwrap_or_default() != additions {
            self.version.send_modify(|version| *version += 1);
        }
    }

    /// Waits until no registry shows anything any more that was not on the board in that version; not for one that is away, and never long.
    pub async fn withdrawn(&self, version: u64) {
        let mut followers = self.followers.subscribe();
        let is_done = |one: &Follower| one.withdrawn >= version || matches!(one.status, Status::Away { .. });
        let done = followers.wait_for(|all| all.values().all(is_done));
        if timeout(DEREGISTER_TIMEOUT, done).await.is_err() {
            tracing::warn!("a registry does not answer; the task is told to end all the same");
        }
    }

    /// Returns whether registries show what they should, as that changes: of several that do not, what is wrong with the first.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Returns how many services are to be shown.
    #[must_use]
    pub fn len(&self) -> usize {
        let all = self.lock();
        all.allocs.values().map(Vec::len).sum::<usize>() + all.adopted.len()
    }

    /// Returns whether nothing is to be shown.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the name of the machine whose containers are announced too; none: none are.
    pub(super) fn host(&self) -> Option<Arc<str>> {
        self.lock().host.clone()
    }

    /// Returns all that a registry is to show, by id, and the version that this is.
    pub(super) fn wanted(&self, registry: &str) -> (u64, BTreeMap<String, Arc<Entry>>) {
        let all = self.lock();
        let added = |alloc: &AllocId, entry: &Arc<Entry>| {
            let task = entry.facts.meta.get(TASK).filter(|_| !all.additions.is_empty())?;
            let addition = all.additions.get(&(*alloc, task.clone()))?.get(&entry.facts.name)?;
            Some(Arc::new(Entry { facts: entry.facts.with(addition), ..Entry::clone(entry) }))
        };
        let own = all.allocs.iter().flat_map(|(alloc, entries)| {
            entries.iter().map(move |entry| added(alloc, entry).unwrap_or_else(|| entry.clone()))
        });
        let entries = all.adopted.iter().cloned().chain(own);
        let entries = entries.filter(|entry| entry.is_for(registry));
        let entries = entries.map(|entry| (entry.id.clone(), entry));
        (*self.version.borrow(), entries.collect())
    }

    /// Returns the version as it changes.
    pub(crate) fn version(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// Notes that a registry follows: from then on ends wait for it.
    pub(super) fn follow(&self, registry: &'static str) {
        self.followers.send_modify(|all| {
            all.entry(registry).or_insert(Follower { withdrawn: 0, status: Status::Up });
        });
    }

    /// Notes up to which version a registry shows nothing that went.
    pub(super) fn note_withdrawn(&self, registry: &'static str, version: u64) {
        self.followers.send_if_modified(|all| {
            all.get_mut(registry).is_some_and(|one| std::mem::replace(&mut one.withdrawn, version) != version)
        });
    }

    /// Notes how a registry is; returns whether that is news.
    pub(super) fn note_status(&self, registry: &'static str, status: Status) -> bool {
        let is_news = self.followers.send_if_modified(|all| {
            let known = all.get_mut(registry);
            known.is_some_and(|one| {
                one.status != status && {
                    one.status = status;
                    true
                }
            })
        });
        if is_news {
            let all = self.followers.borrow();
            let worst = all.values().map(|one| &one.status).find(|status| **status != Status::Up);
            let worst = worst.cloned().unwrap_or(Status::Up);
            self.status.send_if_modified(|known| {
                let differs = *known != worst;
                *known = worst;
                differs
            });
        }
        is_news
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
