//! The `services` of a group, and their health checks.

use std::collections::BTreeMap;

use proto::model::service::Address;
use proto::model::{
    Check, CheckRestart, Group, HttpProbe, Initial, Lifecycle, OnDown, Probe, Service, service,
};
use proto::units::show_duration;

use super::emit::YamlWriter;
use super::keys::Shape::{Bool, Name, Section, Text, Time};
use super::keys::{Level, keys, keywords};
use super::syntax::{Syntax, boolean, duration, integer, keyword, section, strings, text, text_map};
use super::table::{Table, check_len, list};
use crate::interpolate::{Part, parts};
use crate::validate::{CHECK_THRESHOLD, SCRIPT_HINT, SERVICES_PER_GROUP, TAGS_HINT};
use crate::yaml::{Node, Reader, one_of};

keys!(SERVICE_KEYS: Level::Service => Service {
    port(manual): Name, "The group's port on which the service listens (default: the only port)";
    checks(manual): Section(Level::Check).list().or(keywords(&["none"])),
        "Health checks (default: a TCP check of the port)";
    check_restart: section(&CHECK_RESTART_KEYS, CheckRestart::default).or_none(),
        "When to restart the task because of a failing check (default: `none`)";
    name: text().or_comment("the job name, plus the port name if there are several services"),
        "The service name (default: the job name, plus the port name if there are several services)";
    task(manual): Name, "The task that provides the service; required if ambiguous";
    tags: strings(TAGS_HINT), "Tags to register with the service, for example in Consul";
    meta: text_map("write `meta: {metrics_path: /metrics}`"), "Metadata to register with the service";
    address: Syntax::new(Text, address, |out, key, address| out.text(key, &address.to_keyword())),
        "The address to register: `private` (the default), `public`, `node`, `container` or an IP address";
    canary_tags: strings(TAGS_HINT).omit_default(),
        "Tags that a canary registers instead of `tags` until it is promoted";
    register_in: Syntax::custom(keywords(&service::REGISTRIES).list(), register_in, render_register_in),
        "The agent's registries in which to register the service (default: all)";
    on_down: keyword(&OnDown::WORDS),
        "Whether to deregister the service or mark it critical while its task waits to restart (default: `remove`)";
});

keys!(CHECK_KEYS: Level::Check => Check {
    http(manual): Text, "HTTP check: the path to request; status 200 to 299 passes";
    tcp(manual): Bool, "TCP check: passes if the port accepts a connection";
    grpc(manual): Text, "gRPC health check: the service name, or empty for the whole server";
    script(manual): Text.list(),
        "Script check: a program and its arguments, run in the task's environment; exit code 0 passes";
    docker(manual): Bool, "Use the result of the container's Docker health check";
    ttl(manual): Time,
        "TTL check: passes if the task has touched the file `alive` in its directory within this time";
    interval: duration(), "Time between checks, at least 1s (default: 10s)";
    timeout: duration(), "Time after which a check fails (default: 2s)";
    success: integer(CHECK_THRESHOLD), "Consecutive successes before the check is passing again (default: 1)";
    failures: integer(CHECK_THRESHOLD),
        "Consecutive failures before the check is critical (default: 3, or 1 for `docker`)";
    initial: keyword(&Initial::WORDS), "The status before the first result (default: `critical`)";
    ..HTTP_KEYS;
});

keys!(HTTP_KEYS: Level::Check => HttpProbe {
    method: text().normalized(|method| method.to_ascii_uppercase()),
        "The request method of an `http` check (default: GET)";
    headers: text_map("write `headers: {host: shop.example}`").normalized(lowercase_names),
        "The request headers of an `http` check";
    body: text().omit_default(), "The request body of an `http` check";
    tls: boolean(), "Use HTTPS for an `http` check, without verifying the certificate";
});

keys!(CHECK_RESTART_KEYS: Level::CheckRestart => CheckRestart {
    limit: integer(CHECK_THRESHOLD).always_printed(),
        "Consecutive failures before the task is restarted (default: 3)";
    grace: duration().always_printed(),
        "Time after a start during which failures are not counted (default: 10s)";
});

const HINT: &str = "write `services: [{port: http}]`, or `[{port: http, checks: [{http: /health}]}]`";
const CHECKS_HINT: &str =
    "write `checks: [{http: /health}]`, `[{tcp: true}]`, `[{script: [PROGRAM, ARGS..]}]` or `none`";

