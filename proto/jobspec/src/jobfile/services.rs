//! The `services` of a group, and their health checks.

use proto::model::service::Address;
use proto::model::{
    Check, CheckRestart, Group, HttpProbe, Initial, Lifecycle, OnDown, Probe, Service, service,
};
use proto::units::show_duration;

use super::emit::{Lines, word_of};
use super::keys::Shape::{Bool, Either, List, Map, Name, Section, Text, Time, Words};
use super::keys::{Key, Level, NONE, key, later, whole};
use super::table::{Table, is_within, list, texts};
use crate::interpolate::{Part, parts};
use crate::validate::{IN_A_ROW, SCRIPT_HINT, SERVICES_PER_GROUP, TAGS_HINT};
use crate::yaml::{Node, Reader, Value, one_of};

const TAGS: &str = "this version has no canaries: write `tags`";
pub(super) const SERVICE_KEYS: &[Key] = &[
    key("port", Name, "The port of the group at which it is reached; the only one if it is not written"),
    key(
        "checks",
        Either(&List(&Section(Level::Check)), &NONE),
        "How it is known to be well; whether the port takes connections if it is not written",
    ),
    key(
        "check_restart",
        Either(&Section(Level::CheckRestart), &NONE),
        "When its task is restarted because a check fails; `none` if it is not written",
    ),
    key("name", Text, "What others call it; the name of the job, with that of the port if there are several"),
    key("task", Name, "The task that offers it, where several could"),
    key("tags", List(&Text), "Words that registries such as Consul show beside it"),
    key("meta", Map(&Text), "Texts by name that registries show beside it"),
    key(
        "address",
        Text,
        "The address that registries show: `private`, that of the node, if it is not written, `public`, `node`, `container`, or a literal one",
    ),
    later("canary_tags", TAGS),
    key(
        "announce_in",
        List(&Words(&service::REGISTRIES)),
        "In which of its agent's registries it is shown; in all if it is not written",
    ),
    key(
        "on_down",
        Words(&["remove", "critical"]),
        "What registries show while its task is down between two tries; `remove` if it is not written",
    ),
];

pub(super) const CHECK_KEYS: &[Key] = &[
    key("http", Text, "A path that is asked for: 200 to 299 is a good answer"),
    key("tcp", Bool, "Whether the port takes a connection"),
    key("grpc", Text, "A service that the health service of gRPC is asked about; empty for the whole server"),
    key("script", List(&Text), "A program and its arguments, run as the task runs: exit 0 is a good answer"),
    key("docker", Bool, "What the container's own health check says"),
    key("ttl", Time, "Whether the task has touched the file `alive` in its directory within this time"),
    key("interval", Time, "Between two questions, at least 1s; 10s if it is not written"),
    key("timeout", Time, "After that the answer is a bad one; 2s if it is not written"),
    key("success", whole(IN_A_ROW), "Good answers in a row that make it pass again; 1 if it is not written"),
    key(
        "failures",
        whole(IN_A_ROW),
        "Bad answers in a row that make it fail; 3, of `docker` 1, if it is not written",
    ),
    key(
        "initial",
        Words(&["critical", "passing"]),
        "What it counts as before its first answer; `critical` if it is not written",
    ),
    key("method", Text, "Of `http`: the method; GET if it is not written"),
    key("headers", Map(&Text), "Of `http`: headers of the request"),
    key("body", Text, "Of `http`: what is sent"),
    key("tls", Bool, "Of `http`: whether to ask with TLS, whatever the certificate is for"),
];

pub(super) const CHECK_RESTART_KEYS: &[Key] = &[
    key("limit", whole(IN_A_ROW), "Bad answers in a row; 3 if it is not written"),
    key("grace", Time, "Those that come sooner after a start do not count; 10s if it is not written"),
];

const HINT: &str = "write `services: [{port: http}]`, or `[{port: http, checks: [{http: /health}]}]`";
const CHECKS_HINT: &str =
    "write `checks: [{http: /health}]`, `[{tcp: true}]`, `[{script: [PROGRAM, ARGS..]}]` or `none`";

/// Decodes the services of a group whose tasks and ports are known.
pub(super) fn services(reader: &mut Reader<'_>, node: &Node, group: &Group) -> Vec<Service> {
    if !is_within(reader, node, "services", SERVICES_PER_GROUP, "") {
        return Vec::new();
    }
    list(reader, node, "services", HINT, |reader, item| service(reader, item, group))
}

