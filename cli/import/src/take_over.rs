//! Plans how a job replaces the containers of a docker-compose project, and how to restore them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proto::model::{Group, Job, Program, Task, VolumeSource};
use serde::{Deserialize, Serialize};

/// An existing container of a Compose project, as reported by Docker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OldContainer {
    pub id: String,
    /// The container name, such as `shop_web_1`.
    pub name: String,
    /// The Compose service that the container belongs to.
    pub service: String,
    /// Whether this is a one-off container started by `docker compose run`.
    pub is_one_off: bool,
    /// The current state.
    pub state: ContainerState,
    /// The names of the container's Docker volumes, keyed by mount path.
    pub volumes: BTreeMap<String, String>,
    /// The stop timeout in seconds.
    pub grace_secs: u64,
}

/// The parts of a container's state that a takeover changes and a rollback restores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerState {
    pub running: bool,
    /// The Docker restart policy, such as `always`. Empty if there is none.
    pub restart: String,
    /// The maximum retry count of the restart policy, or 0 for unlimited.
    pub retries: i64,
}

/// Container states, keyed by container ID.
pub type SavedStates = BTreeMap<String, ContainerState>;

/// Merges the states saved by several takeover attempts, oldest first. The first restart policy wins, because
/// later attempts saw the modified one. A container counts as running if any attempt saw it running, because
/// an operator must have started it.
#[must_use]
pub fn merge_states(attempts: Vec<SavedStates>) -> SavedStates {
    let mut all = SavedStates::new();
    for (id, state) in attempts.into_iter().flatten() {
        all.entry(id).and_modify(|saved| saved.running |= state.running).or_insert(state);
    }
    all
}

/// Returns the states that must be saved before these containers are modified.
#[must_use]
pub fn states_to_save(saved: &SavedStates, all: &[OldContainer]) -> SavedStates {
    let needs_saving =
        |old: &&OldContainer| saved.get(&old.id).is_none_or(|state| old.state.running && !state.running);
    all.iter().filter(needs_saving).map(|old| (old.id.clone(), old.state.clone())).collect()
}

/// Returns one message for each reason that the job cannot replace these containers without losing a service
/// or data.
#[must_use]
pub fn blockers(all: &[OldContainer], job: &Job) -> Vec<String> {
    let mut found = BTreeSet::new();
    for old in all {
        let OldContainer { name, service, .. } = old;
        match task_of(job, service) {
            _ if old.is_one_off && old.state.running => {
                found.insert(format!(
                    "the one-off container {name} is still running: wait for it to finish, or stop it"
                ));
            }
            None if old.state.running => {
                found.insert(format!(
                    "{name} is running, but the job has no service `{service}`: pass the files and profiles that the project was started with, or stop the container"
                ));
            }
            Some((group, task)) if !old.is_one_off => found.extend(missing_data(old, group, task)),
            _ => {}
        }
    }
    found.into_iter().collect()
}

/// Returns a message for each of the container's volumes that its task would not mount.
fn missing_data(old: &OldContainer, group: &Group, task: &Task) -> Vec<String> {
    let volume_at = |path: &str| {
        let mount = task.mounts.iter().find(|mount| same_path(&mount.to, path))?;
        match &group.volumes.get(&mount.volume)?.source {
            VolumeSource::Docker(name) => Some(name.as_str()),
            VolumeSource::Host(_) | VolumeSource::Path(_) => None,
        }
    };
    let is_tmpfs = |path: &str| match &task.program {
        Program::Container(container) => {
            container.tmpfs.iter().any(|entry| same_path(entry.split(':').next().unwrap_or_default(), path))
        }
        Program::Command(_) => false,
    };
    let mut missing = Vec::new();
    for (path, volume) in &old.volumes {
        if volume_at(path) != Some(volume.as_str()) && !is_tmpfs(path) {
            let service = &old.service;
            missing.push(format!(
                "`{service}` keeps {path} in the volume {volume}, which the job does not mount there: add `kept-{service}:{path}` to the `volumes` of `{service}` \
                 and `volumes: {{kept-{service}: {{external: true, name: {volume}}}}}` to the file, or use `tmpfs: [{path}]` if the data is not needed"
            ));
        }
    }
    missing
}

fn same_path(one: &str, other: &str) -> bool {
    one.trim_end_matches('/') == other.trim_end_matches('/')
}

/// Returns the task that a service was converted to.
fn task_of<'j>(job: &'j Job, service: &str) -> Option<(&'j Group, &'j Task)> {
    let named = |name: &str, task: &Task| {
        let is_alias =
            |container: &proto::model::Container| container.aliases.iter().any(|alias| alias == service);
        name == service || matches!(&task.program, Program::Container(container) if is_alias(container))
    };
    let tasks = |group: &'j Group| group.tasks.iter().map(move |(name, task)| (group, name, task));
    let exact = job.groups.values().flat_map(|group| tasks(group)).find(|(_, name, _)| *name == service);
    let found = exact.or_else(|| {
        job.groups.values().flat_map(|group| tasks(group)).find(|(_, name, task)| named(name, task))
    });
    found.map(|(group, _, task)| (group, &**task))
}

