//! Reports the containers that minijob did not start and that can write to the data of an allocation.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client_core::foreign_writers::{ForeignContainer, Storage};
use proto::ids::{AllocId, JobKey};
use proto::model::{MonitoredKind, Volume, VolumeSource};
use tokio::time::{Instant, sleep};

use super::manager::Handle;
use super::view::View;
use crate::node::problems::{Problem, Scoped};
use crate::runner::tasks::perform::Context;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a condition outlasts its container, so that a short-lived one is reported too.
const LINGER: Duration = Duration::from_secs(3);

/// Data that an allocation writes to.
struct Data {
    alloc: AllocId,
    job: JobKey,
    storage: Storage,
}

/// Keeps one node condition for each pair of a foreign container and a job, until the agent stops.
pub async fn monitor(tasks: Arc<Context>, manager: Handle) {
    let mut raised: BTreeMap<String, (Scoped, Instant)> = BTreeMap::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(docker_root) = tasks.driver.container_root() else { continue };
        let Ok(views) = manager.views().await else { return };
        let live = views.values().filter(|view| !view.status.state.is_terminal());
        let data: Vec<Data> = live.flat_map(|view| data_of(&tasks, view)).collect();
        if !data.is_empty() {
            // While Docker is unavailable, its containers may still run, so the conditions stay.
            let Ok(foreign) = tasks.driver.foreign_containers().await else { continue };
            let found = tokio::task::spawn_blocking(move || find(foreign, data, &docker_root)).await;
            for (name, problem) in found.unwrap_or_default() {
                let known = raised.remove(&name).map(|(condition, _)| condition);
                let condition = known.unwrap_or_else(|| tasks.conditions.scoped(&name));
                condition.set(Some(problem));
                raised.insert(name, (condition, Instant::now()));
            }
        }
        raised.retain(|_, (_, seen)| seen.elapsed() < LINGER);
    }
}

fn data_of(tasks: &Context, view: &View) -> Vec<Data> {
    let spec = &view.spec;
    let locate = |volume: &Volume| match &volume.source {
        VolumeSource::Docker(name) => Some(Storage::Volume(name.clone())),
        VolumeSource::Path(path) => Some(Storage::Path(path.into())),
        VolumeSource::Host(name) => tasks
            .settings
            .borrow()
            .for_namespace(&spec.namespace)
            .volumes
            .named
            .remove(name)
            .map(Storage::Path),
    };
    let bound = |volume: &Volume| volume.docker.bind_path().map(|path| Storage::Path(path.into()));
    let declared = spec.group.exclusive_volumes().flat_map(|volume| [locate(volume), bound(volume)]);
    let kept = view.status.tasks.iter().flat_map(|task| &task.kept_volumes).cloned().map(Storage::Volume);
    let data =
        |storage| Data { alloc: view.status.id, job: JobKey::new(&spec.namespace, &spec.job), storage };
    declared.flatten().chain(kept).map(data).collect()
}

/// Returns the problems by name. Blocks on the file systems of the paths.
fn find(foreign: Vec<ForeignContainer>, mut data: Vec<Data>, docker_root: &Path) -> Vec<(String, Problem)> {
    if foreign.is_empty() {
        return Vec::new();
    }
    data.iter_mut().for_each(|data| resolve_links(&mut data.storage));
    let mut problems = Vec::new();
    for ForeignContainer { name, mut writes } in foreign {
        writes.iter_mut().for_each(resolve_links);
        let mut by_job: BTreeMap<&JobKey, (&Storage, Vec<AllocId>)> = BTreeMap::new();
        for data in data.iter().filter(|data| writes.iter().any(|it| it.exposes(&data.storage, docker_root)))
        {
            by_job.entry(&data.job).or_insert((&data.storage, Vec::new())).1.push(data.alloc);
        }
        for (job, (storage, allocs)) in by_job {
            let message = format!(
                "container {name} can write to {storage} of job {job}, which can corrupt the data; \
                 run `docker stop {name}` on the node, and use `minijob exec --new` for one-off commands"
            );
            let problem = Problem::new(message).after(Duration::ZERO).affecting(allocs);
            problems.push((format!("{name}:{job}"), problem.of_kind(MonitoredKind::Writer)));
        }
    }
    problems
}

fn resolve_links(storage: &mut Storage) {
    if let Storage::Path(path) = storage
        && let Ok(real) = path.canonicalize()
    {
        *path = real;
    }
}
