//! Finds the containers that minijob did not start and that can write to the data of an allocation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client_core::foreign_writers::{ForeignContainer, Storage};
use client_core::spec::Spec;
use proto::ids::{AllocId, JobKey};
use proto::model::{MonitoredKind, Volume, VolumeSource};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::manager::Handle;
use super::view::View;
use crate::drivers::docker::daemon::DOCKER_TIMEOUT;
use crate::node::problems::{Problem, Scoped};
use crate::runner::tasks::perform::Context;

/// The time between checks while no container starts. These checks find a writer that is older than the task.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// The time between checks while a writer is reported.
const RAISED_INTERVAL: Duration = Duration::from_secs(1);

/// How long a condition outlasts its container, so that a short-lived one is reported too.
const LINGER: Duration = Duration::from_secs(3);

/// How many container starts can wait for a check. A full queue delays reading Docker's events.
const QUEUED_STARTS: usize = 256;

/// A foreign container that can write to `storage`. `owner` is the caller's key for that storage.
pub struct Writer<T> {
    pub container: String,
    pub storage: Storage,
    pub owner: T,
}

/// Keeps one node condition for each pair of a foreign container and a job, until the agent stops.
pub async fn monitor(tasks: Arc<Context>, manager: Handle) {
    let Some(docker) = tasks.driver.containers().foreign_containers() else { return };
    let (sender, starts) = mpsc::channel(QUEUED_STARTS);
    tokio::select! {
        never = docker.watch_starts(sender) => never,
        () = report(&tasks, &manager, starts) => {}
    }
}

async fn report(tasks: &Context, manager: &Handle, mut starts: mpsc::Receiver<Option<ForeignContainer>>) {
    let mut raised: BTreeMap<String, (Scoped, Instant)> = BTreeMap::new();
    loop {
        let interval = if raised.is_empty() { IDLE_INTERVAL } else { RAISED_INTERVAL };
        let mut started = Vec::new();
        timeout(interval, starts.recv_many(&mut started, QUEUED_STARTS)).await.ok();
        let Ok(views) = manager.views().await else { return };
        let live = views.values().filter(|view| !view.status.state.is_terminal());
        let data = live.flat_map(|view| data_of(tasks, view)).collect();
        // While Docker is unavailable, its containers may still run, so the conditions stay.
        let Some(writers) = find(tasks, started.into_iter().flatten().collect(), data).await else {
            continue;
        };
        for (name, problem) in problems(writers) {
            let known = raised.remove(&name).map(|(condition, _)| condition);
            let condition = known.unwrap_or_else(|| tasks.conditions.scoped(&name));
            condition.set(Some(problem));
            raised.insert(name, (condition, Instant::now()));
        }
        raised.retain(|_, (_, seen)| seen.elapsed() < LINGER);
    }
}

/// Returns the writers of the volumes of a one-off task, by the volume's name in the group. A kept anonymous volume
/// has no such name. Returns `None` if Docker does not respond.
pub async fn of_one_off(
    tasks: &Context,
    manager: &Handle,
    spec: &Spec,
) -> Option<Vec<Writer<Option<String>>>> {
    let views = manager.views().await.ok()?;
    let kept = views.values().filter(|view| view.spec.same_group(spec)).flat_map(kept_volumes);
    let mut data: Vec<_> = kept.map(|storage| (None, storage)).collect();
    for (name, volume) in &spec.group.volumes {
        let located = locate(tasks, &spec.namespace, volume);
        data.extend(located.into_iter().map(|storage| (Some(name.clone()), storage)));
    }
    timeout(DOCKER_TIMEOUT, find(tasks, Vec::new(), data)).await.ok()?
}

/// Returns the data that an allocation writes to.
fn data_of(tasks: &Context, view: &View) -> Vec<((JobKey, AllocId), Storage)> {
    let spec = &view.spec;
    let declared = spec.group.exclusive_volumes().flat_map(|volume| locate(tasks, &spec.namespace, volume));
    let owner = (spec.job_key(), view.status.id);
    declared.chain(kept_volumes(view)).map(|storage| (owner.clone(), storage)).collect()
}

pub(crate) fn kept_volumes(view: &View) -> Vec<Storage> {
    view.status.tasks.iter().flat_map(|task| &task.kept_volumes).cloned().map(Storage::Volume).collect()
}

pub(crate) fn locate(tasks: &Context, namespace: &str, volume: &Volume) -> Vec<Storage> {
    let source = match &volume.source {
        VolumeSource::Docker(name) => Some(Storage::Volume(name.clone())),
        VolumeSource::Path(path) => Some(Storage::Path(path.into())),
        VolumeSource::Host(name) => {
            let mut settings = tasks.settings.borrow().for_namespace(namespace);
            settings.volumes.named.remove(name).map(Storage::Path)
        }
        VolumeSource::Of { .. } => None,
    };
    source.into_iter().chain(volume.docker.bind_path().map(|path| Storage::Path(path.into()))).collect()
}

/// Returns the writers of `data` among `foreign` and the running containers, or `None` if Docker does not respond.
async fn find<T: Clone + Send + 'static>(
    tasks: &Context,
    mut foreign: Vec<ForeignContainer>,
    mut data: Vec<(T, Storage)>,
) -> Option<Vec<Writer<T>>> {
    let containers = tasks.driver.containers();
    let docker = containers.foreign_containers().zip(containers.container_root());
    let Some((docker, docker_root)) = docker.filter(|_| !data.is_empty()) else { return Some(Vec::new()) };
    foreign.extend(docker.running().await.ok()?);
    if foreign.is_empty() {
        return Some(Vec::new());
    }
    // Both sides can reach a directory through a bind-backed volume.
    for container in &mut foreign {
        for storage in container.writes.clone() {
            container.writes.extend(docker.bind_path(&storage).await);
        }
    }
    for (owner, storage) in data.clone() {
        data.extend(docker.bind_path(&storage).await.map(|path| (owner, path)));
    }
    // Resolving links blocks on the file systems of the paths.
    let compare = move || {
        data.iter_mut().for_each(|(_, storage)| resolve_links(storage));
        let mut writers = Vec::new();
        for ForeignContainer { name, mut writes } in foreign {
            writes.iter_mut().for_each(resolve_links);
            let exposed =
                data.iter().filter(|(_, data)| writes.iter().any(|it| it.exposes(data, &docker_root)));
            for (owner, storage) in exposed.cloned() {
                writers.push(Writer { container: name.clone(), storage, owner });
            }
        }
        writers
    };
    tokio::task::spawn_blocking(compare).await.ok()
}

fn problems(writers: Vec<Writer<(JobKey, AllocId)>>) -> Vec<(String, Problem)> {
    let mut pairs: BTreeMap<(String, JobKey), (Storage, Vec<AllocId>)> = BTreeMap::new();
    for Writer { container, storage, owner: (job, alloc) } in writers {
        pairs.entry((container, job)).or_insert((storage, Vec::new())).1.push(alloc);
    }
    let mut problems = Vec::new();
    for ((name, job), (storage, allocs)) in pairs {
        let message = format!(
            "container {name} can write to {storage} of job {job}, which can corrupt the data; \
             run `docker stop {name}` on the node, and use `minijob exec --new` for one-off commands"
        );
        let problem = Problem::new(message).after(Duration::ZERO).affecting(allocs);
        problems.push((format!("{name}:{job}"), problem.of_kind(MonitoredKind::Writer)));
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