/// Decodes the services of a group whose tasks and ports are known.
pub(super) fn services(reader: &mut Reader<'_>, node: &Node, group: &Group) -> Vec<Service> {
    if !check_len(reader, node, "services", SERVICES_PER_GROUP, "") {
        return Vec::new();
    }
    list(reader, node, "services", HINT, |reader, item| service(reader, item, group))
}

fn service(reader: &mut Reader<'_>, node: &Node, group: &Group) -> Option<Service> {
    if !node.is_map() {
        return reader.expected(node, "services", "a list of mappings", HINT);
    }
    let table = Table::read(reader, node, &[Level::Service], "a service");
    let port = port(reader, &table, group);
    let task = task(reader, &table, group, port.as_deref(), "the service");
    let checks = match table.get_non_null("checks") {
        None => group.default_checks(port.as_deref()),
        Some(node) if node.as_text() == Some("none") => Vec::new(),
        Some(node) => list(reader, node, "checks", CHECKS_HINT, check),
    };
    let default = Service { port, checks, ..Service::new(task.unwrap_or_default()) };
    Some(SERVICE_KEYS.decode(reader, &table, default))
}

/// Decodes the registry names, sorted and without duplicates.
fn register_in(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    const HINT: &str = "write `register_in: [consul]`";
    let words = service::REGISTRIES.map(|name| (name, name));
    let mut names = list(reader, node, "register_in", HINT, |reader, item| {
        reader.keyword(item, "register_in", &words).map(str::to_owned)
    });
    names.sort_unstable();
    names.dedup();
    names
}

