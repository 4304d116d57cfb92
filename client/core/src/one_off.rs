//! Derives the allocation of a one-off task (`exec --new`) from the specification of its group.
//!
//! Such an allocation exists only on its agent. It has one task, which runs once and is invisible to the clients of
//! the real service.

use std::collections::BTreeSet;

use proto::ids::AllocId;
use proto::model::{
    Container, Endpoint, Group, Healthcheck, JobType, Lifecycle, LogPolicy, Network, OnChange, Program,
    RestartOn, Task,
};
use proto::wire::v1::{ExecCommand, OneOffTask};

use crate::spec::{OneOff, Spec};

/// The allocation of a one-off task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Derived {
    pub spec: Spec,
    /// The volumes that were made read-only, because another task may write to them.
    pub read_only: BTreeSet<String>,
}

/// Reduces `spec` to a single run of `task`. `live` holds the node's allocations that have not ended. Returns `None`
/// if the group has no such task.
#[must_use]
pub fn derive(
    mut spec: Spec,
    (name, command): (&str, &ExecCommand),
    request: &OneOffTask,
    live: &[(AllocId, &Spec)],
) -> Option<Derived> {
    let options = request.options.clone().unwrap_or_default();
    let mut task = spec.group.tasks.get(name)?.clone();
    let copies = || live.iter().filter(|(_, other)| other.one_off.is_none() && other.same_group(&spec));
    let is_active = request.is_active || copies().next().is_some();
    let mut read_only = BTreeSet::new();
    for mount in task.mounts.iter_mut().filter(|mount| !mount.read_only && !options.writable) {
        let volume = spec.group.volumes.get(&mount.volume)?;
        let is_written = live.iter().any(|(_, other)| other.group.writes_to(&volume.source));
        if is_active || is_written || request.busy_volumes.contains(&mount.volume) {
            mount.read_only = true;
            read_only.extend((!volume.read_only).then(|| volume.source.name().to_owned()));
        }
    }
    let is_kept_busy = is_active || live.iter().any(|(_, other)| writes_kept_volumes_of(other, &spec));
    let mut one_off = OneOff { writes_kept_volumes: false, network_of: None };
    if let Program::Container(container) = &mut task.program {
        container.ephemeral |= !request.has_kept_volumes;
        if !container.ephemeral {
            one_off.writes_kept_volumes = options.writable || !is_kept_busy;
            read_only.extend((!one_off.writes_kept_volumes).then(|| "the anonymous volumes".to_owned()));
        }
        let joinable = copies().filter(|(_, other)| !other.hold && has_private_network(&other.group, name));
        one_off.network_of = joinable.max_by_key(|(_, other)| other.index == spec.index).map(|(id, _)| *id);
        hide_container(container, name);
        (container.tty, container.stdin_open) = (command.terminal.is_some(), command.stdin);
    }
    set_command(&mut task, command, options.entrypoint);
    run_once(&mut spec.group, name, task);
    spec.dependencies.clear();
    spec.hold = request.prepare_only;
    let spec = Spec { kind: JobType::Batch, fence: None, one_off: Some(one_off), ..spec };
    Some(Derived { spec, read_only })
}

/// Returns whether `spec` must not start a task while `one_off` runs, because both would write to a volume.
#[must_use]
pub fn blocks(one_off: &Spec, spec: &Spec) -> bool {
    let writes_to_same = one_off.group.exclusive_volumes().any(|volume| spec.group.writes_to(&volume.source));
    spec.one_off.is_none() && (writes_to_same || writes_kept_volumes_of(one_off, spec))
}

fn writes_kept_volumes_of(one_off: &Spec, spec: &Spec) -> bool {
    let is_same_slot =
        one_off.same_group(spec) && (one_off.index == spec.index || spec.group.kind.is_per_node());
    is_same_slot && one_off.one_off.is_some_and(|it| it.writes_kept_volumes)
}

/// Returns whether a task reaches the other tasks of its allocation through a network that only they have.
fn has_private_network(group: &Group, task: &str) -> bool {
    group.tasks.get(task).and_then(|task| task.container()).is_some_and(|it| match it.network {
        Network::Shared => true,
        Network::Bridge => it.networks.is_empty() && group.has_siblings(),
        Network::Host | Network::None => false,
    })
}

/// Removes the names, addresses and labels by which clients and proxies find the real container.
fn hide_container(container: &mut Container, task: &str) {
    // Docker resolves host names too.
    let has_own_name = container.network.publishes() && container.uts.is_none();
    container.hostname = has_own_name.then(|| format!("one-off-{task:.55}"));
    container.name = None;
    container.aliases.clear();
    container.labels.clear();
    container.networks.values_mut().for_each(|endpoint| *endpoint = Endpoint::default());
    container.healthcheck = Some(Healthcheck { test: vec!["NONE".to_owned()], ..Healthcheck::default() });
}

