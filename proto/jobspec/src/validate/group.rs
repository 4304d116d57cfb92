//! Rules for a group: its count, policies, ports and volumes.

use std::time::Duration;

use proto::model::policy::MIN_DELAY;
use proto::model::{
    DockerVolumeOptions, Group, Interval, JobType, Lifecycle, Network, OnExhausted, OnLoss, Port, Restart,
    Task, Volume, VolumeSource, after,
};
use proto::units::show_duration;

use super::report::{Path, Report};
use super::{
    ATTEMPTS, CONTAINER_ENTRIES, COUNT, PORT_NUMBER, PORTS_PER_GROUP, TASKS_HINT, TASKS_PER_GROUP,
    VOLUMES_PER_GROUP, docker, names, networks, rules, service, task, update,
};

pub(super) fn check(report: &mut Report, at: Path<'_>, group: &Group, is_colocated: bool) {
    report.integer(at.key("count"), group.count, COUNT);
    check_per_node(report, at, group);
    check_fence(report, at, group);
    check_on_loss(report, at, group);
    check_restart(report, at.key("restart"), &group.restart);
    let reschedule = &group.reschedule;
    check_retries(report, at.key("reschedule"), reschedule.attempts, reschedule.delay, reschedule.max_delay);
    if let Some(max_run) = group.max_run {
        if group.kind.is_batch() {
            report.min_duration(at.key("max_run"), max_run, rules::MIN_MAX_RUN);
        } else {
            let hint = "services run indefinitely; write `type: batch` for tasks that finish";
            report.add(at.key("max_run"), "`max_run` only applies to batch jobs").hint(hint).at_key();
        }
    }
    if group.rerun && group.kind != JobType::Batch {
        let hint = "remove `rerun`, or write `type: batch`";
        report.add(at.key("rerun"), "`rerun` only applies to batch groups").hint(hint).at_key();
    }
    if let Some(reason) = group.single_copy_reason().filter(|_| group.count > 1) {
        let message = format!("`count` is {}, but {reason}", group.count);
        report.add(at.key("count"), message).hint("write `count: 1`, or use `docker.aliases` instead");
    }
    // The checks below look up ports, volumes, networks and tasks, so their numbers must be bounded.
    let bounded = [
        report.count(at.key("ports"), group.ports.len(), PORTS_PER_GROUP, "ports", " in a group"),
        report.count(at.key("volumes"), group.volumes.len(), VOLUMES_PER_GROUP, "volumes", " in a group"),
        report.count(at.key("tasks"), group.tasks.len(), TASKS_PER_GROUP, "tasks", ""),
        report.entries(at.key("networks"), group.networks.len(), CONTAINER_ENTRIES),
    ];
    if bounded == [true; 4] {
        check_ports(report, at.key("ports"), group);
        names::check(report, at, group);
        check_volumes(report, at.key("volumes"), group, is_colocated);
        check_tasks(report, at.key("tasks"), group);
        service::check(report, at.key("services"), group);
        super::primary::check(report, at, group);
        networks::check(report, at.key("networks"), group);
        update::check(report, at, group, is_colocated);
    }
}

fn check_tasks(report: &mut Report, at: Path<'_>, group: &Group) {
    if group.tasks.is_empty() {
        report.add(at, "`tasks` is empty").hint(TASKS_HINT).absent();
    } else if !group.tasks.values().any(|task| task.lifecycle == Lifecycle::Main) {
        let hint = "add a task without `lifecycle`; hooks and sidecars need a main task";
        report.add(at, "the group has no main task").hint(hint).or_key("lifecycle").absent();
    }
    let mut bounded = true;
    for (name, task) in &group.tasks {
        let at = at.key(name);
        report.key_name(at, name, "task");
        task::check(report, at, task, group);
        task.restart.iter().for_each(|restart| check_restart(report, at.key("restart"), restart));
        bounded &= report.entries(at.key("after"), task.after.len(), TASKS_PER_GROUP);
    }
    if bounded {
        for (name, message, hint) in after::validate(&group.tasks) {
            report.add(at.key(&name).key("after"), message).hint(hint).at_key().absent();
        }
    }
}

fn check_per_node(report: &mut Report, at: Path<'_>, group: &Group) {
    let (kind, placement) = (group.kind, &group.placement);
    if !kind.is_per_node() {
        return;
    }
    if group.count != 1 {
        let hint = "remove `count`; use `constraints` to select the nodes";
        report.add(at.key("count"), format!("a `{kind}` group runs once on every node")).hint(hint).at_key();
    }
    for (key, is_set) in [
        ("affinities", !placement.affinities.is_empty()),
        ("spread", !placement.spread.is_empty()),
        ("distinct", placement.distinct.is_some()),
    ] {
        if is_set {
            let message = format!("`{key}` does not apply to a `{kind}` group, which runs on every node");
            report.add(at.key(key), message).hint("use `constraints` to exclude nodes").at_key();
        }
    }
}

