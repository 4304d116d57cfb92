//! `services`: what a group offers, and the checks by which that is known to be well.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::model::service::{Address, SERVICE_META_BYTES, SERVICE_META_ENTRIES, TAGS_PER_SERVICE};
use proto::model::{
    Check, CheckRestart, Group, HttpProbe, Initial, Lifecycle, OnDown, Probe, Service, service,
};
use proto::names;

use super::keys::Level;
use super::table::Table;
use super::{confine, files};
use crate::interpolate::{Part, parts};
use crate::validate::{ARGS_PER_TASK, CHECKS_PER_SERVICE, HEADERS_PER_CHECK, SERVICES_PER_GROUP, rules};
use crate::yaml::{Node, Reader, Value, did_you_mean, nearest, one_of, pairs, quote};

const HINT: &str = "write `services: [{port: http}]`, or `[{port: http, checks: [{http: /health}]}]`";
const CHECKS_HINT: &str =
    "write `checks: [{http: /health}]`, `[{tcp: true}]`, `[{script: [PROGRAM, ARGS..]}]` or `none`";

/// Reads what a group offers, once its tasks and ports are known.
pub(super) fn services(reader: &mut Reader<'_>, table: &Table<'_>, group: &mut Group) {
    let Some(node) = table.get("services") else { return };
    let mut places = Vec::new();
    for item in files::entries(reader, node, "services", SERVICES_PER_GROUP, HINT) {
        let before = reader.count();
        let service = one(reader, item, group);
        // What is wrong in itself is not compared with the rest.
        if let Some(service) = service.filter(|_| reader.count() == before) {
            group.services.push(service);
            places.push(item.at);
        }
    }
    for (index, message, hint) in service::faults(group) {
        reader.fault(places.get(index).copied().unwrap_or(node.at), message, hint);
    }
}

fn one(reader: &mut Reader<'_>, node: &Node, group: &Group) -> Option<Service> {
    if !matches!(node.value, Value::Map(_)) {
        return reader.expected(node, "services", "a mapping for each", HINT);
    }
    let table = Table::read(reader, node, &[Level::Service], "a service");
    let port = port(reader, &table, group);
    let task = task(reader, &table, group, port.as_deref());
    let checks = match table.get("checks").filter(|node| !matches!(node.value, Value::Null)) {
        None => group.usual_checks(port.as_deref()),
        Some(Node { value: Value::Text { text, .. }, .. }) if text == "none" => Vec::new(),
        Some(node) => files::entries(reader, node, "checks", CHECKS_PER_SERVICE, CHECKS_HINT)
            .into_iter()
            .filter_map(|node| check(reader, node))
            .collect(),
    };
    let name = table.get("name").and_then(|node| name(reader, node));
    let check_restart = confine::written(&table, "check_restart").map(|node| check_restart(reader, node));
    let tags = table.get("tags").map(|node| tags(reader, node)).unwrap_or_default();
    let meta = table.get("meta").map(|node| meta(reader, node)).unwrap_or_default();
    let address = table.get("address").and_then(|node| address(reader, node)).unwrap_or_default();
    let announce_in = table.get("announce_in").map(|node| announce_in(reader, node)).unwrap_or_default();
    let on_down = table.get("on_down").and_then(|node| reader.word(node, "on_down", &OnDown::WORDS));
    let on_down = on_down.unwrap_or_default();
    let task = task?;
    Some(Service { name, port, task, checks, check_restart, tags, meta, address, announce_in, on_down })
}

fn name(reader: &mut Reader<'_>, node: &Node) -> Option<String> {
    let text = reader.text(node, "name")?;
    if names::is_service_name(text) {
        return Some(text.to_owned());
    }
    let message = format!("{} is not a name of a service", quote(text));
    reader.fault(node.at, message, names::advice(names::SERVICE_RULE, text));
    None
}

