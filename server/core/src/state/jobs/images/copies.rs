//! Decides which images the nodes keep, so that a failover or a rollback needs no registry.
//!
//! The state does not record where the copies are. The leader asks the nodes, so a lost disk cannot go unnoticed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::ids::{AllocId, JobKey, NodeId};
use proto::images::{ImageKey, StoredImage};
use proto::model::{ExitReason, Group, Job, TaskStatus};

use super::{containers, resolver_nodes};
use crate::state::{Alloc, JobRecord, State, VersionRecord};

pub const MIN_COPIES: usize = 2;
/// The builds of this many versions of a job stay where they are, because no registry has them.
const KEPT_BUILDS: usize = 5;

/// The copies on each node that has answered.
pub type Inventory = BTreeMap<NodeId, Vec<StoredImage>>;

/// Why an image is kept.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ImageUse {
    jobs: Vec<Arc<Job>>,
    /// Whether the image needs [`MIN_COPIES`].
    is_required: bool,
    /// The nodes whose Docker daemons should have the image.
    ran_on: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Copies the image from the node's Docker daemon to its store.
    Save(NodeId),
    Copy {
        from: NodeId,
        to: NodeId,
    },
}

/// Returns the images to keep.
#[must_use]
pub fn used_images(state: &State) -> BTreeMap<ImageKey, ImageUse> {
    let mut used = BTreeMap::new();
    for record in state.jobs.values() {
        add_job(state, record, &mut used);
    }
    used
}

fn add_job(state: &State, record: &JobRecord, used: &mut BTreeMap<ImageKey, ImageUse>) {
    let key_of = |container| ImageKey::of(&record.key.namespace, container);
    let newest_first = || record.versions.iter().rev();
    let fallback = newest_first().skip(1).find(|version| record.is_working(version)).map(|it| it.version);
    let is_running =
        |version: &VersionRecord| state.live_allocs(record).any(|alloc| alloc.version == version.version);

    for (age, version) in newest_first().enumerate() {
        for key in containers(&version.job).filter_map(key_of) {
            let is_required = age == 0 || fallback == Some(version.version) || is_running(version);
            if is_required || (key.is_built() && age < KEPT_BUILDS) {
                let image = used.entry(key).or_default();
                image.is_required |= is_required;
                image.jobs.push(version.job.clone());
            }
        }
    }

    // Saving an image takes CPU time and disk bandwidth, which a starting service needs more.
    for alloc in state.allocs_of(&record.key).filter(|alloc| alloc.healthy || alloc.is_terminal()) {
        let group = record.version(alloc.version).and_then(|version| version.job.groups.get(&*alloc.group));
        let tasks = group.into_iter().flat_map(|group| group.tasks.values());
        for key in tasks.filter_map(|task| key_of(task.container()?)) {
            if let Some(image) = used.get_mut(&key) {
                image.ran_on.insert(alloc.node);
            }
        }
    }
}

/// Returns the images of a job that were built or loaded on a node.
#[must_use]
pub fn node_builds(job: &Job) -> BTreeSet<ImageKey> {
    let keys = containers(job).filter_map(|container| ImageKey::of(&job.key.namespace, container));
    keys.filter(|key| key.local_id().is_some()).collect()
}

/// Returns the allocations of a job that wait for a restart or for rescheduling because they could not get this image.
#[must_use]
pub fn failed_without(state: &State, job: &JobKey, image: &ImageKey) -> Vec<AllocId> {
    let Some(record) = state.jobs.get(job) else { return Vec::new() };
    let lacked_image = |alloc: &Alloc, task: &TaskStatus| {
        let reason = task.last_exit.as_ref().map(|exit| &exit.reason);
        let container = record.spec_of(alloc).and_then(|group| group.tasks.get(&task.name)?.container());
        matches!(reason, Some(ExitReason::StartFailed { step, .. }) if step == "image")
            && container.is_some_and(|container| container.image == image.reference)
    };

    let slots = record.groups.values().flat_map(|group| group.failed.values());
    let failed = slots.filter_map(|slot| state.allocs.get(slot.last));
    let unstarted = state.live_allocs(record).filter(|alloc| alloc.is_active() && !alloc.has_started());
    failed
        .chain(unstarted)
        .filter(|alloc| alloc.tasks.iter().any(|task| lacked_image(alloc, task)))
        .map(|alloc| alloc.id)
        .collect()
}

