//! Rules for services and their health checks.

use proto::model::service::{
    self, Address, REGISTRIES, SERVICE_META_BYTES, SERVICE_META_ENTRIES, TAGS_PER_SERVICE,
};
use proto::model::{Check, Group, HttpProbe, Probe, Service};
use proto::names;

use super::report::{Path, Report};
use super::task::check_command;
use super::{
    CHECK_THRESHOLD, CHECKS_PER_SERVICE, HEADERS_PER_CHECK, SCRIPT_HINT, SERVICES_PER_GROUP, TAGS_HINT, rules,
};
use crate::yaml::{did_you_mean, nearest, one_of, quote};

pub(super) fn check(report: &mut Report, at: Path<'_>, group: &Group) {
    let mut is_valid = Vec::new();
    report.list(at, &group.services, SERVICES_PER_GROUP, |report, at, service| {
        let before = report.violations.len();
        check_service(report, at, service, group);
        is_valid.push(report.violations.len() == before);
    });
    if !is_valid.is_empty() {
        // A service that has its own errors would only get follow-up errors here.
        let errors = service::validate(group).into_iter();
        for (index, message, hint) in errors.filter(|(index, ..)| is_valid[*index]) {
            report.add(at.index(index), message).hint(hint);
        }
    }
}

fn check_service(report: &mut Report, at: Path<'_>, service: &Service, group: &Group) {
    if let Some(name) = service.name.as_ref().filter(|name| !names::is_service_name(name)) {
        let message = format!("{} is not a valid service name", quote(name));
        report.add(at.key("name"), message).hint(names::rule_hint(names::SERVICE_RULE, name));
    }
    check_port(report, at, service.port.as_ref(), group, "services");
    if let Address::At(address) = service.address
        && address.to_canonical().is_unspecified()
    {
        let message = format!("clients cannot connect to the address `{address}`, and Consul refuses it");
        let hint = "`address` is the address to register, not to listen on; remove it to register the node's address";
        report.add(at.key("address"), message).hint(hint);
    }
    report.list(at.key("checks"), &service.checks, CHECKS_PER_SERVICE, check_health_check);
    if let Some(restart) = service.check_restart {
        report.integer(at.key("check_restart").key("limit"), restart.limit, CHECK_THRESHOLD);
        if service.checks.is_empty() {
            let hint = "add a health check under `checks`, or remove `check_restart`";
            let message = "`check_restart` is set, but the service has no checks";
            report.add(at.key("check_restart"), message).hint(hint).at_key();
        }
    }
    check_tags(report, at, service, group);
    report.list(at.key("register_in"), &service.register_in, REGISTRIES.len(), |report, at, name| {
        if !REGISTRIES.contains(&name.as_str()) {
            report.expected(at, name, &one_of(REGISTRIES.into_iter()));
        }
    });
    let meta = at.key("meta");
    if report.count(meta, service.meta.len(), SERVICE_META_ENTRIES, "`meta` entries", " in a service") {
        for (key, _) in service.meta.iter().filter(|(key, text)| !Service::is_valid_meta(key, text)) {
            let rule = Service::META_KEY_RULE;
            let hint = format!("a key is {rule}; a value has at most {SERVICE_META_BYTES} bytes");
            let message = format!("invalid service `meta` entry {}", quote(key));
            report.add(meta.key(key), message).hint(hint).at_key();
        }
    }
}

/// Reports a `port` under `key` that the group does not have.
pub(super) fn check_port(report: &mut Report, at: Path<'_>, port: Option<&String>, group: &Group, key: &str) {
    if let Some(port) = port.filter(|port| !group.ports.contains_key(*port)) {
        let known = || group.ports.keys().map(String::as_str);
        let hint = match nearest(port, known()) {
            Some(near) => did_you_mean(near),
            None if group.ports.is_empty() => format!("add `ports: {{{port}: {{}}}}` next to `{key}`"),
            None => format!("the group has {}", one_of(known())),
        };
        report.add(at.key("port"), format!("the group has no port {}", quote(port))).hint(hint);
    }
}

fn check_tags(report: &mut Report, at: Path<'_>, service: &Service, group: &Group) {
    for (key, tags) in [("tags", &service.tags), ("canary_tags", &service.canary_tags)] {
        report.list(at.key(key), tags, TAGS_PER_SERVICE, |report, at, tag| {
            if tag.is_empty() {
                report.add(at, "a tag is empty").hint(TAGS_HINT);
            }
        });
    }
    if !service.canary_tags.is_empty() && group.update.canary == 0 {
        let hint = "write `update: {canary: 1}`, or remove `canary_tags`";
        let message = "`canary_tags` is set, but the group has no `canary`";
        report.add(at.key("canary_tags"), message).hint(hint).at_key();
    }
}

fn check_health_check(report: &mut Report, at: Path<'_>, check: &Check) {
    check_probe(report, at, &check.probe);
    report.min_duration(at.key("interval"), check.interval, Check::MIN_INTERVAL);
    report.min_duration(at.key("timeout"), check.timeout, Check::MIN_TIMEOUT);
    report.integer(at.key("success"), check.success, CHECK_THRESHOLD);
    report.integer(at.key("failures"), check.failures, CHECK_THRESHOLD);
}

pub(super) fn check_probe(report: &mut Report, at: Path<'_>, probe: &Probe) {
    match probe {
        Probe::Http(http) => check_http(report, at, http),
        Probe::Script(words) => check_command(report, at, "script", words, SCRIPT_HINT),
        Probe::Grpc(service) if !rules::is_http_value(service) => {
            report.expected(at.key("grpc"), service, "a single-line string");
        }
        Probe::Ttl(ttl) => {
            report.min_duration(at.key("ttl"), *ttl, Check::MIN_INTERVAL);
        }
        Probe::Grpc(_) | Probe::Tcp | Probe::Docker => {}
    }
}

fn check_http(report: &mut Report, at: Path<'_>, http: &HttpProbe) {
    if !rules::is_http_path(&http.path) {
        let hint = match http.path.contains("://") {
            true => "the check uses the service's address and port: write only the path",
            false => "for example `http: /health`",
        };
        report.expected(at.key("http"), &http.path, "a path that begins with `/`").hint(hint);
    }
    if !rules::is_http_token(&http.method) {
        report.expected(at.key("method"), &http.method, "a method such as `HEAD`");
    }
    let headers = at.key("headers");
    if report.count(headers, http.headers.len(), HEADERS_PER_CHECK, "headers", "") {
        for (name, value) in &http.headers {
            if !rules::is_http_token(name) || !rules::is_http_value(value) {
                let message = format!("invalid HTTP header {}", quote(name));
                report.add(headers.key(name), message).hint("for example `host: shop.example`").at_key();
            }
        }
    }
}