fn service(reader: &mut Reader<'_>, node: &Node, group: &Group) -> Option<Service> {
    if !matches!(node.value, Value::Map(_)) {
        return reader.expected(node, "services", "a mapping for each", HINT);
    }
    let table = Table::read(reader, node, &[Level::Service], "a service");
    let port = port(reader, &table, group);
    let task = task(reader, &table, group, port.as_deref());
    let checks = match table.get("checks").filter(|node| !matches!(node.value, Value::Null)) {
        None => group.usual_checks(port.as_deref()),
        Some(Node { value: Value::Text { text, .. }, .. }) if text == "none" => Vec::new(),
        Some(node) => list(reader, node, "checks", CHECKS_HINT, check),
    };
    Some(Service {
        name: table.text(reader, "name"),
        port,
        checks,
        check_restart: table.written("check_restart").map(|node| check_restart(reader, node)),
        tags: table.get("tags").map(|node| texts(reader, node, "tags", TAGS_HINT)).unwrap_or_default(),
        meta: table.text_map(reader, "meta", "write `meta: {metrics_path: /metrics}`"),
        address: table.get("address").and_then(|node| address(reader, node)).unwrap_or_default(),
        announce_in: table.get("announce_in").map(|node| announce_in(reader, node)).unwrap_or_default(),
        on_down: table.word(reader, "on_down", &OnDown::WORDS).unwrap_or_default(),
        task: task.unwrap_or_default(),
    })
}

/// Reads the registries in which it is shown.
fn announce_in(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    const HINT: &str = "write `announce_in: [consul]`";
    let words = service::REGISTRIES.map(|name| (name, name));
    let mut names = list(reader, node, "announce_in", HINT, |reader, item| {
        reader.word(item, "announce_in", &words).map(str::to_owned)
    });
    names.sort_unstable();
    names.dedup();
    names
}

/// Reads the address that is announced.
fn address(reader: &mut Reader<'_>, node: &Node) -> Option<Address> {
    const WHAT: &str = "`private`, `public`, `node`, `container` or an address";
    const HINT: &str =
        "`private` is the one that the node's agent advertises, `public` the one that its `networks` name so";
    let text = reader.text(node, "address")?;
    Address::parse(text).or_else(|| reader.expected(node, "address", WHAT, HINT))
}

/// Reads the port; where none is written it is the only one of the group.
fn port(reader: &mut Reader<'_>, table: &Table<'_>, group: &Group) -> Option<String> {
    let known = || group.ports.keys().map(String::as_str);
    let Some(node) = table.written("port") else {
        if table.get("port").is_none() && group.ports.len() > 1 {
            let hint = format!("say it: `port: {}`, or `port: none`", known().next().unwrap_or_default());
            reader.missing(table.at, "at which port is this service reached?", hint);
        }
        return known().next().filter(|_| table.get("port").is_none()).map(str::to_owned);
    };
    reader.name(node, "port")
}

/// Reads the task; where none is written it is who listens, or the only main one.
fn task(reader: &mut Reader<'_>, table: &Table<'_>, group: &Group, port: Option<&str>) -> Option<String> {
    if let Some(node) = table.written("task") {
        return reader.name(node, "task");
    }
    if let Some(task) = group.offered_by(port) {
        return Some(task.to_owned());
    }
    let main = group.tasks.iter().filter(|(_, task)| task.lifecycle == Lifecycle::Main);
    let names: Vec<&str> = main.map(|(name, _)| name.as_str()).collect();
    // Without any there is another fault already.
    if names.len() > 1 {
        let hint = format!("say it: `task: {}`; there is {}", names[0], one_of(names.iter().copied()));
        reader.missing(table.at, "which task offers this service?", hint);
    }
    None
}

fn check(reader: &mut Reader<'_>, node: &Node) -> Option<Check> {
    if !matches!(node.value, Value::Map(_)) {
        return reader.expected(node, "checks", "a mapping for each", CHECKS_HINT);
    }
    let table = Table::read(reader, node, &[Level::Check], "a check");
    let probe = probe(reader, &table);
    let usual = Check::new(probe.unwrap_or(Probe::Tcp));
    Some(Check {
        interval: table.duration(reader, "interval").unwrap_or(usual.interval),
        timeout: table.duration(reader, "timeout").unwrap_or(usual.timeout),
        success: table.whole(reader, "success", IN_A_ROW).unwrap_or(usual.success),
        failures: table.whole(reader, "failures", IN_A_ROW).unwrap_or(usual.failures),
        initial: table.word(reader, "initial", &Initial::WORDS).unwrap_or_default(),
        probe: usual.probe,
    })
}

/// Reads what is asked: exactly one of its words must be there.
fn probe(reader: &mut Reader<'_>, table: &Table<'_>) -> Option<Probe> {
    const KINDS: [&str; 6] = ["http", "tcp", "grpc", "script", "docker", "ttl"];
    let mut written = KINDS.into_iter().filter(|kind| table.get(kind).is_some());
    let Some(kind) = written.next() else {
        if !KINDS.into_iter().any(|kind| table.refused(kind)) {
            reader.missing(table.at, "the check does not say what it asks", CHECKS_HINT);
        }
        return None;
    };
    if let Some(other) = written.next() {
        let hint = format!("write two checks: `checks: [{{{kind}: ..}}, {{{other}: ..}}]`");
        reader.fault(table.key_at(other), format!("the check has both `{kind}` and `{other}`"), hint);
        return None;
    }
    if kind != "http"
        && let Some(key) =
            ["method", "headers", "body", "tls"].into_iter().find(|key| table.get(key).is_some())
    {
        reader.fault(table.key_at(key), format!("`{key}` is for `http`, and this check asks `{kind}`"), "");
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
            false => reader.expected(node, kind, "`true`", "leave the check out"),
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
        // `${HOME}` is the shell's; a name of ours would reach it as it is, and stand for nothing.
        let ours = parts(text).find_map(|part| match part {
            Part::Name(name) if name.contains('.') => Some(name),
            _ => None,
        });
        if let Some(name) = ours {
            let message = format!("`script` is taken as it is written, without `${{{name}}}`");
            let hint =
                "the task's variables say the same: `[sh, -c, \"curl -f localhost:$MINIJOB_PORT_HTTP\"]`";
            reader.fault_within(item, "${", message, hint);
        }
        Some(text.to_owned())
    })
}