fn tags(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    const HINT: &str = "write `tags: [v2, traefik.enable=true]`";
    let mut tags = Vec::new();
    for item in files::entries(reader, node, "tags", TAGS_PER_SERVICE, HINT) {
        match reader.text(item, "tags") {
            Some("") => reader.fault(item.at, "a tag is empty", HINT),
            text => tags.extend(text.map(str::to_owned)),
        }
    }
    tags
}

/// Reads the registries in which it is shown.
fn announce_in(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    const HINT: &str = "write `announce_in: [consul]`";
    let words = service::REGISTRIES.map(|name| (name, name));
    let mut names: Vec<String> = Vec::new();
    for item in files::entries(reader, node, "announce_in", words.len(), HINT) {
        names.extend(reader.word(item, "announce_in", &words).map(str::to_owned));
    }
    names.sort_unstable();
    names.dedup();
    names
}

fn meta(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, String> {
    let entries = pairs(reader, node, "meta", "write `meta: {metrics_path: /metrics}`");
    if entries.len() > SERVICE_META_ENTRIES {
        let most = SERVICE_META_ENTRIES;
        reader.fault(
            node.at,
            format!("{} entries of `meta`, at most {most} of a service", entries.len()),
            "",
        );
        return BTreeMap::new();
    }
    let mut meta = BTreeMap::new();
    for (key, value) in entries {
        let (Some(name), Some(text)) = (reader.text(key, "meta"), reader.text(value, "meta")) else {
            continue;
        };
        if !Service::is_meta(name, text) {
            let (most, rule) = (SERVICE_META_BYTES, Service::META_KEY);
            let hint = format!("a key is {rule}; its text has at most {most} bytes");
            reader.fault(key.at, format!("registries do not take {} as `meta`", quote(name)), hint);
        }
        meta.insert(name.to_owned(), text.to_owned());
    }
    meta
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
    let Some(node) = confine::written(table, "port") else {
        if table.get("port").is_none() && group.ports.len() > 1 {
            let hint = format!("say it: `port: {}`, or `port: none`", known().next().unwrap_or_default());
            reader.missing(table.at, "at which port is this service reached?", hint);
        }
        return known().next().filter(|_| table.get("port").is_none()).map(str::to_owned);
    };
    let name = reader.name(node, "port")?;
    if !group.ports.contains_key(&name) {
        let hint = match nearest(&name, known()) {
            Some(near) => did_you_mean(near),
            None if group.ports.is_empty() => format!("write `ports: {{{name}: {{}}}}` beside `services`"),
            None => format!("the group has {}", one_of(known())),
        };
        reader.fault(node.at, format!("the group has no port {}", quote(&name)), hint);
    }
    Some(name)
}

/// Reads the task; where none is written it is who listens, or the only main one.
fn task(reader: &mut Reader<'_>, table: &Table<'_>, group: &Group, port: Option<&str>) -> Option<String> {
    if let Some(node) = confine::written(table, "task") {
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
    // All mistakes are named at once, so what is asked may be wrong for now.
    let probe = probe(reader, &table);
    let usual = Check::new(probe.clone().unwrap_or(Probe::Tcp));
    let mut time = |key: &str, least: Duration, usual: Duration| {
        table.get(key).and_then(|node| reader.duration(node, key, least)).unwrap_or(usual)
    };
    let interval = time("interval", Check::INTERVAL_LEAST, usual.interval);
    let timeout = time("timeout", Check::TIMEOUT_LEAST, usual.timeout);
    let initial = table.get("initial").and_then(|node| reader.word(node, "initial", &Initial::WORDS));
    Some(Check {
        interval,
        timeout,
        success: in_a_row(reader, &table, "success", usual.success),
        failures: in_a_row(reader, &table, "failures", usual.failures),
        initial: initial.unwrap_or_default(),
        probe: probe?,
    })
}

fn in_a_row(reader: &mut Reader<'_>, table: &Table<'_>, key: &str, usual: u32) -> u32 {
    let most = i64::from(Check::IN_A_ROW_MOST);
    let written = table.get(key).and_then(|node| reader.whole(node, key, 1..=most));
    written.map_or(usual, |number| number as u32)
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
        "http" => http(reader, table, node).map(Probe::Http),
        "grpc" => reader.text(node, "grpc").map(|service| Probe::Grpc(service.to_owned())),
        "script" => script(reader, node).map(Probe::Script),
        "ttl" => reader.duration(node, "ttl", Check::INTERVAL_LEAST).map(Probe::Ttl),
        _ => match reader.bool(node, kind)? {
            true if kind == "tcp" => Some(Probe::Tcp),
            true => Some(Probe::Docker),
            false => reader.expected(node, kind, "`true`", "leave the check out"),
        },
    }
}

fn http(reader: &mut Reader<'_>, table: &Table<'_>, node: &Node) -> Option<HttpProbe> {
    let path = path(reader, node);
    let mut http = HttpProbe::get(path.unwrap_or_default());
    if let Some(method) = table.get("method").and_then(|node| method(reader, node)) {
        http.method = method;
    }
    if let Some(node) = table.get("headers") {
        http.headers = headers(reader, node);
    }
    if let Some(body) = table.get("body").and_then(|node| reader.text(node, "body")) {
        body.clone_into(&mut http.body);
    }
    http.tls = table.get("tls").and_then(|node| reader.bool(node, "tls")).unwrap_or(false);
    path.map(|_| http)
}

fn path<'a>(reader: &mut Reader<'_>, node: &'a Node) -> Option<&'a str> {
    let path = reader.text(node, "http")?;
    if rules::is_http_path(path) {
        return Some(path);
    }
    let hint = if path.contains("://") {
        "the address is that of the service's port: write what follows it"
    } else {
        "for example `http: /health`"
    };
    reader.expected(node, "http", "a path that begins with `/`", hint)
}

fn method(reader: &mut Reader<'_>, node: &Node) -> Option<String> {
    let method = reader.text(node, "method")?.to_ascii_uppercase();
    if rules::is_http_token(&method) {
        Some(method)
    } else {
        reader.expected(node, "method", "a method such as `HEAD`", "")
    }
}

fn headers(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, String> {
    let entries = pairs(reader, node, "headers", "write `headers: {host: shop.example}`");
    if entries.len() > HEADERS_PER_CHECK {
        let most = HEADERS_PER_CHECK;
        reader.fault(node.at, format!("{} headers, at most {most}", entries.len()), "");
        return BTreeMap::new();
    }
    let mut headers = BTreeMap::new();
    for (key, value) in entries {
        let (Some(name), Some(text)) = (reader.text(key, "headers"), reader.text(value, "headers")) else {
            continue;
        };
        if !rules::is_http_token(name) || !rules::is_http_value(text) {
            reader.fault(
                key.at,
                format!("{} is no header of HTTP", quote(name)),
                "for example `host: shop.example`",
            );
        }
        headers.insert(name.to_ascii_lowercase(), text.to_owned());
    }
    headers
}

fn script(reader: &mut Reader<'_>, node: &Node) -> Option<Vec<String>> {
    const HINT: &str = "write `script: [/usr/bin/check, --fast]`, or `[sh, -c, \"a line | for a shell\"]`";
    let before = reader.count();
    let mut words = Vec::new();
    for item in files::entries(reader, node, "script", ARGS_PER_TASK, HINT) {
        let Some(text) = reader.text(item, "script") else { continue };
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
        words.push(text.to_owned());
    }
    if words.first().is_none_or(String::is_empty) && reader.count() == before {
        reader.fault(node.at, "`script` names no program", HINT);
    }
    Some(words)
}

fn check_restart(reader: &mut Reader<'_>, node: &Node) -> CheckRestart {
    let usual = CheckRestart::default();
    let table = Table::read(reader, node, &[Level::CheckRestart], "check_restart");
    let grace = table.get("grace").and_then(|node| reader.duration(node, "grace", Duration::ZERO));
    CheckRestart {
        limit: in_a_row(reader, &table, "limit", usual.limit),
        grace: grace.unwrap_or(usual.grace),
    }
}
