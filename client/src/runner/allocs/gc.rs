//! Removes terminal allocations when their retention expires or disk space is low.

use client_core::retention::{self, DiskSpace, TerminalAlloc};
use proto::ids::AllocId;

use super::alloc::Message as ToAlloc;
use super::manager::Manager;

/// Number of terminal allocations whose logs are removed before free space is measured again.
const DISK_FREED_AT_ONCE: usize = 10;

impl Manager {
    /// Removes terminal allocations whose retention has expired. If disk space is low, also removes the logs
    /// of the oldest ones.
    pub(super) async fn collect_garbage(&mut self) {
        self.sync_secrets(Default::default()).await;
        let mut candidates: Vec<TerminalAlloc> =
            self.allocs.values().filter_map(|handle| handle.view().gc_candidate()).collect();
        let (wall, boot) = (self.shared.clock.wall(), self.shared.clock.boot());
        self.release_ages.correct(&mut candidates, wall, boot);
        for id in retention::expired(&candidates, wall) {
            candidates.retain(|candidate| candidate.id != id);
            self.remove(id).await;
        }
        self.logs_removed.retain(|id| self.allocs.contains_key(id));
        candidates.retain(|candidate| {
            candidate.released_at.is_some() || !self.logs_removed.contains(&candidate.id)
        });
        if !candidates.is_empty() && self.is_disk_low().await {
            for candidate in retention::oldest(&candidates, DISK_FREED_AT_ONCE) {
                tracing::warn!(alloc = %candidate.id, "low disk space; removing the logs of a terminal allocation");
                match candidate.released_at {
                    Some(_) => self.remove(candidate.id).await,
                    None => self.remove_logs(candidate.id).await,
                }
            }
        }
    }

    async fn is_disk_low(&self) -> bool {
        let (disk_usage, path) = (self.disk_usage.clone(), self.shared.tasks.store.root());
        let space = self.shared.tasks.run_blocking(move || disk_usage.read(&path)).await;
        space.is_ok_and(|space| space.is_some_and(DiskSpace::is_low))
    }

    async fn remove(&mut self, id: AllocId) {
        if let Some(handle) = self.allocs.remove(&id) {
            handle.send(ToAlloc::Remove).await;
        }
    }

    async fn remove_logs(&mut self, id: AllocId) {
        self.logs_removed.insert(id);
        let store = self.shared.tasks.store.clone();
        let cleared = self.shared.tasks.run_blocking(move || store.remove_logs(id)).await;
        if let Ok(Err(error)) = cleared {
            tracing::warn!(alloc = %id, %error, "cannot remove allocation logs");
        }
    }
}
