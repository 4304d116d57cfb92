//! Pins image tags to digests at submission, so that all allocations of a job version run the same image.

use std::collections::BTreeMap;

use jobspec::expr::{Expr, NodeAttributes};
use proto::ids::NodeId;
use proto::model::{Auth, Container, Group, Job, Liveness};

use super::{Alloc, State};

/// Registry digests (`sha256:...`), keyed by the image name in the job.
pub type Digests = BTreeMap<String, String>;

/// Returns the images whose tags should be pinned to a digest, with their registry credentials. A group with a
/// count of 0, such as a service of an inactive profile, never makes the other groups depend on its registry.
#[must_use]
pub fn pinnable(job: &Job) -> BTreeMap<String, Option<Auth>> {
    let is_idle = job.groups.values().all(|group| group.count == 0);
    let tasks = job.groups.values().filter(|it| it.count > 0 || is_idle).flat_map(|it| it.tasks.values());
    let pinnable = tasks.filter_map(|task| task.container()).filter(|container| container.is_pinnable());
    pinnable.map(|container| (container.image.clone(), container.auth.clone())).collect()
}

/// Returns the digests that the job's images are pinned to.
#[must_use]
pub fn pinned_digests(job: &Job) -> Digests {
    containers(job)
        .filter_map(|container| Some((container.image.clone(), container.digest.clone()?)))
        .collect()
}

/// Returns all images of a job, each with its digest if it is pinned.
#[must_use]
pub fn all(job: &Job) -> BTreeMap<String, Option<String>> {
    containers(job).map(|container| (container.image.clone(), container.digest.clone())).collect()
}

/// Pins the job's images to `digests`. Images that are not listed keep their current digest.
pub fn pin(job: &mut Job, digests: &Digests) {
    for container in job.containers_mut().filter(|container| container.is_pinnable()) {
        if let Some(digest) = digests.get(&container.image) {
            container.digest = Some(digest.clone());
        }
    }
}

/// Copies the digests of the current version to `job`, and returns the newly added images that have no
/// digest. Only these need a registry lookup, so resubmitting the same file changes nothing.
pub fn carry_over(current: Option<&Job>, job: &mut Job) -> BTreeMap<String, Option<Auth>> {
    let mut new = pinnable(job);
    if let Some(current) = current {
        pin(job, &pinned_digests(current));
        let before = pinnable(current);
        new.retain(|image, _| !before.contains_key(image));
    }
    let pinned_digests = pinned_digests(job);
    new.retain(|image, _| !pinned_digests.contains_key(image));
    new
}

/// Returns up to `limit` nodes that are up and have Docker, for resolving image digests. Nodes that run the
/// job come first, because they are known to reach its registries.
///
/// The node receives the registry credentials and chooses the image, so it must meet the constraints of one of
/// the job's groups.
#[must_use]
pub fn resolver_nodes(state: &State, job: &Job, limit: usize) -> Vec<NodeId> {
    let parse =
        |group: &Group| group.placement.constraints.iter().flat_map(|text| Expr::parse(text)).collect();
    let groups: Vec<Vec<Expr>> = job.groups.values().map(AsRef::as_ref).map(parse).collect();
    let is_suitable = |id: &NodeId| {
        let node = state.nodes.get(id).filter(|node| node.liveness == Liveness::Up);
        let node = node.filter(|node| node.identity.attributes.contains_key(Group::DOCKER_CONSTRAINT));
        let attributes = node.map(|node| NodeAttributes::new(&node.identity));
        attributes.is_some_and(|it| groups.iter().any(|group| group.iter().all(|expr| expr.matches(&it))))
    };
    let live = state.jobs.get(&job.key).into_iter().flat_map(|record| &record.live);
    let hosting = live.filter_map(|id| state.allocs.get(*id)).map(|alloc: &Alloc| alloc.node);
    let mut nodes: Vec<NodeId> = Vec::new();
    for node in hosting.chain(state.nodes.iter().map(|(id, _)| *id)).filter(is_suitable) {
        if nodes.len() >= limit {
            break;
        }
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    nodes
}

fn containers(job: &Job) -> impl Iterator<Item = &Container> {
    job.groups.values().flat_map(|group| group.tasks.values()).filter_map(|task| task.container())
}

#[cfg(test)]
mod tests {
    use proto::model::Task;
    use proto::model::{Program, Pull};

    use super::*;
    use crate::testing::{World, job, node_identity};

    fn job_of(images: &[(&str, Pull)]) -> Job {
        let mut job = job("web", 1);
        let tasks = images.iter().enumerate().map(|(number, (image, pull))| {
            let container = Container { pull: *pull, ..Container::new(*image) };
            let program = Program::Container(Box::new(container));
            (format!("t{number}"), Box::new(Task { program, ..Task::new("") }))
        });
        job.groups.get_mut("web").expect("the group exists").tasks = tasks.collect();
        job
    }

    fn names(images: &BTreeMap<String, Option<Auth>>) -> Vec<&str> {
        images.keys().map(String::as_str).collect()
    }

    #[test]
    fn only_new_pinnable_tags_are_resolved() {
        let pinned = format!("web@sha256:{}", "0a".repeat(32));
        let mut first = job_of(&[
            ("web:1", Pull::Missing),
            (&pinned, Pull::Missing),
            ("new:1", Pull::Always),
            ("own:1", Pull::Never),
        ]);
        assert_eq!(names(&carry_over(None, &mut first)), ["web:1"]);
        pin(&mut first, &[("web:1", "one"), ("new:1", "two")].map(|(a, b)| (a.into(), b.into())).into());
        assert_eq!(pinned_digests(&first), [("web:1".to_owned(), "one".to_owned())].into());

        let mut again = job_of(&[("web:1", Pull::Missing), ("web:2", Pull::Missing)]);
        assert_eq!(names(&carry_over(Some(&first), &mut again)), ["web:2"]);
        assert_eq!(pinned_digests(&again), pinned_digests(&first), "an unchanged image keeps its digest");
    }

    #[test]
    fn unresolved_tag_is_not_resolved_again() {
        let current = job_of(&[("web:1", Pull::Missing)]);
        assert!(carry_over(Some(&current), &mut current.clone()).is_empty());
    }

    #[test]
    fn resolvers_need_docker_and_job_hosts_come_first() {
        let mut world = World::new(1);
        for number in 1..4 {
            let mut identity = node_identity(number);
            identity.attributes.insert(Group::DOCKER_CONSTRAINT.into(), "27.0".into());
            world.apply(crate::state::Kind::RegisterNode { identity, reported: vec![], seen: None });
        }
        let job = job_of(&[("web:1", Pull::Missing)]);
        assert_eq!(resolver_nodes(&world.state, &job, 2), [world.node(1), world.node(2)]);
        let mut pinned = job.clone();
        pinned.groups.values_mut().for_each(|it| it.placement.constraints.push("node.name == 'n3'".into()));
        assert_eq!(resolver_nodes(&world.state, &pinned, 2), [world.node(3)]);
        world.put(job_of(&[("web:1", Pull::Missing)]));
        world.settle();
        let hosting = world.alloc(world.live("web")[0]).node;
        assert_eq!(resolver_nodes(&world.state, &job, 9)[0], hosting);
        world.lose(world.node(1));
        assert!(!resolver_nodes(&world.state, &job, 9).contains(&world.node(1)));
    }
}