/// Applies the user's command as `docker compose run` does. A process has no entrypoint, unless the user gives one.
fn set_command(task: &mut Task, command: &ExecCommand, entrypoint: Option<String>) {
    task.user = Some(command.user.clone()).filter(|user| !user.is_empty()).or(task.user.take());
    if command.argv.is_empty() && entrypoint.is_none() {
        return;
    }
    let mut argv = command.argv.iter();
    match &mut task.program {
        Program::Container(container) => {
            container.entrypoint = entrypoint.map(|it| vec![it]).or(container.entrypoint.take())
        }
        Program::Command(program) => {
            let given = entrypoint.filter(|it| !it.is_empty()).or_else(|| argv.next().cloned());
            *program = given.unwrap_or_default();
        }
    }
    // `args` are interpolated, but the user's words are literal.
    task.args = argv.map(|word| word.replace("${", "$${")).collect();
}

/// Makes `task` the only task of the group, without restarts, checks, services, logs or static ports.
fn run_once(group: &mut Group, name: &str, mut task: Box<Task>) {
    (task.lifecycle, task.restart, task.logs) = (Lifecycle::Main, None, LogPolicy::default());
    task.after.clear();
    // The command could act on the real member, whose index and secrets this task has.
    task.before_stop.clear();
    task.templates.iter_mut().for_each(|template| template.on_change = OnChange::Nothing);
    group.tasks = [(name.to_owned(), task)].into();
    group.services.clear();
    group.primary = None;
    (group.restart.on, group.max_run, group.shutdown_delay) = (RestartOn::Never, None, None);
    // The variables of the ports stay defined, but the task cannot take a port from the real service.
    for port in group.ports.values_mut() {
        port.to = port.to.or(port.number.take());
    }
}

#[cfg(test)]
mod tests {
    use proto::model::{Mount, Port, Volume, VolumeSource};
    use proto::wire::v1::OneOffOptions;

    use super::*;
    use crate::testing::spec;

    fn database() -> Spec {
        let mut spec = spec(JobType::Service, &["db", "exporter"]);
        let mut container = Container::new("postgres");
        (container.name, container.entrypoint) = (Some("db".into()), Some(vec!["/entry".into()]));
        container.labels.insert("traefik.enable".into(), "true".into());
        let mut task = Task { args: vec!["postgres".into()], ..Task::from_container(container) };
        for name in ["data", "dumps"] {
            spec.group.volumes.insert(name.into(), Volume::new(VolumeSource::Docker(name.into())));
            task.mounts.push(Mount {
                volume: name.into(),
                to: "/".into(),
                read_only: false,
                options: vec![],
            });
        }
        spec.group.tasks.insert("db".into(), task.into());
        spec.group.ports.insert("pg".into(), Port::fixed(5432));
        spec
    }

    fn derived(argv: &[&str], request: &OneOffTask, live: &[(AllocId, &Spec)]) -> Derived {
        let command = ExecCommand { argv: argv.iter().map(|it| (*it).into()).collect(), ..<_>::default() };
        derive(database(), ("db", &command), request, live).expect("the task exists")
    }

    #[test]
    fn one_off_task_does_not_hand_over() {
        let mut group = database().group;
        let task = Task { before_stop: vec!["hand-over".into()], ..Task::new("psql") };
        run_once(&mut group, "db", Box::new(task));
        assert!(group.tasks["db"].before_stop.is_empty());
    }

    #[test]
    fn task_keeps_its_entrypoint_but_nothing_that_identifies_the_service() {
        let group = derived(&["sh", "-c", "echo ${HOME}"], &OneOffTask::default(), &[]).spec.group;
        let (task, port) = (&group.tasks["db"], group.ports["pg"]);
        let container = task.container().expect("a container");
        assert_eq!((group.tasks.len(), task.args[2].as_str()), (1, "echo $${HOME}"));
        assert_eq!((&container.entrypoint, &container.name), (&Some(vec!["/entry".into()]), &None));
        assert_eq!((container.labels.len(), port.number, port.to), (0, None, Some(5432)));
        assert_eq!(derived(&[], &OneOffTask::default(), &[]).spec.group.tasks["db"].args, ["postgres"]);
    }

    #[test]
    fn volumes_are_read_only_beside_a_writer_and_otherwise_block_its_start() {
        let (db, idle) = (database(), OneOffTask { has_kept_volumes: true, ..OneOffTask::default() });
        let other_job = Spec { job: "other".into(), ..database() };
        let first = derived(&[], &idle, &[]).spec;
        let options = Some(OneOffOptions { writable: true, ..OneOffOptions::default() });
        let all = ["data", "dumps", "the anonymous volumes"];
        for (request, live, expected) in [
            (idle.clone(), None, &all[..0]),
            (OneOffTask { is_active: true, ..idle.clone() }, None, &all[..]),
            (OneOffTask { busy_volumes: vec!["data".into()], ..idle.clone() }, None, &all[..1]),
            (idle.clone(), Some(&db), &all[..]),
            (idle.clone(), Some(&first), &all[..]),
            (idle.clone(), Some(&other_job), &all[..2]),
            (OneOffTask { options, ..idle.clone() }, Some(&db), &all[..0]),
        ] {
            let task = derived(&[], &request, live.map(|spec| (AllocId(1), spec)).as_slice());
            assert_eq!(Vec::from_iter(task.read_only), expected, "{request:?}");
            assert_eq!(blocks(&task.spec, &db), expected.len() < all.len(), "{request:?}");
        }
    }
}