/// Returns the nodes that are up and have Docker.
#[must_use]
pub fn docker_nodes(state: &State) -> Vec<NodeId> {
    let nodes = state.nodes.values().filter(|node| node.is_up()).map(|node| &node.identity);
    nodes.filter(|node| node.attributes.contains_key(Group::DOCKER_CONSTRAINT)).map(|node| node.id).collect()
}

/// Returns whether too few nodes have answered for all copies, although the cluster has more nodes with Docker.
#[must_use]
pub fn lacks_nodes(state: &State, inventory: &Inventory) -> bool {
    let with_docker =
        state.nodes.values().filter(|node| node.identity.attributes.contains_key(Group::DOCKER_CONSTRAINT));
    inventory.len() < with_docker.count().min(MIN_COPIES)
}

impl ImageUse {
    /// Returns the nodes that meet the constraints of a job with this image.
    #[must_use]
    pub fn runners(&self, state: &State) -> BTreeSet<NodeId> {
        self.jobs.iter().flat_map(|job| resolver_nodes(state, job, usize::MAX)).collect()
    }

    /// Returns the nodes whose copies count. Only the name of a built image proves its content. Any other image is
    /// taken from the nodes that could also have resolved its tag.
    #[must_use]
    pub fn holders(&self, state: &State, key: &ImageKey) -> BTreeSet<NodeId> {
        if key.is_built() { docker_nodes(state).into_iter().collect() } else { self.runners(state) }
    }

    /// Returns the holders whose Docker daemons should have the image, beginning with the node on which it was built.
    #[must_use]
    pub fn origins(&self, state: &State, key: &ImageKey) -> Vec<NodeId> {
        let is_builder = |node: &NodeId| {
            let users = self.jobs.iter().flat_map(|job| containers(job)).filter(|it| it.digest.is_none());
            let mut builds = users.filter_map(|container| container.local.as_ref());
            builds.any(|build| {
                build.id.is_some() && build.id == key.local_id() && build.node == state.node_name(*node)
            })
        };

        let (mut origins, others): (Vec<_>, Vec<_>) =
            self.holders(state, key).into_iter().partition(is_builder);
        origins.extend(others.into_iter().filter(|node| self.ran_on.contains(node)));
        origins
    }

    /// Returns the alternative steps that add one copy, best first. There are none if no copy is missing.
    #[must_use]
    pub fn next_steps(&self, state: &State, key: &ImageKey, inventory: &Inventory) -> Vec<Step> {
        let has_copy = |node: &NodeId| inventory[node].iter().any(|image| image.key == *key);
        if !self.is_required || inventory.keys().filter(|node| has_copy(node)).count() >= MIN_COPIES {
            return Vec::new();
        }

        let mut nodes = self.holders(state, key);
        nodes.retain(|node| inventory.contains_key(node));
        if nodes.len() < MIN_COPIES && !key.is_built() {
            return Vec::new();
        }

        let Some(from) = nodes.iter().copied().find(has_copy) else {
            // No registry can replace the build of a node, so it does not wait for its first start.
            let is_due = key.local_id().is_some() || !self.ran_on.is_empty();
            let origins = self.origins(state, key).into_iter().filter(|node| is_due && nodes.contains(node));
            return origins.map(Step::Save).collect();
        };
        let targets = rank(state, key, &self.runners(state), inventory, Some(from));
        targets.into_iter().filter(|node| nodes.contains(node)).map(|to| Step::Copy { from, to }).collect()
    }
}

/// Orders the nodes for a copy of an image. `first` is the node with the other copy, which is left out.
#[must_use]
pub fn rank(
    state: &State,
    key: &ImageKey,
    runners: &BTreeSet<NodeId>,
    inventory: &Inventory,
    first: Option<NodeId>,
) -> Vec<NodeId> {
    let domain = |node: NodeId| state.nodes.get(&node)?.identity.failure_domain.as_ref();
    let is_version =
        |image: &&StoredImage| image.key.namespace == key.namespace && image.key.name() == key.name();

    let mut nodes: Vec<NodeId> = inventory.keys().copied().filter(|node| Some(*node) != first).collect();
    nodes.sort_by_cached_key(|node| {
        let images = &inventory[node];
        let lacks_image = !images.iter().any(|image| image.key == *key);
        let shares_domain = domain(*node).is_some() && domain(*node) == first.and_then(domain);
        // A node with other versions already has most of the layers.
        let versions = std::cmp::Reverse(images.iter().filter(is_version).count());
        (lacks_image, !runners.contains(node), shares_domain, versions, images.len())
    });
    nodes
}
