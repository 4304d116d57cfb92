//! The `services` of a group, and their health checks.

use proto::model::service::Address;
use proto::model::{
    Check, CheckRestart, Group, HttpProbe, Initial, Lifecycle, OnDown, Probe, Service, service,
};
use proto::units::show_duration;

use super::emit::{YamlWriter, keyword_for};
use super::keys::Shape::{Bool, Either, Keywords, List, Map, Name, Section, Text, Time};
use super::keys::{Key, Level, NONE, integer, key};
use super::table::{Table, check_len, list, strings};
use crate::interpolate::{Part, parts};
use crate::validate::{CHECK_THRESHOLD, SCRIPT_HINT, SERVICES_PER_GROUP, TAGS_HINT};
use crate::yaml::{Node, Reader, Value, one_of};

pub(super) const SERVICE_KEYS: &[Key] = &[
    key("port", Name, "The group's port on which the service listens (default: the only port)"),
    key(
        "checks",
        Either(&List(&Section(Level::Check)), &NONE),
        "Health checks (default: a TCP check of the port)",
    ),
    key(
        "check_restart",
        Either(&Section(Level::CheckRestart), &NONE),
        "When to restart the task because of a failing check (default: `none`)",
    ),
    key(
        "name",
        Text,
        "The service name (default: the job name, plus the port name if there are several services)",
    ),
    key("task", Name, "The task that provides the service; required if ambiguous"),
    key("tags", List(&Text), "Tags to register with the service, for example in Consul"),
    key("meta", Map(&Text), "Metadata to register with the service"),
    key(
        "address",
        Text,
        "The address to register: `private` (the default), `public`, `node`, `container` or an IP address",
    ),
    key("canary_tags", List(&Text), "Tags that a canary registers instead of `tags` until it is promoted"),
    key(
        "register_in",
        List(&Keywords(&service::REGISTRIES)),
        "The agent's registries in which to register the service (default: all)",
    ),
    key(
        "on_down",
        Keywords(&["remove", "critical"]),
        "Whether to deregister the service or mark it critical while its task waits to restart (default: `remove`)",
    ),
];

pub(super) const CHECK_KEYS: &[Key] = &[
    key("http", Text, "HTTP check: the path to request; status 200 to 299 passes"),
    key("tcp", Bool, "TCP check: passes if the port accepts a connection"),
    key("grpc", Text, "gRPC health check: the service name, or empty for the whole server"),
    key(
        "script",
        List(&Text),
        "Script check: a program and its arguments, run in the task's environment; exit code 0 passes",
    ),
    key("docker", Bool, "Use the result of the container's Docker health check"),
    key(
        "ttl",
        Time,
        "TTL check: passes if the task has touched the file `alive` in its directory within this time",
    ),
    key("interval", Time, "Time between checks, at least 1s (default: 10s)"),
    key("timeout", Time, "Time after which a check fails (default: 2s)"),
    key(
        "success",
        integer(CHECK_THRESHOLD),
        "Consecutive successes before the check is passing again (default: 1)",
    ),
    key(
        "failures",
        integer(CHECK_THRESHOLD),
        "Consecutive failures before the check is critical (default: 3, or 1 for `docker`)",
    ),
    key(
        "initial",
        Keywords(&["critical", "passing"]),
        "The status before the first result (default: `critical`)",
    ),
    key("method", Text, "The request method of an `http` check (default: GET)"),
    key("headers", Map(&Text), "The request headers of an `http` check"),
    key("body", Text, "The request body of an `http` check"),
    key("tls", Bool, "Use HTTPS for an `http` check, without verifying the certificate"),
];

pub(super) const CHECK_RESTART_KEYS: &[Key] = &[
    key("limit", integer(CHECK_THRESHOLD), "Consecutive failures before the task is restarted (default: 3)"),
    key("grace", Time, "Time after a start during which failures are not counted (default: 10s)"),
];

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
    if !matches!(node.value, Value::Map(_)) {
        return reader.expected(node, "services", "a list of mappings", HINT);
    }
    let table = Table::read(reader, node, &[Level::Service], "a service");
    let port = port(reader, &table, group);
    let task = task(reader, &table, group, port.as_deref());
    let checks = match table.get("checks").filter(|node| !matches!(node.value, Value::Null)) {
        None => group.default_checks(port.as_deref()),
        Some(Node { value: Value::Text { text, .. }, .. }) if text == "none" => Vec::new(),
        Some(node) => list(reader, node, "checks", CHECKS_HINT, check),
    };
    let mut tags = |key| table.get(key).map(|node| strings(reader, node, key, TAGS_HINT)).unwrap_or_default();
    Some(Service {
        tags: tags("tags"),
        canary_tags: tags("canary_tags"),
        name: table.text(reader, "name"),
        port,
        checks,
        check_restart: table.get_set("check_restart").map(|node| check_restart(reader, node)),
        meta: table.text_map(reader, "meta", "write `meta: {metrics_path: /metrics}`"),
        address: table.get("address").and_then(|node| address(reader, node)).unwrap_or_default(),
        register_in: table.get("register_in").map(|node| register_in(reader, node)).unwrap_or_default(),
        on_down: table.keyword(reader, "on_down", &OnDown::WORDS).unwrap_or_default(),
        task: task.unwrap_or_default(),
    })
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