fn check_fence(report: &mut Report, at: Path<'_>, group: &Group) {
    if let Some(after) = group.stop_after {
        let disconnect = at.key("disconnect");
        report.min_duration(disconnect.key("stop_after"), after, rules::MIN_STOP_AFTER);
        if after > rules::MAX_STOP_AFTER {
            let (after, max) = (show_duration(after), show_duration(rules::MAX_STOP_AFTER));
            let hint = "a lost allocation is not replaced before `stop_after` has passed";
            let message = format!("`stop_after` is {after}, but must be at most {max}");
            report.add(disconnect.key("stop_after"), message).hint(hint);
        }
    }
    if group.singleton && group.kind.is_per_node() {
        let message =
            format!("a `{}` group runs once on every node, so it cannot be a `singleton`", group.kind);
        let hint = "write `disconnect: {stop_after: 10s}` to stop allocations on nodes that cannot reach the servers";
        report.add(at.key("singleton"), message).hint(hint).at_key();
    } else if group.singleton && group.count > 1 {
        let message = format!("`singleton` allows only one allocation, but `count` is {}", group.count);
        let hint = "write `count: 1`, or replace `singleton` with `disconnect: {stop_after: 10s}` so that no allocation runs twice";
        report.add(at.key("singleton"), message).hint(hint).at_key();
    }
}

fn check_on_loss(report: &mut Report, at: Path<'_>, group: &Group) {
    let kind = group.kind;
    let (key, message, hint) = match group.on_loss {
        OnLoss::Wait if kind == JobType::System => (
            "replace",
            "`replace: false` does not apply to a `system` group, whose allocations never move".to_owned(),
            "remove it",
        ),
        OnLoss::KeepOriginal if kind != JobType::Service => (
            "on_return",
            format!("`on_return: keep_original` applies only to services, not to a `{kind}` group"),
            "remove it; `replace: false` keeps a batch allocation from running twice",
        ),
        OnLoss::KeepOriginal if group.has_fence() => (
            "on_return",
            "`on_return: keep_original` cannot apply, because the fence stops the original before it is replaced".to_owned(),
            "remove it, or remove `singleton` and `stop_after`",
        ),
        _ => return,
    };
    report.add(at.key("disconnect").key(key), message).hint(hint).at_key();
}

fn check_restart(report: &mut Report, at: Path<'_>, restart: &Restart) {
    check_retries(report, at, restart.attempts, restart.delay, restart.max_delay);
    report.integer(at.key("jitter"), restart.jitter_percent, 0..=100);
    if let Interval::Window(window) = restart.interval {
        report.min_duration(at.key("interval"), window, rules::MIN_RESTART_INTERVAL);
    } else if restart.attempts.is_some() && restart.on_exhausted == OnExhausted::Stay {
        let message = "`on_exhausted: stay` waits for the next interval, but `interval: forever` never ends";
        let hint = "write `on_exhausted: fail`, or a finite `interval`";
        report.add(at.key("on_exhausted"), message).hint(hint).at_key();
    }
}

fn check_retries(
    report: &mut Report,
    at: Path<'_>,
    attempts: Option<u32>,
    delay: Duration,
    max_delay: Duration,
) {
    report.integer(at.key("attempts"), attempts.map_or(-1, i64::from), ATTEMPTS);
    report.min_duration(at.key("delay"), delay, MIN_DELAY);
    if report.min_duration(at.key("max_delay"), max_delay, MIN_DELAY) && max_delay < delay {
        let (delay, max_delay) = (show_duration(delay), show_duration(max_delay));
        let message = format!("`max_delay` ({max_delay}) must not be less than `delay` ({delay})");
        report.add(at.key("max_delay"), message).hint(format!("set it to at least `{delay}`")).at_key();
    }
}

fn check_ports(report: &mut Report, at: Path<'_>, group: &Group) {
    let mut owners: Vec<(&str, Port)> = Vec::new();
    for (name, port) in &group.ports {
        let here = at.key(name);
        report.key_name(here, name, "port");
        port.to.into_iter().for_each(|to| report.integer(here.key("to"), to, PORT_NUMBER));
        let Some((number, reserved)) = port.number.zip(group.reserved_port(name)) else { continue };
        report.integer(here.key("static"), number, PORT_NUMBER);
        if let Some((other, _)) = owners.iter().rfind(|(_, other)| other.conflicts_with(&reserved)) {
            let violation =
                report.add(here.key("static"), format!("port {number} is used twice in this group"));
            violation.hint("to use one port for TCP and UDP, write `protocol: both`");
            violation.duplicates = Some(at.key(other).key("static").steps());
        }
        owners.push((name, reserved));
    }
    check_listeners(report, at, group);
}

