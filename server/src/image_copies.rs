//! Keeps the required images on two nodes, and removes the unused ones, while this server is the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::error::Error;
use proto::images::{ImageKey, UNUSED_RETENTION};
use server_core::state::images::copies::{self, ImageUse, Inventory, Step};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::sessions::Hub;

/// Time between two looks at the state.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Time between two listings of the nodes' copies, if neither the jobs nor the nodes change.
const LIST_INTERVAL: Duration = Duration::from_secs(60);
/// The first wait after a failed step. It doubles up to about an hour.
const RETRY_DELAY: Duration = Duration::from_secs(30);
const MAX_DOUBLINGS: u32 = 7;
/// The nodes that are tried for a copy while a client waits. The leader tries the others in the background.
pub const TRIED_NODES: usize = 3;

type Used = BTreeMap<ImageKey, ImageUse>;

struct Replicator {
    cluster: Cluster,
    hub: Hub,
    /// The number of failures of a step, and the time of its next attempt.
    failures: BTreeMap<(ImageKey, Step), (u32, Instant)>,
    unused_since: BTreeMap<ImageKey, Instant>,
}

pub async fn run(cluster: Cluster, hub: Hub) {
    let mut replicator =
        Replicator { cluster, hub, failures: BTreeMap::new(), unused_since: BTreeMap::new() };
    let mut settled = None;
    let mut listed_at = Instant::now();

    loop {
        sleep(POLL_INTERVAL).await;
        if replicator.cluster.leader_epoch().is_none() {
            replicator.unused_since.clear();
            continue;
        }

        let state = replicator.cluster.snapshot();
        let situation = (copies::used_images(&state), copies::docker_nodes(&state));
        if settled.as_ref() == Some(&situation) && listed_at.elapsed() < LIST_INTERVAL {
            continue;
        }

        listed_at = Instant::now();
        let inventory = replicator.hub.image_inventory().await;
        replicator.remove_unused(&inventory).await;
        let has_acted = replicator.add_copies(&situation.0, &inventory).await;
        settled = (!has_acted).then_some(situation);
    }
}

impl Replicator {
    async fn remove_unused(&mut self, inventory: &Inventory) {
        let used = copies::used_images(&self.cluster.snapshot());
        let unused =
            inventory.values().flatten().map(|image| &image.key).filter(|key| !used.contains_key(key));
        let since = |key| self.unused_since.get(key).copied().unwrap_or_else(Instant::now);
        self.unused_since = unused.map(|key| (key.clone(), since(key))).collect();

        let is_expired = |key: &ImageKey| {
            self.unused_since.get(key).is_some_and(|since| since.elapsed() >= UNUSED_RETENTION)
        };
        for (node, images) in inventory {
            let expired: Vec<ImageKey> =
                images.iter().map(|image| image.key.clone()).filter(is_expired).collect();
            if let Err(error) = self.hub.remove_images(*node, &expired).await {
                tracing::debug!(%error, "cannot remove unused images");
            }
        }
    }

    /// Takes one step for each image that lacks a copy. Returns whether there was any.
    async fn add_copies(&mut self, used: &Used, inventory: &Inventory) -> bool {
        self.failures.retain(|(key, _), _| used.contains_key(key));
        let mut images = Vec::from_iter(used);
        images.sort_by_key(|(key, _)| !key.is_built());

        let began = Instant::now();
        let mut has_acted = false;
        for (key, image) in images {
            let is_due =
                |step: &Step| self.failures.get(&(key.clone(), *step)).is_none_or(|(_, at)| *at <= began);
            let Some(step) =
                image.next_steps(&self.cluster.snapshot(), key, inventory).into_iter().find(is_due)
            else {
                continue;
            };

            has_acted = true;
            if let Err(error) = take(&self.hub, step, key, inventory).await {
                tracing::warn!(namespace = key.namespace, image = %key, %error, "cannot keep a copy of an image");
                let (count, retry_at) = self.failures.entry((key.clone(), step)).or_insert((0, began));
                *retry_at = Instant::now() + RETRY_DELAY * 2_u32.pow(MAX_DOUBLINGS.min(*count));
                *count += 1;
            }

            // With an old inventory, all copies would go to the node that was the emptiest.
            if began.elapsed() >= POLL_INTERVAL {
                break;
            }
        }
        has_acted
    }
}

/// Adds the missing copies of one image at once.
pub async fn replicate(cluster: &Cluster, hub: &Hub, key: &ImageKey) -> Result<(), Error> {
    let Some(image) = copies::used_images(&cluster.snapshot()).remove(key) else { return Ok(()) };

    for _ in 0..copies::MIN_COPIES {
        let inventory = hub.image_inventory().await;
        require_second_node(cluster, &inventory)?;

        let mut result = Ok(());
        for step in image.next_steps(&cluster.snapshot(), key, &inventory).into_iter().take(TRIED_NODES) {
            result = take(hub, step, key, &inventory).await;
            if result.is_ok() {
                break;
            }
        }
        result?;
    }
    Ok(())
}

/// Fails if the cluster has a node for a second copy, but none has answered.
pub fn require_second_node(cluster: &Cluster, inventory: &Inventory) -> Result<(), Error> {
    if copies::lacks_nodes(&cluster.snapshot(), inventory) {
        return Err(Error::unavailable(
            "no other node with Docker answers; the copy follows when one is back",
        ));
    }
    Ok(())
}

async fn take(hub: &Hub, step: Step, key: &ImageKey, inventory: &Inventory) -> Result<(), Error> {
    match step {
        Step::Save(node) => hub.save_image(key, node).await,
        Step::Copy { from, to } => {
            let image = inventory[&from]
                .iter()
                .find(|image| image.key == *key)
                .expect("the step follows the inventory");
            hub.copy_image(key, &image.id, from, to).await
        }
    }
}
