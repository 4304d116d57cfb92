//! The per-allocation network on which containers reach each other by name. It exists while one of them does.

use std::collections::HashMap;

use bollard::Docker;
use bollard::models::NetworkCreateRequest;
use tokio::sync::{Mutex, MutexGuard};

use super::engine::Engine;
use super::error::DockerError;
use super::label::{self, Owner};

/// Knows which allocations are about to use what they share: between that and the engine's word that a container uses it nobody else would.
#[derive(Debug, Default)]
pub(super) struct Networks {
    /// Starts under way by allocation.
    starting: Mutex<HashMap<u64, u32>>,
}

/// Nothing of an allocation starts while this is held.
pub(super) type Quiet<'a> = MutexGuard<'a, HashMap<u64, u32>>;

impl Networks {
    /// Says that a start is under way, until [`Self::leave`].
    pub(super) async fn enter(&self, alloc: u64) {
        *self.starting.lock().await.entry(alloc).or_default() += 1;
    }

    /// Says that a start is over, however it went.
    pub(super) async fn leave(&self, alloc: u64) {
        let mut starting = self.starting.lock().await;
        let left = starting.get_mut(&alloc).map(|count| {
            *count -= 1;
            *count
        });
        if left == Some(0) {
            starting.remove(&alloc);
        }
    }

    /// Returns what keeps an allocation from starting anything, unless it does already.
    pub(super) async fn quiet(&self, alloc: u64) -> Option<Quiet<'_>> {
        let starting = self.starting.lock().await;
        (!starting.contains_key(&alloc)).then_some(starting)
    }

    /// Makes the network of an allocation if there is none. Engines allow two of one name, so one is made at a time.
    ///
    /// # Errors
    /// When the engine will not: it has no addresses left.
    pub(super) async fn make(
        &self,
        engine: &Engine,
        client: &Docker,
        alloc: u64,
        owner: &Owner,
    ) -> Result<(), DockerError> {
        let _one = self.starting.lock().await;
        let name = owner.network(alloc);
        let Err(error) = client.inspect_network(&name, None).await else { return Ok(()) };
        let refusal = engine.answer(error)?;
        if !refusal.is_missing() {
            return Err(refusal.into());
        }
        let request = NetworkCreateRequest {
            name,
            driver: Some("bridge".into()),
            labels: Some(HashMap::from([(label::OWNER.to_owned(), owner.dir.clone())])),
            ..NetworkCreateRequest::default()
        };
        match client.create_network(request).await {
            Ok(_) => Ok(()),
            Err(error) => Err(engine.answer(error)?.into()),
        }
    }
}
