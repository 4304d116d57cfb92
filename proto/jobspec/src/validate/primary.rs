//! Rules for a group with a `primary` check.

use proto::model::{Check, Group, JobType, Lifecycle, Probe, Protocol, RoleCheck};

use super::report::{Path, Report};
use super::service;
use crate::yaml::quote;

pub(super) fn check(report: &mut Report, at: Path<'_>, group: &Group) {
    let Some(check) = &group.primary else { return };
    let own = at.key("primary");
    if group.kind != JobType::Service {
        let message = format!("`primary` does not apply to a `{}` group", group.kind);
        report.add(own, message).hint("remove it, or write `type: service` with a `count`").at_key();
        return;
    }

    check_target(report, own, check, group);
    service::check_probe(report, own, &check.probe);
    report.min_duration(own.key("interval"), check.interval, RoleCheck::MIN_INTERVAL);
    report.min_duration(own.key("timeout"), check.timeout, Check::MIN_TIMEOUT);

    for (section, key, is_set) in [
        ("update", "max_parallel", group.update.max_parallel > 1),
        ("update", "canary", group.update.canary > 0),
        ("migrate", "max_parallel", group.migrate.max_parallel > 1),
    ] {
        if is_set {
            let message = format!("`{section}.{key}` does not apply to a group with `primary`");
            let hint = "remove it; the replicas are replaced one at a time, and the primary last";
            report.add(at.key(section).key(key), message).hint(hint);
        }
    }
}

/// Docker resolves a host name itself, so clients beside a replica would reach it under the name of the primary.
pub(super) fn check_host_names(report: &mut Report, at: Path<'_>, name: &str, group: &Group) {
    if group.primary.is_none() {
        return;
    }

    let tasks = at.key("tasks");
    for (task, spec) in &group.tasks {
        let hostname = spec.container().and_then(|container| container.hostname.as_deref());
        if hostname.is_some_and(|hostname| hostname.eq_ignore_ascii_case(name)) {
            let message = format!("the host name `{name}` would hide the name of the primary");
            let hint = format!("remove it, or write `hostname: \"{name}-${{alloc.index}}\"`");
            report.add(tasks.key(task).key("docker").key("hostname"), message).hint(hint);
        }
    }
}

fn check_target(report: &mut Report, at: Path<'_>, check: &RoleCheck, group: &Group) {
    let task = group.tasks.get(&check.task);
    if !task.is_some_and(|task| task.lifecycle == Lifecycle::Main || task.lifecycle.is_sidecar()) {
        let message = format!("the group has no main task or sidecar {}", quote(&check.task));
        report.add(at.key("task"), message).hint("name a task that keeps running");
    }

    match (&check.probe, &check.port) {
        (Probe::Docker | Probe::Ttl(_), _) => {
            report.add(at, "`primary` needs one of `http`, `tcp`, `grpc` and `script`");
        }
        (Probe::Script(_), None) => {}
        (Probe::Script(_), Some(_)) => {
            report.add(at.key("port"), "`port` does not apply to a `script`").hint("remove it").at_key();
        }
        (_, None) => {
            report
                .add(at, "`primary` needs a `port`")
                .hint("name one of the group's `ports`, such as `port: api`");
        }
        (_, Some(name)) => {
            service::check_port(report, at, Some(name), group, "primary");
            if group.ports.get(name).is_some_and(|port| port.protocol == Protocol::Udp) {
                report.add(at.key("port"), "`primary` needs a TCP port, but the port is UDP only");
            }
        }
    }
}