fn address(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Address> {
    const EXPECTED: &str = "`private`, `public`, `node`, `container` or an address";
    const HINT: &str = "`private` is the agent's advertised address, and `public` is set under `networks` in the agent's configuration";
    let text = reader.text(node, key)?;
    Address::parse(text).or_else(|| reader.expected(node, key, EXPECTED, HINT))
}

/// Decodes the service's port. Defaults to the group's only port.
fn port(reader: &mut Reader<'_>, table: &Table<'_>, group: &Group) -> Option<String> {
    let known = || group.ports.keys().map(String::as_str);
    let Some(node) = table.get_set("port") else {
        if table.get("port").is_none() && group.ports.len() > 1 {
            let hint = format!("write `port: {}` or `port: none`", known().next().unwrap_or_default());
            reader.missing(table.at, "the service needs a `port` because the group has several", hint);
        }
        return known().next().filter(|_| table.get("port").is_none()).map(str::to_owned);
    };
    reader.name(node, "port")
}

/// Decodes the `task` of `owner`. Defaults to the task that listens on the port, or to the only main task.
pub(super) fn task(
    reader: &mut Reader<'_>,
    table: &Table<'_>,
    group: &Group,
    port: Option<&str>,
    owner: &str,
) -> Option<String> {
    if let Some(node) = table.get_set("task") {
        return reader.name(node, "task");
    }
    if let Some(task) = group.default_service_task(port) {
        return Some(task.to_owned());
    }
    let main = group.tasks.iter().filter(|(_, task)| task.lifecycle == Lifecycle::Main);
    let names: Vec<&str> = main.map(|(name, _)| name.as_str()).collect();
    // A group without a main task is reported by validation.
    if names.len() > 1 {
        let hint = format!("write `task: {}`; choose from {}", names[0], one_of(names.iter().copied()));
        reader.missing(
            table.at,
            format!("{owner} needs a `task` because the group has several main tasks"),
            hint,
        );
    }
    None
}

fn check(reader: &mut Reader<'_>, node: &Node) -> Option<Check> {
    if !node.is_map() {
        return reader.expected(node, "checks", "a list of mappings", CHECKS_HINT);
    }
    let table = Table::read(reader, node, &[Level::Check], "a check");
    let probe = probe(reader, &table);
    Some(CHECK_KEYS.decode(reader, &table, Check::new(probe.unwrap_or(Probe::Tcp))))
}

/// Decodes the check's probe. Exactly one probe key must be set.
pub(super) fn probe(reader: &mut Reader<'_>, table: &Table<'_>) -> Option<Probe> {
    const KINDS: [&str; 6] = ["http", "tcp", "grpc", "script", "docker", "ttl"];
    let mut written = KINDS.into_iter().filter(|kind| table.get(kind).is_some());
    let Some(kind) = written.next() else {
        if !KINDS.into_iter().any(|kind| table.was_reported(kind)) {
            reader.missing(table.at, "the check has no type", CHECKS_HINT);
        }
        return None;
    };
    if let Some(other) = written.next() {
        let hint = format!("write two checks: `checks: [{{{kind}: ..}}, {{{other}: ..}}]`");
        reader.error(table.key_at(other), format!("the check has both `{kind}` and `{other}`"), hint);
        return None;
    }
    if kind != "http"
        && let Some(key) = HTTP_KEYS.keys.iter().map(|key| key.name).find(|key| table.get(key).is_some())
    {
        let message = format!("`{key}` only applies to `http` checks, but this is a `{kind}` check");
        reader.error(table.key_at(key), message, "");
    }
    let node = table.get(kind)?;
    match kind {
        "http" => {
            let default = HttpProbe::get(table.text(reader, "http").unwrap_or_default());
            Some(Probe::Http(HTTP_KEYS.decode(reader, table, default)))
        }
        "grpc" => reader.text(node, "grpc").map(|service| Probe::Grpc(service.to_owned())),
        "script" => Some(Probe::Script(command(reader, node, "script"))),
        "ttl" => table.duration(reader, "ttl").map(Probe::Ttl),
        _ => match reader.bool(node, kind)? {
            true if kind == "tcp" => Some(Probe::Tcp),
            true => Some(Probe::Docker),
            false => reader.expected(node, kind, "`true`", "to disable the check, remove it"),
        },
    }
}

fn lowercase_names(headers: BTreeMap<String, String>) -> BTreeMap<String, String> {
    headers.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect()
}

/// Decodes a program and its arguments, which run in a task.
pub(super) fn command(reader: &mut Reader<'_>, node: &Node, key: &str) -> Vec<String> {
    list(reader, node, key, &SCRIPT_HINT.replace("`script:", &format!("`{key}:")), |reader, item| {
        let text = reader.text(item, key)?;
        // `${HOME}` is left to the shell. A dotted name is a minijob variable, which is not substituted in
        // scripts.
        let reference = parts(text).find_map(|part| match part {
            Part::Name(name) if name.contains('.') => Some(name),
            _ => None,
        });
        if let Some(name) = reference {
            let message = format!("`{key}` does not support `${{{name}}}` interpolation");
            let hint = "use the task's environment variables instead: `[sh, -c, \"curl -f localhost:$MINIJOB_PORT_HTTP\"]`";
            reader.error_within(item, "${", message, hint);
        }
        Some(text.to_owned())
    })
}

pub(super) fn render_service(out: &mut YamlWriter, group: &Group, service: &Service) {
    let (port, default) = (service.port.as_deref(), Service::default());
    out.text("port", port.unwrap_or("none"));
    SERVICE_KEYS.print_keys(out, &["name"], service, &default);
    if out.should_write(group.default_service_task(port) != Some(&service.task)) {
        out.text("task", &service.task);
    }
    if out.should_write(service.checks != group.default_checks(port)) {
        match service.checks.as_slice() {
            [] => out.yaml("checks", "none"),
            all => out.list_of("checks", all, |out, check| out.nested_item(|out| render_check(out, check))),
        }
    }
    let rest = ["tags", "canary_tags", "meta", "address", "register_in", "on_down", "check_restart"];
    SERVICE_KEYS.print_keys(out, &rest, service, &default);
}

fn render_register_in(out: &mut YamlWriter, key: &str, names: &[String]) {
    if names.is_empty() {
        return out.comment("register_in: all of the agent's registries");
    }
    out.yaml(key, &format!("[{}]", names.join(", ")));
}

fn render_check(out: &mut YamlWriter, check: &Check) {
    render_probe(out, &check.probe);
    CHECK_KEYS.print(out, check, &Check::new(check.probe.clone()));
}

pub(super) fn render_probe(out: &mut YamlWriter, probe: &Probe) {
    match probe {
        Probe::Http(http) => {
            out.text("http", &http.path);
            HTTP_KEYS.print(out, http, &HttpProbe::get(String::new()));
        }
        Probe::Tcp => out.yaml("tcp", "true"),
        Probe::Grpc(service) => out.text("grpc", service),
        Probe::Docker => out.yaml("docker", "true"),
        Probe::Ttl(ttl) => out.yaml("ttl", &show_duration(*ttl)),
        Probe::Script(words) => out.list("script", words),
    }
}
