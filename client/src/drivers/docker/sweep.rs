//! Removes Docker objects that are no longer needed. Objects without the agent's labels are never touched.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bollard::models::ContainerSummaryStateEnum as Phase;
use bollard::query_parameters::{ListContainersOptions, ListNetworksOptions, RemoveContainerOptions};
use executor::clock;

use super::engine::Status;
use super::{Shared, label};

/// How often unused images are collected. Collection also runs before a pull if the disk is nearly full.
const IMAGE_GC_INTERVAL: Duration = Duration::from_secs(300);

/// How old a container must be that another agent has left behind.
const ORPHAN_SECONDS: i64 = 3600;

impl Shared {
    /// Removes what agents left behind that were killed and removed, once the engine is there.
    pub(super) async fn sweep_orphans(self: Arc<Self>) {
        let mut status = self.engine.status();
        if status.wait_for(|status| matches!(status, Status::Up { .. })).await.is_ok() {
            self.sweep(false).await;
        }
    }

    /// Removes images of ours that nobody uses, from time to time.
    pub(super) async fn sweep_images(self: Arc<Self>) {
        loop {
            tokio::time::sleep(IMAGE_GC_INTERVAL).await;
            let Ok(client) = self.engine.client().await else { continue };
            if let Err(error) = self.images.sweep(&client, proto::time::now()).await {
                // Whether it is away it notes itself.
                let _ = self.engine.answer(error);
            }
        }
    }

    /// Removes ended containers, and networks without any, whose owner is gone or, with `own`, is this one.
    pub(super) async fn sweep(&self, own: bool) {
        let Ok(client) = self.engine.client().await else { return };
        let ours = || Some(HashMap::from([("label".to_owned(), vec![label::OWNER.to_owned()])]));
        let is_doomed = |labels: Option<&HashMap<String, String>>| {
            let owner = labels.and_then(|labels| labels.get(label::OWNER));
            owner.is_some_and(|owner| if *owner == self.owner.dir { own } else { !Path::new(owner).exists() })
        };
        let options =
            ListContainersOptions { all: true, filters: ours(), ..ListContainersOptions::default() };
        for container in client.list_containers(Some(options)).await.unwrap_or_default() {
            let has_ended = matches!(container.state, Some(Phase::EXITED | Phase::DEAD | Phase::CREATED));
            // What is young may belong to somebody whose directories cannot be seen from here.
            let is_own = container.labels.as_ref().and_then(|labels| labels.get(label::OWNER))
                == Some(&self.owner.dir);
            let is_old =
                container.created.is_some_and(|at| at + ORPHAN_SECONDS < (clock::wall_ms() / 1000) as i64);
            let may_go = has_ended && (is_own || is_old);
            let Some(id) = container.id.filter(|_| may_go && is_doomed(container.labels.as_ref())) else {
                continue;
            };
            let options = RemoveContainerOptions { v: true, force: false, link: false };
            if let Err(error) = client.remove_container(&id, Some(options)).await {
                tracing::debug!(container = id, %error, "it stays");
            }
        }
        let options = ListNetworksOptions { filters: ours() };
        for network in client.list_networks(Some(options)).await.unwrap_or_default() {
            let Some(id) = network.id.filter(|_| is_doomed(network.labels.as_ref())) else { continue };
            // The engine refuses where a container is on it.
            let _ = client.remove_network(&id).await;
        }
    }
}