fn check_restart(reader: &mut Reader<'_>, node: &Node) -> CheckRestart {
    let usual = CheckRestart::default();
    let table = Table::read(reader, node, &[Level::CheckRestart], "check_restart");
    CheckRestart {
        limit: table.whole(reader, "limit", IN_A_ROW).unwrap_or(usual.limit),
        grace: table.duration(reader, "grace").unwrap_or(usual.grace),
    }
}

pub(super) fn render_services(lines: &mut Lines, group: &Group) {
    lines.open_list(4, "services", group.services.is_empty());
    group.services.iter().for_each(|service| render_service(lines, group, service));
}

fn render_service(lines: &mut Lines, group: &Group, service: &Service) {
    let port = service.port.as_deref();
    lines.first_text(6, "port", port.unwrap_or("none"));
    match &service.name {
        Some(name) => lines.text(8, "name", name),
        None => lines.remark(8, "name: that of the job, with that of the port where there are several"),
    }
    if lines.wants(group.offered_by(port) != Some(&service.task)) {
        lines.text(8, "task", &service.task);
    }
    if lines.wants(service.checks != group.usual_checks(port)) {
        render_checks(lines, &service.checks);
    }
    render_registration(lines, service);
    match service.check_restart {
        Some(restart) => render_check_restart(lines, restart),
        None if lines.wants(false) => lines.yaml(8, "check_restart", "none"),
        None => {}
    }
}

fn render_registration(lines: &mut Lines, service: &Service) {
    if lines.wants(!service.tags.is_empty()) {
        lines.list(8, "tags", &service.tags);
    }
    lines.map(8, "meta", &service.meta);
    if lines.wants(service.address != Address::Private) {
        lines.text(8, "address", &service.address.word());
    }
    if !service.announce_in.is_empty() {
        lines.yaml(8, "announce_in", &format!("[{}]", service.announce_in.join(", ")));
    } else if lines.wants(false) {
        lines.remark(8, "announce_in: all registries of its agent");
    }
    if lines.wants(service.on_down != OnDown::Remove) {
        lines.yaml(8, "on_down", word_of(&OnDown::WORDS, &service.on_down));
    }
}

fn render_checks(lines: &mut Lines, checks: &[Check]) {
    if checks.is_empty() {
        return lines.yaml(8, "checks", "none");
    }
    lines.open(8, "checks");
    for check in checks {
        match &check.probe {
            Probe::Http(http) => render_http(lines, http),
            Probe::Tcp => lines.yaml_item(10, "tcp: true"),
            Probe::Grpc(service) => lines.first_text(10, "grpc", service),
            Probe::Docker => lines.yaml_item(10, "docker: true"),
            Probe::Ttl(within) => lines.yaml_item(10, &format!("ttl: {}", show_duration(*within))),
            Probe::Script(words) => {
                lines.yaml_item(10, "script:");
                words.iter().for_each(|word| lines.item(14, word));
            }
        }
        render_check_settings(lines, check);
    }
}

fn render_http(lines: &mut Lines, http: &HttpProbe) {
    lines.first_text(10, "http", &http.path);
    if lines.wants(http.method != "GET") {
        lines.text(12, "method", &http.method);
    }
    lines.map(12, "headers", &http.headers);
    if !http.body.is_empty() {
        lines.text(12, "body", &http.body);
    }
    lines.flag(12, "tls", http.tls);
}

fn render_check_settings(lines: &mut Lines, check: &Check) {
    let usual = Check::new(check.probe.clone());
    lines.duration(12, "interval", check.interval, usual.interval);
    lines.duration(12, "timeout", check.timeout, usual.timeout);
    lines.number(12, "success", check.success, usual.success);
    lines.number(12, "failures", check.failures, usual.failures);
    if lines.wants(check.initial != usual.initial) {
        lines.yaml(12, "initial", check.initial.word());
    }
}

fn render_check_restart(lines: &mut Lines, restart: CheckRestart) {
    lines.open(8, "check_restart");
    lines.yaml(10, "limit", &restart.limit.to_string());
    lines.yaml(10, "grace", &show_duration(restart.grace));
}