/// Decodes the address to register.
fn address(reader: &mut Reader<'_>, node: &Node) -> Option<Address> {
    const EXPECTED: &str = "`private`, `public`, `node`, `container` or an address";
    const HINT: &str = "`private` is the agent's advertised address, and `public` is set under `networks` in the agent's configuration";
    let text = reader.text(node, "address")?;
    Address::parse(text).or_else(|| reader.expected(node, "address", EXPECTED, HINT))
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

/// Decodes the service's task. Defaults to the task that listens on the port, or to the only main task.
fn task(reader: &mut Reader<'_>, table: &Table<'_>, group: &Group, port: Option<&str>) -> Option<String> {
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
        reader.missing(table.at, "the service needs a `task` because the group has several main tasks", hint);
    }
    None
}

fn check(reader: &mut Reader<'_>, node: &Node) -> Option<Check> {
    if !matches!(node.value, Value::Map(_)) {
        return reader.expected(node, "checks", "a list of mappings", CHECKS_HINT);
    }
    let table = Table::read(reader, node, &[Level::Check], "a check");
    let probe = probe(reader, &table);
    let default = Check::new(probe.unwrap_or(Probe::Tcp));
    Some(Check {
        interval: table.duration(reader, "interval").unwrap_or(default.interval),
        timeout: table.duration(reader, "timeout").unwrap_or(default.timeout),
        success: table.integer(reader, "success", CHECK_THRESHOLD).unwrap_or(default.success),
        failures: table.integer(reader, "failures", CHECK_THRESHOLD).unwrap_or(default.failures),
        initial: table.keyword(reader, "initial", &Initial::WORDS).unwrap_or_default(),
        probe: default.probe,
    })
}

/// Decodes the check's probe. Exactly one probe key must be set.
fn probe(reader: &mut Reader<'_>, table: &Table<'_>) -> Option<Probe> {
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
        && let Some(key) =
            ["method", "headers", "body", "tls"].into_iter().find(|key| table.get(key).is_some())
    {
        reader.error(
            table.key_at(key),
            format!("`{key}` only applies to `http` checks, but this is a `{kind}` check"),
            "",
        );
    }
    let node = table.get(kind)?;
    match kind {
        "http" => Some(Probe::Http(http(reader, table))),
        "grpc" => reader.text(node, "grpc").map(|service| Probe::Grpc(service.to_owned())),
        "script" => Some(Probe::Script(script(reader, node))),
        "ttl" => table.duration(reader, "ttl").map(Probe::Ttl),
        _ => match reader.bool(node, kind)? {
            true if kind == "tcp" => Some(Probe::Tcp),
            true => Some(Probe::Docker),
            false => reader.expected(node, kind, "`true`", "to disable the check, remove it"),
        },
    }
}

fn http(reader: &mut Reader<'_>, table: &Table<'_>) -> HttpProbe {
    let default = HttpProbe::get(table.text(reader, "http").unwrap_or_default());
    let headers = table.text_map(reader, "headers", "write `headers: {host: shop.example}`");
    HttpProbe {
        path: default.path,
        method: table.text(reader, "method").map_or(default.method, |method| method.to_ascii_uppercase()),
        headers: headers.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect(),
        body: table.text(reader, "body").unwrap_or_default(),
        tls: table.flag(reader, "tls"),
    }
}

fn script(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    list(reader, node, "script", SCRIPT_HINT, |reader, item| {
        let text = reader.text(item, "script")?;
        // `${HOME}` is left to the shell. A dotted name is a minijob variable, which is not substituted in
        // scripts.
        let reference = parts(text).find_map(|part| match part {
            Part::Name(name) if name.contains('.') => Some(name),
            _ => None,
        });
        if let Some(name) = reference {
            let message = format!("`script` does not support `${{{name}}}` interpolation");
            let hint = "use the task's environment variables instead: `[sh, -c, \"curl -f localhost:$MINIJOB_PORT_HTTP\"]`";
            reader.error_within(item, "${", message, hint);
        }
        Some(text.to_owned())
    })
}

