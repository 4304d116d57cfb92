//! Plans how a job replaces the containers of a docker-compose project, and how to restore them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proto::model::{Group, Job, Program, Task, VolumeSource};
use serde::{Deserialize, Serialize};

/// A container of a project, as the engine has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Old {
    /// The engine's id of it.
    pub id: String,
    /// Its name, `shop_web_1`.
    pub name: String,
    /// The service that it is of.
    pub service: String,
    /// Whether somebody runs a command of their own in it (`docker compose run`).
    pub is_own_command: bool,
    /// How it is now.
    pub now: Was,
    /// The volumes that the engine keeps for it, by the paths at which it has them.
    pub volumes: BTreeMap<String, String>,
    /// Seconds that it gets to stop.
    pub grace_secs: u64,
}

/// How a container was before anything was done to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Was {
    /// Whether it ran.
    pub runs: bool,
    /// The engine's restart policy of it, `always`; empty: none.
    pub restart: String,
    /// How often that tries; 0: for ever.
    pub retries: i64,
}

/// How containers were, by their ids.
pub type Before = BTreeMap<String, Was>;

/// Returns how containers were before the first of several attempts, from what each has noted, the earliest first: a later one met policies that had been
/// changed. What ever ran meanwhile, a person had started.
#[must_use]
pub fn before(notes: Vec<Before>) -> Before {
    let mut all = Before::new();
    for (id, was) in notes.into_iter().flatten() {
        all.entry(id).and_modify(|known| known.runs |= was.runs).or_insert(was);
    }
    all
}

/// Returns what must be noted before anything is done to these containers.
#[must_use]
pub fn to_note(known: &Before, all: &[Old]) -> Before {
    let is_news = |old: &&Old| known.get(&old.id).is_none_or(|was| old.now.runs && !was.runs);
    all.iter().filter(is_news).map(|old| (old.id.clone(), old.now.clone())).collect()
}

/// Returns what keeps a job from taking the place of these containers, a sentence each: something would be missing afterwards.
#[must_use]
pub fn objections(all: &[Old], job: &Job) -> Vec<String> {
    let mut found = BTreeSet::new();
    for old in all {
        let Old { name, service, .. } = old;
        match task_of(job, service) {
            _ if old.is_own_command && old.now.runs => {
                found.insert(format!("somebody runs a command in {name}: wait for its end, or stop it"));
            }
            None if old.now.runs => {
                found.insert(format!(
                    "{name} runs, and the job has no service `{service}`: name the files and profiles that the project was started with, or stop it"
                ));
            }
            Some((group, task)) if !old.is_own_command => found.extend(missing_data(old, group, task)),
            _ => {}
        }
    }
    found.into_iter().collect()
}

/// Returns what data a container has that its task would not find.
fn missing_data(old: &Old, group: &Group, task: &Task) -> Vec<String> {
    let kept_at = |path: &str| {
        let mount = task.mounts.iter().find(|mount| same_path(&mount.to, path))?;
        match &group.volumes.get(&mount.volume)?.source {
            VolumeSource::Docker(name) => Some(name.as_str()),
            VolumeSource::Host(_) | VolumeSource::Path(_) => None,
        }
    };
    let is_memory = |path: &str| match &task.program {
        Program::Container(container) => {
            container.tmpfs.iter().any(|entry| same_path(entry.split(':').next().unwrap_or_default(), path))
        }
        Program::Command(_) => false,
    };
    let mut missing = Vec::new();
    for (path, volume) in &old.volumes {
        if kept_at(path) != Some(volume.as_str()) && !is_memory(path) {
            let service = &old.service;
            missing.push(format!(
                "`{service}` keeps {path} in the volume {volume}, and the job has something else there: give `{service}` the entry `kept-{service}:{path}` \
                 under `volumes`, and the file `volumes: {{kept-{service}: {{external: true, name: {volume}}}}}`; `tmpfs: [{path}]` if nobody needs it"
            ));
        }
    }
    missing
}

fn same_path(one: &str, other: &str) -> bool {
    one.trim_end_matches('/') == other.trim_end_matches('/')
}

/// Returns the task that a service has become.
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

