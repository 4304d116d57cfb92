//! Removes Docker objects that are no longer needed. Objects without the agent's labels are never touched.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bollard::models::{ContainerSummaryStateEnum as Phase, Volume};
use bollard::query_parameters::{ListContainersOptions, ListNetworksOptions};
use executor::clock;

use super::containers::removal;
use super::daemon::Status;
use super::named_networks::is_used;
use super::{Shared, label};

/// How often unused images are collected. Collection also runs before a pull if the disk is nearly full.
const IMAGE_GC_INTERVAL: Duration = Duration::from_secs(300);

/// Minimum age, in seconds, before another agent's orphaned container is removed.
const ORPHAN_MIN_AGE_SECS: i64 = 3600;

impl Shared {
    /// Once Docker is available, removes the objects of agents that no longer exist.
    pub(super) async fn sweep_orphans(self: Arc<Self>) {
        let mut status = self.daemon.status();
        if status.wait_for(|status| matches!(status, Status::Up { .. })).await.is_ok() {
            self.sweep(false).await;
        }
    }

    /// Periodically removes unused images that the agent pulled, and retired volumes.
    pub(super) async fn sweep_unused(self: Arc<Self>) {
        loop {
            tokio::time::sleep(IMAGE_GC_INTERVAL).await;
            let Ok(client) = self.daemon.client().await else { continue };
            if let Err(error) = self.images.sweep(&client, proto::time::now()).await {
                // This marks the daemon as unavailable if the error was a transport error.
                let _ = self.daemon.classify(error);
            }
            if let Err(error) = self.sweep_retired_volumes(&client).await {
                tracing::debug!(%error, "cannot delete retired volumes");
            }
        }
    }

    /// Removes the exited containers, ephemeral volumes and empty networks whose agent no longer exists. With `own`,
    /// also removes those of this agent.
    pub(super) async fn sweep(&self, own: bool) {
        let Ok(client) = self.daemon.client().await else { return };
        let labeled = || Some(label::filter(label::OWNER));
        let is_orphaned =
            |owner: &String| if *owner == self.owner.dir { own } else { !Path::new(owner).exists() };
        let options = ListContainersOptions { all: true, filters: labeled(), ..Default::default() };
        for container in client.list_containers(Some(options)).await.unwrap_or_default() {
            let has_ended = matches!(container.state, Some(Phase::EXITED | Phase::DEAD | Phase::CREATED));
            // A recent container may belong to an agent whose data directory is not visible from here.
            let owner = label::value(&container.labels, label::OWNER);
            let now = (clock::wall_ms() / 1000) as i64;
            let is_old = container.created.is_some_and(|at| at + ORPHAN_MIN_AGE_SECS < now);
            let is_removable = has_ended && (owner == Some(&self.owner.dir) || is_old);
            if let Some(id) = container.id.filter(|_| is_removable && owner.is_some_and(is_orphaned))
                && let Err(error) = client.remove_container(&id, removal(false)).await
            {
                tracing::debug!(container = id, %error, "cannot remove container");
            }
        }

        let is_selected = |volume: &Volume| volume.labels.get(label::OWNER).is_some_and(is_orphaned);
        if self.remove_ephemeral_volumes(&client, label::filter(label::OWNER), is_selected).await.is_err() {
            return;
        }

        let _guard = self.networks.named.lock().await;
        let Ok(containers) = self.list_containers(&client, HashMap::new()).await else { return };
        let options = ListNetworksOptions { filters: labeled() };
        let networks = client.list_networks(Some(options)).await.unwrap_or_default();
        for network in networks.into_iter().filter(|network| !is_used(network, &containers)) {
            let owner = label::value(&network.labels, label::OWNER);
            let Some(id) = network.id.filter(|_| owner.is_some_and(is_orphaned)) else { continue };
            // Docker rejects this while a container is attached.
            let _ = client.remove_network(&id).await;
        }
    }
}