fn check_restart(reader: &mut Reader<'_>, node: &Node) -> CheckRestart {
    let default = CheckRestart::default();
    let table = Table::read(reader, node, &[Level::CheckRestart], "check_restart");
    CheckRestart {
        limit: table.integer(reader, "limit", CHECK_THRESHOLD).unwrap_or(default.limit),
        grace: table.duration(reader, "grace").unwrap_or(default.grace),
    }
}

pub(super) fn render_services(out: &mut YamlWriter, group: &Group) {
    out.open_list(4, "services", group.services.is_empty());
    group.services.iter().for_each(|service| render_service(out, group, service));
}

fn render_service(out: &mut YamlWriter, group: &Group, service: &Service) {
    let port = service.port.as_deref();
    out.item_entry(6, "port", port.unwrap_or("none"));
    match &service.name {
        Some(name) => out.text(8, "name", name),
        None => out.comment(8, "name: the job name, plus the port name if there are several services"),
    }
    if out.should_write(group.default_service_task(port) != Some(&service.task)) {
        out.text(8, "task", &service.task);
    }
    if out.should_write(service.checks != group.default_checks(port)) {
        render_checks(out, &service.checks);
    }
    render_registration(out, service);
    match service.check_restart {
        Some(restart) => render_check_restart(out, restart),
        None if out.should_write(false) => out.yaml(8, "check_restart", "none"),
        None => {}
    }
}

fn render_registration(out: &mut YamlWriter, service: &Service) {
    if out.should_write(!service.tags.is_empty()) {
        out.list(8, "tags", &service.tags);
    }
    if !service.canary_tags.is_empty() {
        out.list(8, "canary_tags", &service.canary_tags);
    }
    out.map(8, "meta", &service.meta);
    if out.should_write(service.address != Address::Private) {
        out.text(8, "address", &service.address.to_keyword());
    }
    if !service.register_in.is_empty() {
        out.yaml(8, "register_in", &format!("[{}]", service.register_in.join(", ")));
    } else if out.should_write(false) {
        out.comment(8, "register_in: all of the agent's registries");
    }
    if out.should_write(service.on_down != OnDown::Remove) {
        out.yaml(8, "on_down", keyword_for(&OnDown::WORDS, &service.on_down));
    }
}

fn render_checks(out: &mut YamlWriter, checks: &[Check]) {
    if checks.is_empty() {
        return out.yaml(8, "checks", "none");
    }
    out.open(8, "checks");
    for check in checks {
        match &check.probe {
            Probe::Http(http) => render_http(out, http),
            Probe::Tcp => out.yaml_item(10, "tcp: true"),
            Probe::Grpc(service) => out.item_entry(10, "grpc", service),
            Probe::Docker => out.yaml_item(10, "docker: true"),
            Probe::Ttl(ttl) => out.yaml_item(10, &format!("ttl: {}", show_duration(*ttl))),
            Probe::Script(words) => {
                out.yaml_item(10, "script:");
                words.iter().for_each(|word| out.item(14, word));
            }
        }
        render_check_settings(out, check);
    }
}

fn render_http(out: &mut YamlWriter, http: &HttpProbe) {
    out.item_entry(10, "http", &http.path);
    if out.should_write(http.method != "GET") {
        out.text(12, "method", &http.method);
    }
    out.map(12, "headers", &http.headers);
    if !http.body.is_empty() {
        out.text(12, "body", &http.body);
    }
    out.flag(12, "tls", http.tls);
}

fn render_check_settings(out: &mut YamlWriter, check: &Check) {
    let default = Check::new(check.probe.clone());
    out.duration(12, "interval", check.interval, default.interval);
    out.duration(12, "timeout", check.timeout, default.timeout);
    out.number(12, "success", check.success, default.success);
    out.number(12, "failures", check.failures, default.failures);
    if out.should_write(check.initial != default.initial) {
        out.yaml(12, "initial", check.initial.as_str());
    }
}

fn render_check_restart(out: &mut YamlWriter, restart: CheckRestart) {
    out.open(8, "check_restart");
    out.yaml(10, "limit", &restart.limit.to_string());
    out.yaml(10, "grace", &show_duration(restart.grace));
}
