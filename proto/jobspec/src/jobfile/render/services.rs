//! What a group offers, and how that is known to be well.

use proto::model::service::Address;
use proto::model::{Check, CheckRestart, Group, HttpProbe, OnDown, Probe, Service};
use proto::units::show_duration;

use super::task::remark;
use crate::jobfile::emit::Lines;

/// Writes the services of a group.
pub(super) fn explain(lines: &mut Lines, group: &Group) {
    if group.services.is_empty() {
        if lines.wants(false) {
            lines.yaml(4, "services", "[]");
        }
        return;
    }
    lines.open(4, "services");
    group.services.iter().for_each(|service| self::service(lines, group, service));
}

fn service(lines: &mut Lines, group: &Group, service: &Service) {
    let port = service.port.as_deref();
    lines.first_text(6, "port", port.unwrap_or("none"));
    match &service.name {
        Some(name) => lines.text(8, "name", name),
        None => remark(lines, 8, "name: that of the job, with that of the port where there are several"),
    }
    if lines.wants(group.offered_by(port) != Some(&service.task)) {
        lines.text(8, "task", &service.task);
    }
    if lines.wants(service.checks != group.usual_checks(port)) {
        checks(lines, &service.checks);
    }
    told(lines, service);
    match service.check_restart {
        Some(restart) => check_restart(lines, restart),
        None if lines.wants(false) => lines.yaml(8, "check_restart", "none"),
        None => {}
    }
}

/// What registries are told beside its name and port.
fn told(lines: &mut Lines, service: &Service) {
    match service.tags.as_slice() {
        [] if lines.wants(false) => lines.yaml(8, "tags", "[]"),
        [] => {}
        tags => {
            lines.open(8, "tags");
            tags.iter().for_each(|tag| lines.item(10, tag));
        }
    }
    super::texts(lines, 8, "meta", &service.meta);
    if lines.wants(service.address != Address::Private) {
        lines.text(8, "address", &service.address.word());
    }
    if !service.announce_in.is_empty() {
        lines.yaml(8, "announce_in", &format!("[{}]", service.announce_in.join(", ")));
    } else if lines.wants(false) {
        super::task::remark(lines, 8, "announce_in: all registries of its agent");
    }
    if lines.wants(service.on_down != OnDown::Remove) {
        let word = OnDown::WORDS.into_iter().find(|(_, meaning)| *meaning == service.on_down);
        lines.yaml(8, "on_down", word.map_or("remove", |(word, _)| word));
    }
}

fn checks(lines: &mut Lines, checks: &[Check]) {
    if checks.is_empty() {
        return lines.yaml(8, "checks", "none");
    }
    lines.open(8, "checks");
    for check in checks {
        match &check.probe {
            Probe::Http(http) => self::http(lines, http),
            Probe::Tcp => lines.raw(10, "- tcp: true"),
            Probe::Grpc(service) => lines.first_text(10, "grpc", service),
            Probe::Docker => lines.raw(10, "- docker: true"),
            Probe::Ttl(within) => lines.raw(10, &format!("- ttl: {}", show_duration(*within))),
            Probe::Script(words) => {
                lines.raw(10, "- script:");
                words.iter().for_each(|word| lines.item(14, word));
            }
        }
        rest(lines, check);
    }
}

fn http(lines: &mut Lines, http: &HttpProbe) {
    lines.first_text(10, "http", &http.path);
    if lines.wants(http.method != "GET") {
        lines.text(12, "method", &http.method);
    }
    super::texts(lines, 12, "headers", &http.headers);
    if !http.body.is_empty() {
        lines.text(12, "body", &http.body);
    }
    if lines.wants(http.tls) {
        lines.bool(12, "tls", http.tls);
    }
}

/// What every check has, whatever it asks.
fn rest(lines: &mut Lines, check: &Check) {
    let usual = Check::new(check.probe.clone());
    for (key, time, usual) in
        [("interval", check.interval, usual.interval), ("timeout", check.timeout, usual.timeout)]
    {
        if lines.wants(time != usual) {
            lines.yaml(12, key, &show_duration(time));
        }
    }
    for (key, count, usual) in
        [("success", check.success, usual.success), ("failures", check.failures, usual.failures)]
    {
        if lines.wants(count != usual) {
            lines.yaml(12, key, &count.to_string());
        }
    }
    if lines.wants(check.initial != usual.initial) {
        lines.yaml(12, "initial", check.initial.word());
    }
}

fn check_restart(lines: &mut Lines, restart: CheckRestart) {
    lines.open(8, "check_restart");
    lines.yaml(10, "limit", &restart.limit.to_string());
    lines.yaml(10, "grace", &show_duration(restart.grace));
}