/// Returns containers in the order in which they stop: those that others wait for come last, and what is in one step stops together. They start the
/// other way round.
#[must_use]
pub fn steps<'o>(all: impl IntoIterator<Item = &'o Old>, job: &Job) -> Vec<Vec<&'o Old>> {
    let levels = levels(&needed(job));
    let mut steps: BTreeMap<Reverse<usize>, Vec<&Old>> = BTreeMap::new();
    for old in all {
        let level = levels.get(proto::names::proposed_name(&old.service).as_str()).copied().unwrap_or(0);
        steps.entry(Reverse(level)).or_default().push(old);
    }
    steps.into_values().collect()
}

/// What each task waits for.
fn needed(job: &Job) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut needed: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for group in job.groups.values() {
        let others = group.depends_on.iter().filter(|other| other.job.is_none());
        let others = others.filter_map(|other| job.groups.get(other.group.as_deref()?));
        let of_groups: BTreeSet<&str> =
            others.flat_map(|group| group.tasks.keys().map(String::as_str)).collect();
        for (name, task) in &group.tasks {
            let own = needed.entry(name).or_default();
            own.extend(&of_groups);
            own.extend(task.after.iter().map(|after| after.task.as_str()));
        }
    }
    needed
}

/// Returns how many others must be there before each, one after the other.
fn levels<'j>(needed: &BTreeMap<&'j str, BTreeSet<&'j str>>) -> BTreeMap<&'j str, usize> {
    let mut levels: BTreeMap<&str, usize> = needed.keys().map(|name| (*name, 0)).collect();
    // No chain is longer than there are tasks; what goes round in a circle ends there.
    for _ in 0..needed.len() {
        let above = |others: &BTreeSet<&str>| others.iter().map(|other| 1 + levels[other]).max().unwrap_or(0);
        let next: BTreeMap<&str, usize> =
            needed.iter().map(|(name, others)| (*name, above(others))).collect();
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

    /// `web` after `api` after `db`, which keeps its data.
    fn job() -> Job {
        let task = |after: &[&str]| {
            let mut task = Task::of_container(Container::new("x"));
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

    fn old(service: &str, runs: bool, restart: &str) -> Old {
        let now = Was { runs, restart: restart.into(), retries: 0 };
        Old {
            id: service.into(),
            name: format!("shop_{service}_1"),
            service: service.into(),
            now,
            ..Old::default()
        }
    }

    #[test]
    fn who_needs_others_stops_before_them() {
        let all = [old("db", true, ""), old("web", true, ""), old("API", true, ""), old("gone", false, "")];
        let steps = steps(&all, &job());
        let names: Vec<Vec<&str>> =
            steps.iter().map(|step| step.iter().map(|old| old.service.as_str()).collect()).collect();
        assert_eq!(names, [vec!["web"], vec!["API"], vec!["db", "gone"]]);
    }

    #[test]
    fn how_it_was_is_what_the_first_attempt_met() {
        let all = [old("db", true, "always"), old("web", false, "always")];
        let first = to_note(&Before::new(), &all);
        // It was killed when it had stopped one and changed both; then a person started the other.
        let again = [old("db", false, "unless-stopped"), old("web", true, "unless-stopped")];
        let second = to_note(&first, &again);
        assert_eq!(second.keys().collect::<Vec<_>>(), ["web"]);
        let known = before(vec![first, second]);
        let always = |runs| Was { runs, restart: "always".into(), retries: 0 };
        assert_eq!(known, [("db".to_owned(), always(true)), ("web".to_owned(), always(true))].into());
        assert!(to_note(&known, &again).is_empty());
    }

    #[test]
    fn nothing_may_be_missing_afterwards() {
        let job = job();
        let mut db = old("db", true, "");
        db.volumes.insert("/data".into(), "shop_data".into());
        assert_eq!(objections(std::slice::from_ref(&db), &job), Vec::<String>::new());
        db.volumes.insert("/log".into(), "3f2a".into());
        let said = objections(&[db, old("worker", true, ""), old("ended", false, "")], &job);
        assert!(said.len() == 2 && said[0].contains("`db` keeps /log in the volume 3f2a"), "{said:?}");
        assert!(said[1].contains("no service `worker`"), "{said:?}");
        let shell = Old { is_own_command: true, ..old("db", true, "") };
        assert!(objections(&[shell], &job)[0].contains("somebody runs a command in shop_db_1"));
    }
}
