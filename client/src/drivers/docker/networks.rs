//! The per-allocation network on which containers reach each other by name. It exists as long as any of them
//! does.

use std::collections::HashMap;

use bollard::Docker;
use bollard::models::NetworkCreateRequest;
use tokio::sync::{Mutex, MutexGuard};

use super::daemon::Daemon;
use super::error::DockerError;
use super::label::{self, Owner};

/// Tracks starts in progress, so that an allocation's network and sandbox are not removed before Docker has
/// attached the new container.
#[derive(Debug, Default)]
pub(super) struct Networks {
    /// Number of starts in progress, by allocation.
    starting: Mutex<HashMap<u64, u32>>,
    /// Serializes changes to named networks.
    pub(super) named: Mutex<()>,
}

/// Blocks new starts while it is held.
pub(super) type StartsBlocked<'a> = MutexGuard<'a, HashMap<u64, u32>>;

impl Networks {
    /// Registers a start in progress, until [`Self::leave`] is called.
    pub(super) async fn enter(&self, alloc: u64) {
        *self.starting.lock().await.entry(alloc).or_default() += 1;
    }

    /// Unregisters a start, whether it succeeded or not.
    pub(super) async fn leave(&self, alloc: u64) {
        let mut starting = self.starting.lock().await;
        let remaining = starting.get_mut(&alloc).map(|count| {
            *count -= 1;
            *count
        });
        if remaining == Some(0) {
            starting.remove(&alloc);
        }
    }

    /// Returns a guard that blocks new starts, or `None` if the allocation has a start in progress.
    pub(super) async fn block_starts(&self, alloc: u64) -> Option<StartsBlocked<'_>> {
        let starting = self.starting.lock().await;
        (!starting.contains_key(&alloc)).then_some(starting)
    }

    /// Creates the allocation's network if it does not exist. Docker allows duplicate network names, so
    /// creation is serialized.
    ///
    /// # Errors
    /// If Docker rejects the request, for example because it has no free address range.
    pub(super) async fn ensure(
        &self,
        daemon: &Daemon,
        client: &Docker,
        alloc: u64,
        job: &str,
        owner: &Owner,
    ) -> Result<(), DockerError> {
        let _guard = self.starting.lock().await;
        let name = owner.network(alloc);
        if daemon.optional(client.inspect_network(&name, None).await)?.is_some() {
            return Ok(());
        }
        let request = NetworkCreateRequest {
            name,
            driver: Some("bridge".into()),
            labels: Some(HashMap::from([
                (label::OWNER.to_owned(), owner.dir.clone()),
                super::namespaces::label(job),
            ])),
            ..NetworkCreateRequest::default()
        };
        daemon.check(client.create_network(request).await).map(drop)
    }
}
