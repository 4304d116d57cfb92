//! Pins image tags to digests at submission, so that all allocations of a job version run the same image.

mod choice;
pub mod copies;

use std::collections::{BTreeMap, BTreeSet};

pub use choice::{Choice, LocalTag, Lookup, Tag, tags};
use jobspec::expr::{Expr, NodeAttributes};
use proto::ids::{JobKey, NodeId};
use proto::images::LOST_IMAGE_CONDITION;
use proto::model::{Container, Group, Job, LocalImage, Pull};
use serde::{Deserialize, Serialize};

use crate::state::State;

/// The fields of a [`Container`] that select the image of its tag.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Pin {
    pub digest: Option<String>,
    pub local: Option<LocalImage>,
}

/// Pins, keyed by the image name in the job.
pub type Pins = BTreeMap<String, Pin>;

/// The restart that accompanies new pins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    /// Limits the restart and the pins to this group.
    pub group: Option<String>,
}

/// With `pull: always`, each run of a scheduled or parameterized job pulls the tag itself.
fn can_pin(has_runs: bool, container: &Container) -> bool {
    container.is_pinnable() && !(has_runs && container.pull == Pull::Always)
}

/// Returns the containers whose tags a submission resolves. A group with a count of 0, such as a service of an
/// inactive profile, never makes the other groups depend on its registry.
fn pinnable(job: &Job) -> impl Iterator<Item = &Container> {
    let is_idle = job.groups.values().all(|group| group.count == 0);
    let tasks =
        job.groups.values().filter(move |it| it.count > 0 || is_idle).flat_map(|it| it.tasks.values());
    tasks.filter_map(|task| task.container()).filter(|container| can_pin(job.has_runs(), container))
}

/// Returns the pin of each tag. It is empty if the job runs the image by its tag.
#[must_use]
pub fn pins(job: &Job) -> Pins {
    let mut pins = Pins::new();
    for Container { image, digest, local, .. } in containers(job).filter(|it| can_pin(job.has_runs(), it)) {
        let pin = pins.entry(image.clone()).or_default();
        *pin = Pin { digest: digest.clone(), local: local.clone() }.max(std::mem::take(pin));
    }
    pins
}

/// Returns all images of a job, each with its digest if it is pinned.
#[must_use]
pub fn all(job: &Job) -> BTreeMap<String, Option<String>> {
    containers(job).map(|container| (container.image.clone(), container.digest.clone())).collect()
}

/// Pins the job's images. Images that are not listed keep their pin.
pub fn pin(job: &mut Job, pins: &Pins) {
    let has_runs = job.has_runs();
    for container in job.containers_mut().filter(|container| can_pin(has_runs, container)) {
        if let Some(Pin { digest, local }) = pins.get(&container.image).cloned() {
            (container.digest, container.local) = (digest.filter(|_| container.pull != Pull::Never), local);
        }
    }
}

pub fn unpin(job: &mut Job) {
    job.containers_mut().for_each(|container| (container.digest, container.local) = (None, None));
}

/// Copies the pins of the current version to the images of `job` that have none, so that resubmitting the same
/// file changes nothing.
pub fn carry_over(current: Option<&Job>, job: &mut Job) {
    let (mut kept, own) = (current.map(pins).unwrap_or_default(), pins(job));
    kept.retain(|image, _| own.get(image) == Some(&Pin::default()));
    pin(job, &kept);
}

/// Returns the builds of a tag that the other jobs of a job's namespace run. The cluster keeps copies of them.
#[must_use]
pub fn deployed_builds(state: &State, job: &JobKey, image: &str) -> Vec<LocalTag> {
    let records =
        state.jobs.values().filter(|record| record.key.namespace == job.namespace && *record.key != *job);
    let users = records.flat_map(|record| containers(&record.current().job));
    let builds =
        users.filter(|it| it.image == image && it.digest.is_none()).filter_map(|it| it.local.clone());
    builds
        .map(|LocalImage { node, id, tagged_at, .. }| LocalTag { node, id, tagged_at, ..LocalTag::default() })
        .collect()
}

/// Returns whether an allocation of a job runs its node's own image instead of the job's build. Runs do not count,
/// because each one looks for the build again.
#[must_use]
pub fn lacks_build(state: &State, job: &JobKey) -> bool {
    state.allocs_of(job).filter(|alloc| alloc.is_active() && alloc.run.is_none()).any(|alloc| {
        let mut conditions = state.nodes.get(&alloc.node).into_iter().flat_map(|node| node.monitored.iter());
        conditions.any(|it| it.name == LOST_IMAGE_CONDITION && it.allocs.contains(&alloc.id))
    })
}

/// Returns the nodes that the job is pinned to, and then those that run it. A node can appear several times.
pub fn own_nodes<'s>(state: &'s State, job: &'s Job) -> impl Iterator<Item = NodeId> + 's {
    let named = job.groups.values().filter_map(|group| group.placement.node.as_ref()).flat_map(|name| {
        let identities = state.nodes.values().map(|node| &node.identity);
        identities.filter(move |it| it.name == *name || it.id.to_string() == *name).map(|it| it.id)
    });
    let live = state.jobs.get(&job.key).into_iter().flat_map(|record| state.live_allocs(record));
    named.chain(live.map(|alloc| alloc.node))
}

/// Returns up to `limit` nodes that are up and have Docker, for resolving image digests. The job's own
/// nodes come first, because they are known to reach its registries.
///
/// The node receives the registry credentials and chooses the image, so it must meet the constraints of one of
/// the job's groups.
#[must_use]
pub fn resolver_nodes(state: &State, job: &Job, limit: usize) -> Vec<NodeId> {
    let parse =
        |group: &Group| group.placement.constraints.iter().flat_map(|text| Expr::parse(text)).collect();
    let groups: Vec<Vec<Expr>> = job.groups.values().map(AsRef::as_ref).map(parse).collect();
    let is_suitable = |id: &NodeId| {
        let node = state.nodes.get(id).filter(|node| node.is_up());
        let node = node.filter(|node| node.identity.attributes.contains_key(Group::DOCKER_CONSTRAINT));
        let attributes = node.map(|node| NodeAttributes::new(&node.identity));
        attributes.is_some_and(|it| groups.iter().any(|group| group.iter().all(|expr| expr.matches(&it))))
    };
    let mut seen = BTreeSet::new();
    let nodes = own_nodes(state, job).chain(state.nodes.iter().map(|(id, _)| *id));
    nodes.filter(is_suitable).filter(|node| seen.insert(*node)).take(limit).collect()
}

pub(in crate::state) fn containers(job: &Job) -> impl Iterator<Item = &Container> {
    job.groups.values().flat_map(|group| group.tasks.values()).filter_map(|task| task.container())
}

#[cfg(test)]
mod tests;