/// Groups containers into steps in stop order: dependents stop before their dependencies, and the containers
/// of one step stop together. The start order is the reverse.
#[must_use]
pub fn stop_order<'o>(
    all: impl IntoIterator<Item = &'o OldContainer>,
    job: &Job,
) -> Vec<Vec<&'o OldContainer>> {
    let levels = depths(&dependencies(job));
    let mut steps: BTreeMap<Reverse<usize>, Vec<&OldContainer>> = BTreeMap::new();
    for old in all {
        let level = levels.get(proto::names::suggest_name(&old.service).as_str()).copied().unwrap_or(0);
        steps.entry(Reverse(level)).or_default().push(old);
    }
    steps.into_values().collect()
}

/// Returns the direct dependencies of each task.
fn dependencies(job: &Job) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut dependencies: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for group in job.groups.values() {
        let others = group.depends_on.iter().filter(|other| other.job.is_none());
        let others = others.filter_map(|other| job.groups.get(other.group.as_deref()?));
        let of_groups: BTreeSet<&str> =
            others.flat_map(|group| group.tasks.keys().map(String::as_str)).collect();
        for (name, task) in &group.tasks {
            let own = dependencies.entry(name).or_default();
            own.extend(&of_groups);
            own.extend(task.after.iter().map(|after| after.task.as_str()));
        }
    }
    dependencies
}

/// Returns the length of each task's longest dependency chain.
fn depths<'j>(dependencies: &BTreeMap<&'j str, BTreeSet<&'j str>>) -> BTreeMap<&'j str, usize> {
    let mut levels: BTreeMap<&str, usize> = dependencies.keys().map(|name| (*name, 0)).collect();
    // No chain is longer than the number of tasks. The bound also ends the loop if there is a cycle.
    for _ in 0..dependencies.len() {
        let above = |others: &BTreeSet<&str>| others.iter().map(|other| 1 + levels[other]).max().unwrap_or(0);
        let next: BTreeMap<&str, usize> =
            dependencies.iter().map(|(name, others)| (*name, above(others))).collect();
        if next == levels {
            break;
        }
        levels = next;
    }
    levels
}

#[cfg(test)]
mod tests {
    use proto::ids::JobKey;
    use proto::model::{After, Condition, Container, JobType, Mount, Volume};

    use super::*;

    /// Returns a job in which `web` depends on `api`, which depends on `db`, which has a volume.
    fn job() -> Job {
        let task = |after: &[&str]| {
            let mut task = Task::from_container(Container::new("x"));
            let after =
                after.iter().map(|name| After { task: (*name).into(), condition: Condition::Started });
            task.after = after.collect();
            task
        };
        let tasks = [("web", task(&["api"])), ("api", task(&["db"])), ("db", task(&[]))];
        let tasks = tasks.map(|(name, task)| (name.to_owned(), task));
        let mut group = Group::new(JobType::Service, tasks);
        let source = VolumeSource::Docker("shop_data".into());
        group.volumes.insert("data".into(), Volume { source, read_only: false, shared: false });
        let mount = Mount { volume: "data".into(), to: "/data/".into(), read_only: false };
        group.tasks.get_mut("db").expect("is there").mounts.push(mount);
        Job::new(JobKey::new("default", "shop"), JobType::Service, [("shop".to_owned(), group)])
    }

    fn old(service: &str, running: bool, restart: &str) -> OldContainer {
        let state = ContainerState { running, restart: restart.into(), retries: 0 };
        OldContainer {
            id: service.into(),
            name: format!("shop_{service}_1"),
            service: service.into(),
            state,
            ..OldContainer::default()
        }
    }

    #[test]
    fn dependents_stop_before_their_dependencies() {
        let all = [old("db", true, ""), old("web", true, ""), old("API", true, ""), old("gone", false, "")];
        let steps = stop_order(&all, &job());
        let names: Vec<Vec<&str>> =
            steps.iter().map(|step| step.iter().map(|old| old.service.as_str()).collect()).collect();
        assert_eq!(names, [vec!["web"], vec!["API"], vec!["db", "gone"]]);
    }

    #[test]
    fn first_attempt_determines_the_saved_restart_policy() {
        let all = [old("db", true, "always"), old("web", false, "always")];
        let first = states_to_save(&SavedStates::new(), &all);
        // The first attempt changed both policies, stopped `db`, and was killed. An operator then started
        // `web`.
        let again = [old("db", false, "unless-stopped"), old("web", true, "unless-stopped")];
        let second = states_to_save(&first, &again);
        assert_eq!(second.keys().collect::<Vec<_>>(), ["web"]);
        let saved = merge_states(vec![first, second]);
        let always = |running| ContainerState { running, restart: "always".into(), retries: 0 };
        assert_eq!(saved, [("db".to_owned(), always(true)), ("web".to_owned(), always(true))].into());
        assert!(states_to_save(&saved, &again).is_empty());
    }

    #[test]
    fn missing_volume_or_service_blocks_the_takeover() {
        let job = job();
        let mut db = old("db", true, "");
        db.volumes.insert("/data".into(), "shop_data".into());
        assert_eq!(blockers(std::slice::from_ref(&db), &job), Vec::<String>::new());
        db.volumes.insert("/log".into(), "3f2a".into());
        let messages = blockers(&[db, old("worker", true, ""), old("ended", false, "")], &job);
        assert!(
            messages.len() == 2 && messages[0].contains("`db` keeps /log in the volume 3f2a"),
            "{messages:?}"
        );
        assert!(messages[1].contains("no service `worker`"), "{messages:?}");
        let shell = OldContainer { is_one_off: true, ..old("db", true, "") };
        assert!(blockers(&[shell], &job)[0].contains("the one-off container shop_db_1 is still running"));
    }
}