/// Checks that each port has an unambiguous listener, and that its `to` and `address` have an effect.
fn check_listeners(report: &mut Report, at: Path<'_>, group: &Group) {
    let containers = || group.tasks.values().map(Box::as_ref).filter_map(Task::container);
    let only_containers = containers().count() == group.tasks.len();
    let has_own_network = containers().any(|container| container.network.publishes());
    for (name, port) in &group.ports {
        if containers().filter(|container| container.ports.contains(name)).count() > 1 {
            let hint = "only one container can listen on a port; define another port for the second one";
            report.add(at, format!("more than one task lists port `{name}` in `docker.ports`")).hint(hint);
            continue;
        }
        let listener = group.listener(name).and_then(|task| group.tasks.get(task)?.container());
        let has_name = !group.kind.is_batch() && listener.is_none_or(|it| it.network != Network::None);
        // A process that listens on loopback is still reachable by its name and its routes.
        let has_unusable_address = port.address.is_some_and(|address| !has_name || !address.is_loopback());
        match listener {
            Some(container) if container.network.publishes() => {}
            None if only_containers && has_own_network => {
                let message = format!("cannot determine which container listens on port `{name}`");
                let hint = format!("add `docker: {{ports: [{name}]}}` to the task that listens on it");
                report.add(at, message).hint(hint);
            }
            _ if has_unusable_address || (port.to.is_some() && !has_name) => {
                let key = if has_unusable_address { "address" } else { "to" };
                let message = format!(
                    "port `{name}` sets `{key}`, but no container on a private network listens on it"
                );
                let hint = "processes and containers with `network: host` listen directly on the node's port: write `{}`, `{static: N}` or, for a service, `{address: 127.0.0.1}`";
                report.add(at, message).hint(hint);
            }
            _ => {}
        }
    }
}

fn check_volumes(report: &mut Report, at: Path<'_>, group: &Group, is_colocated: bool) {
    for (name, volume) in &group.volumes {
        let at = at.key(name);
        report.key_name(at, name, "volume");
        match &volume.source {
            VolumeSource::Host(host) => {
                report.name(at.key("host"), host, "host volume");
            }
            VolumeSource::Path(path) if path == "/" => {}
            VolumeSource::Path(path) => {
                report.path(at.key("path"), path, rules::absolute);
            }
            VolumeSource::Docker(name) if !docker::is_volume_name(name) => {
                let expected = "a Docker volume name";
                report.expected(at.key("docker"), name, expected).hint("for example `shop_data`");
            }
            VolumeSource::Docker(_) => {}
            VolumeSource::Of { .. } => check_owner(report, at, group, volume, is_colocated),
        }
        check_creation(report, at, volume);

        // A process can reach a directory of the node under its own path.
        let has_process = group.tasks.values().any(|task| task.container().is_none());
        if !is_mounted(group, name) && !group.tasks.is_empty() && (volume.is_docker() || !has_process) {
            let message = format!("no task mounts volume `{name}`, so nothing would be stored in it");
            let hint =
                format!("add `mounts: [{{volume: {name}, to: PATH}}]` to a task, or remove the volume");
            report.add(at, message).hint(hint).at_key();
        }
    }
}

pub(super) fn is_mounted(group: &Group, volume: &str) -> bool {
    group.tasks.values().flat_map(|task| &task.mounts).any(|mount| mount.volume == volume)
}

/// Checks a volume of another job. It selects the group's node, so nothing else may.
fn check_owner(report: &mut Report, at: Path<'_>, group: &Group, volume: &Volume, is_colocated: bool) {
    let owner = volume.source.name();
    if owner.split('.').count() > 3 || !owner.split('.').all(proto::names::is_name) {
        let expected = "a job, group or slot in this namespace";
        report.expected(at.key("of"), owner, expected).hint("for example `db`, `shop.db` or `shop.db.0`");
    }
    if matches!(volume.source, VolumeSource::Of { restore: true, .. })
        && (volume.read_only || !group.kind.is_batch())
    {
        let message = "only a batch group that can write to the volume can restore it";
        report.add(at.key("restore"), message).hint("set `type: batch`, and remove `read_only`").at_key();
    }
    let (obstacle, hint) = match () {
        () if volume.shared => ("the volume is `shared`", "remove `shared`"),
        () if is_colocated => ("the job sets `colocate`", "move the group to a job of its own"),
        () if group.kind.is_per_node() => ("it runs on every node", "use the type `batch` or `service`"),
        () if group.has_local_data() => (
            "it also has a local volume of its own",
            "set `shared: true` on that volume if its data is disposable or on every node",
        ),
        () => return,
    };
    let message = format!("`of` makes the group follow a volume of `{owner}`, but {obstacle}");
    report.add(at.key("of"), message).hint(hint).at_key();
}

/// Checks the settings with which a volume is created.
fn check_creation(report: &mut Report, at: Path<'_>, volume: &Volume) {
    if volume.create && !matches!(volume.source, VolumeSource::Path(_)) {
        report.add(at.key("create"), "`create` only applies to `path` volumes").hint("remove it").at_key();
    }
    let DockerVolumeOptions { external, driver, options, labels } = &volume.docker;
    docker::check_driver(report, at, driver.as_deref(), options, labels);
    for (key, is_set) in [
        ("external", *external),
        ("driver", driver.is_some()),
        ("options", !options.is_empty()),
        ("labels", !labels.is_empty()),
    ] {
        let message = match volume.is_docker() {
            false if is_set => format!("`{key}` only applies to `docker` volumes"),
            true if is_set && *external && key != "external" => {
                format!("an `external` volume is never created, so `{key}` has no effect")
            }
            _ => continue,
        };
        report.add(at.key(key), message).hint("remove it").at_key();
    }
}
