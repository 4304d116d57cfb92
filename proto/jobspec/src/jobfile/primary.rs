//! The `primary` check of a group.

use proto::model::{Group, Probe, RoleCheck};

use super::emit::YamlWriter;
use super::keys::Shape::{Bool, Name, Text};
use super::keys::{Level, keys};
use super::services;
use super::syntax::duration;
use super::table::Table;
use crate::yaml::{Node, Reader};

keys!(PRIMARY_KEYS: Level::Primary => RoleCheck {
    http(manual): Text, "The path to request; the primary answers with status 200 to 299";
    tcp(manual): Bool, "Only the primary accepts a connection on the port";
    grpc(manual): Text, "The gRPC service that only the primary reports as serving";
    script(manual): Text.list(), "A program and its arguments, run in the task; it exits with code 0 on the primary";
    port(manual): Name, "The group's port to check (default: the only port)";
    task(manual): Name, "The task to check; required if ambiguous";
    interval: duration(), "Time between checks, at least 100ms (default: 500ms, or 1s for a script)";
    timeout: duration(), "Time after which a check has no result; that demotes no primary (default: 2s)";
    ..services::HTTP_KEYS;
});

const PROBES: [&str; 4] = ["http", "tcp", "grpc", "script"];
const HINT: &str = "write `primary: {http: /primary, port: api}` or `primary: {script: [PROGRAM, ARGS..]}`";

/// Decodes the check of a group whose tasks and ports are known.
pub(super) fn primary(reader: &mut Reader<'_>, node: &Node, group: &Group) -> Option<Box<RoleCheck>> {
    if !node.is_map() {
        return reader.expected(node, "primary", "a mapping", HINT);
    }

    let table = Table::read(reader, node, &[Level::Primary], "primary");
    if PROBES.iter().filter(|key| table.get(key).is_some()).count() != 1 {
        reader.missing(table.at, "`primary` needs exactly one of `http`, `tcp`, `grpc` and `script`", HINT);
        return None;
    }
    let probe = services::probe(reader, &table)?;

    let has_default_port = group.ports.len() == 1 && !matches!(probe, Probe::Script(_));
    let port = match table.get_set("port") {
        Some(node) => reader.name(node, "port"),
        None if has_default_port => group.ports.keys().next().cloned(),
        None => None,
    };
    let task = services::task(reader, &table, group, port.as_deref(), "`primary`")?;

    Some(Box::new(PRIMARY_KEYS.decode(reader, &table, RoleCheck::new(probe, task, port))))
}

pub(super) fn render(out: &mut YamlWriter, group: &Group, check: &RoleCheck) {
    services::render_probe(out, &check.probe);
    if let Some(port) = &check.port {
        out.text("port", port);
    }
    if out.should_write(group.default_service_task(check.port.as_deref()) != Some(&check.task)) {
        out.text("task", &check.task);
    }
    PRIMARY_KEYS.print(out, check, &RoleCheck::new(check.probe.clone(), String::new(), None));
}
