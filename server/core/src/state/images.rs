//! Pins image tags to digests at submission, so that all allocations of a job version run the same image.

use std::collections::BTreeMap;

use proto::ids::{JobKey, NodeId};
use proto::model::{Auth, Container, Group, Job, Liveness};

use super::{Alloc, State};

/// What images are at their registries, `sha256:...`, by the names that jobs have for them.
pub type Digests = BTreeMap<String, String>;

/// Returns the images whose tags are to mean one thing, with who pulls them where the job says so.
#[must_use]
pub fn kept(job: &Job) -> BTreeMap<String, Option<Auth>> {
    let kept = containers(job).filter(|container| container.is_kept());
    kept.map(|container| (container.image.clone(), container.auth.clone())).collect()
}

/// Returns what a job knows of its images.
#[must_use]
pub fn known(job: &Job) -> Digests {
    containers(job).filter_map(|it| Some((it.image.clone(), it.digest.clone()?))).collect()
}

/// Returns all images of a job, with what it knows of them.
#[must_use]
pub fn all(job: &Job) -> BTreeMap<String, Option<String>> {
    containers(job).map(|container| (container.image.clone(), container.digest.clone())).collect()
}

/// Has a job run exactly these. What it knows of others stays.
pub fn record(job: &mut Job, digests: &Digests) {
    for container in job.containers_mut().filter(|container| container.is_kept()) {
        if let Some(digest) = digests.get(&container.image) {
            container.digest = Some(digest.clone());
        }
    }
}

/// Takes over what the present version knows of images that a new description still names, and returns those that are new and not known: only these
/// have to be asked for, so the same file again changes nothing.
pub fn carry_over(present: Option<&Job>, job: &mut Job) -> BTreeMap<String, Option<Auth>> {
    let mut new = kept(job);
    if let Some(present) = present {
        record(job, &known(present));
        let before = kept(present);
        new.retain(|image, _| !before.contains_key(image));
    }
    let known = known(job);
    new.retain(|image, _| !known.contains_key(image));
    new
}

/// Returns the nodes whose container engine answers; first those that run the job, because they know its registries.
#[must_use]
pub fn askable(state: &State, job: &JobKey, most: usize) -> Vec<NodeId> {
    let can = |id: &NodeId| {
        let node = state.nodes.get(id).filter(|node| node.liveness == Liveness::Up);
        node.is_some_and(|node| node.identity.attributes.contains_key(Group::NEEDS_ENGINE))
    };
    let live = state.jobs.get(job).into_iter().flat_map(|record| &record.live);
    let its = live.filter_map(|id| state.allocs.get(*id)).map(|alloc: &Alloc| alloc.node);
    let mut found: Vec<NodeId> = Vec::new();
    for node in its.chain(state.nodes.iter().map(|(id, _)| *id)).filter(can) {
        if found.len() >= most {
            break;
        }
        if !found.contains(&node) {
            found.push(node);
        }
    }
    found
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
        job.groups.get_mut("web").expect("it").tasks = tasks.collect();
        job
    }

    fn names(images: &BTreeMap<String, Option<Auth>>) -> Vec<&str> {
        images.keys().map(String::as_str).collect()
    }

    #[test]
    fn a_tag_is_asked_for_once_and_only_where_it_decides() {
        let pinned = format!("web@sha256:{}", "0a".repeat(32));
        let mut first = job_of(&[
            ("web:1", Pull::Missing),
            (&pinned, Pull::Missing),
            ("new:1", Pull::Always),
            ("own:1", Pull::Never),
        ]);
        assert_eq!(names(&carry_over(None, &mut first)), ["web:1"]);
        record(&mut first, &[("web:1", "one"), ("new:1", "two")].map(|(a, b)| (a.into(), b.into())).into());
        assert_eq!(known(&first), [("web:1".to_owned(), "one".to_owned())].into());

        let mut again = job_of(&[("web:1", Pull::Missing), ("web:2", Pull::Missing)]);
        assert_eq!(names(&carry_over(Some(&first), &mut again)), ["web:2"]);
        assert_eq!(known(&again), known(&first), "what is named again is the same");
    }

    #[test]
    fn what_nobody_knew_is_not_asked_for_again() {
        let present = job_of(&[("web:1", Pull::Missing)]);
        assert!(carry_over(Some(&present), &mut present.clone()).is_empty());
    }

    #[test]
    fn who_runs_the_job_is_asked_first_and_nobody_without_an_engine() {
        let mut world = World::new(1);
        for number in 1..4 {
            let mut identity = node_identity(number);
            identity.attributes.insert(Group::NEEDS_ENGINE.into(), "27.0".into());
            world.apply(crate::state::Kind::RegisterNode { identity, held: vec![], seen: None });
        }
        let key = JobKey::new("default", "web");
        assert_eq!(askable(&world.state, &key, 2), [world.node(1), world.node(2)]);
        world.put(job_of(&[("web:1", Pull::Missing)]));
        world.settle();
        let its = world.alloc(world.live("web")[0]).node;
        assert_eq!(askable(&world.state, &key, 9)[0], its);
        world.lose(world.node(1));
        assert!(!askable(&world.state, &key, 9).contains(&world.node(1)));
    }
}
