//! The keys of a group.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::model::{Condition, Group, JobType, Migrate, Task};
use proto::units::show_duration;

use super::emit::Lines;
use super::keys::Shape::{Bool, Either, List, Map, Name, Section, Text, Time, Words};
use super::keys::{Key, Level, NONE, Shape, key, later_unless, later_within, whole};
use super::names::Scope;
use super::table::Table;
use super::{depends, files, placement, ports, restart, services, task};
use crate::validate::{COUNT, MAX_PARALLEL, TASKS_HINT, TASKS_PER_GROUP};
use crate::yaml::{Node, Reader, pairs};

pub(super) const TYPES: Shape = Words(&["service", "batch", "system", "sysbatch"]);
pub(super) const ROLLOUT: &str =
    "a new version replaces the old one step by step, the next when all others are healthy";
const FENCES: &str = "a lost node's work is replaced when its lease has run out";
const DURATION_OR_NONE: Shape = Either(&Time, &NONE);
const DEPENDENCY: Shape = Either(&Name, &Section(Level::Dependency));
pub(super) const GROUP_KEYS: &[Key] = &[
    key("count", whole(COUNT), "How many allocations are wanted; 1 if it is not written"),
    key("type", TYPES, "The `type` of this group alone, where it is not that of its job"),
    key("tasks", Map(&Section(Level::Task)), "Tasks by name: one program each, all on one node"),
    key(
        "ports",
        Map(&Section(Level::Port)),
        "Ports of the node by name: `{}` for one that is free, `{static: 8080}` for this one",
    ),
    key("restart", Section(Level::Restart), "What the node does after an end"),
    key("reschedule", Section(Level::Reschedule), "What the servers do when the node has given up"),
    key("migrate", Section(Level::Migrate), "How its allocations leave a node that is drained"),
    key("volumes", Map(&Section(Level::Volume)), "Places of the node that tasks may mount, by name"),
    key(
        "max_run",
        DURATION_OR_NONE,
        "Batch jobs: after this long the allocation is stopped and has failed; `none` if it is not written",
    ),
    placement::CONSTRAINTS,
    placement::AFFINITIES,
    placement::SPREAD_OVER,
    placement::NODE,
    key("distinct", Text, "A fact of which no two allocations have the same value: `node`, `meta.rack`"),
    key(
        "depends_on",
        Either(&List(&DEPENDENCY), &DEPENDENCY),
        "Groups, of this job or another, that must have started, be healthy or be completed before it is placed",
    ),
    key(
        "disconnect",
        Section(Level::Disconnect),
        "What becomes of an allocation while its node cannot reach the servers",
    ),
    key(
        "singleton",
        Bool,
        "Whether its one allocation must never run twice: the fence is `disconnect.stop_after`, or the lease of a node",
    ),
    key(
        "services",
        List(&Section(Level::Service)),
        "What it offers, and the checks by which that is known to be well",
    ),
    later_within("update", Level::Update, ROLLOUT),
    key(
        "shutdown_delay",
        Time,
        "Between the end of its entries in registries and the stop signal; 0s if it is not written",
    ),
];

pub(super) const MIGRATE_KEYS: &[Key] = &[
    key("max_parallel", whole(MAX_PARALLEL), "How many move at once; 1 if it is not written"),
    key(
        "min_healthy_time",
        Time,
        "How long a replacement must run before the one that it replaces ends; 5s if it is not written",
    ),
    key(
        "healthy_deadline",
        Time,
        "How long a replacement may take for that before another one is tried; 5m if it is not written",
    ),
];

pub(super) const DISCONNECT_KEYS: &[Key] = &[
    key(
        "stop_after",
        DURATION_OR_NONE,
        "The fence, 3s to 1h: so long after its node has reached the servers last it is stopped, and only then replaced",
    ),
    later_unless("replace", "true", FENCES),
    later_unless("on_return", "keep_replacement", FENCES),
];

pub(super) const UPDATE_KEYS: &[Key] = &[
    later_unless("order", "stop_first", ROLLOUT),
    later_unless("max_parallel", "1", ROLLOUT),
    later_unless("surge", "0", ROLLOUT),
    later_unless("health", "checks", ROLLOUT),
    later_unless("min_healthy_time", "5s", ROLLOUT),
    later_unless("healthy_deadline", "5m", ROLLOUT),
    later_unless("progress_deadline", "10m", ROLLOUT),
    later_unless("auto_revert", "true", ROLLOUT),
    later_unless("canary", "0", ROLLOUT),
    later_unless("auto_promote", "false", ROLLOUT),
];

/// Where the tasks of a group are described.
pub(super) enum Tasks<'a> {
    /// Under `tasks`.
    Named,
    /// In the group's own table: the short form, one task of this name.
    Only(&'a str),
}

/// Decodes a group from a table that may also hold the keys of other levels.
pub(super) fn group(
    reader: &mut Reader<'_>,
    table: &Table<'_>,
    kind: JobType,
    meta: &BTreeMap<String, String>,
    tasks: &Tasks<'_>,
) -> Group {
    let ports = table.get("ports").map(|node| ports::ports(reader, node)).unwrap_or_default();
    let restart = table.get("restart").map(|node| restart::restart(reader, node, kind));
    let reschedule = table.get("reschedule").map(|node| restart::reschedule(reader, node, kind));
    let scope = Scope { meta, ports: &ports };
    let tasks = match tasks {
        Tasks::Only(name) => {
            depends::refuse_after(reader, table);
            BTreeMap::from([((*name).to_owned(), Box::new(task::task(reader, table, &scope)))])
        }
        Tasks::Named => named_tasks(reader, table, &scope, kind),
    };
    let mut group = Group {
        kind,
        count: table.whole(reader, "count", COUNT).unwrap_or(1),
        tasks,
        ports,
        restart: restart.unwrap_or(restart::default_restart(kind)),
        reschedule: reschedule.unwrap_or(restart::default_reschedule(kind)),
        volumes: table.get("volumes").map(|node| files::volumes(reader, node)).unwrap_or_default(),
        max_run: table.written("max_run").and_then(|_| table.duration(reader, "max_run")),
        placement: placement::placement(reader, table),
        depends_on: table.get("depends_on").map(|node| depends::depends_on(reader, node)).unwrap_or_default(),
        migrate: table.get("migrate").map(|node| migrate(reader, node)).unwrap_or_default(),
        stop_after: table.get("disconnect").and_then(|node| stop_after(reader, node)),
        singleton: table.flag(reader, "singleton"),
        services: Vec::new(),
        shutdown_delay: table.duration(reader, "shutdown_delay").unwrap_or_default(),
    };
    // The defaults of a service depend on the tasks and the ports.
    group.services =
        table.get("services").map(|node| services::services(reader, node, &group)).unwrap_or_default();
    group
}

fn migrate(reader: &mut Reader<'_>, node: &Node) -> Migrate {
    let default = Migrate::default();
    let table = Table::read(reader, node, &[Level::Migrate], "migrate");
    Migrate {
        max_parallel: table.whole(reader, "max_parallel", MAX_PARALLEL).unwrap_or(default.max_parallel),
        min_healthy_time: table.duration(reader, "min_healthy_time").unwrap_or(default.min_healthy_time),
        healthy_deadline: table.duration(reader, "healthy_deadline").unwrap_or(default.healthy_deadline),
    }
}

fn stop_after(reader: &mut Reader<'_>, node: &Node) -> Option<Duration> {
    let table = Table::read(reader, node, &[Level::Disconnect], "disconnect");
    table.written("stop_after").and_then(|_| table.duration(reader, "stop_after"))
}

fn named_tasks(
    reader: &mut Reader<'_>,
    table: &Table<'_>,
    scope: &Scope<'_>,
    kind: JobType,
) -> BTreeMap<String, Box<Task>> {
    let Some(node) = table.get("tasks") else {
        table.lacks(reader, "tasks", "the group has no `tasks`", TASKS_HINT);
        return BTreeMap::new();
    };
    let mut tasks = BTreeMap::new();
    for (name, value) in children(reader, node, "tasks", TASKS_PER_GROUP, TASKS_HINT) {
        let table = Table::read(reader, value, &[Level::Task], name);
        let mut task = task::task(reader, &table, scope);
        task.restart = table.written("restart").map(|node| restart::restart(reader, node, kind));
        task.after = table.get("after").map(|node| depends::after(reader, node)).unwrap_or_default();
        tasks.insert(name.to_owned(), Box::new(task));
    }
    tasks
}

/// Returns the entries of `groups` or `tasks`. Too many are refused before they are decoded.
pub(super) fn children<'n>(
    reader: &mut Reader<'_>,
    node: &'n Node,
    key: &str,
    max: usize,
    hint: &str,
) -> Vec<(&'n str, &'n Node)> {
    let entries = pairs(reader, node, key, hint);
    if entries.len() > max {
        reader.fault(node.at, format!("{} {key}, at most {max}", entries.len()), "");
        return Vec::new();
    }
    entries.into_iter().filter_map(|(name, value)| Some((reader.text(name, key)?, value))).collect()
}

pub(super) fn render_group(lines: &mut Lines, group: &Group) {
    render_count(lines, group);
    render_shared_keys(lines, group);
    lines.open(4, "tasks");
    for (name, task) in &group.tasks {
        lines.open(6, name);
        task::render_task(lines, task);
        render_sibling_keys(lines, task, group.kind);
    }
}

fn render_sibling_keys(lines: &mut Lines, task: &Task, kind: JobType) {
    match &task.restart {
        Some(own) if *own == restart::default_restart(kind) => lines.yaml(8, "restart", "{}"),
        Some(own) => restart::render_restart(lines, 8, own, &restart::default_restart(kind)),
        None => lines.remark(8, "restart: that of the group"),
    }
    lines.open_list(8, "after", task.after.is_empty());
    for after in &task.after {
        let condition = after.condition.word();
        match after.condition == Condition::default() && !lines.wants(false) {
            true => lines.item(10, &after.task),
            false => lines.yaml_item(10, &format!("{{task: {}, condition: {condition}}}", after.task)),
        }
    }
}

pub(super) fn render_count(lines: &mut Lines, group: &Group) {
    if !group.kind.is_per_node() && lines.wants(group.count != 1) {
        lines.yaml(4, "count", &group.count.to_string());
    }
}

pub(super) fn render_shared_keys(lines: &mut Lines, group: &Group) {
    lines.open_map(4, "ports", group.ports.is_empty());
    for (name, port) in &group.ports {
        lines.yaml(6, name, &ports::render_port(port));
    }
    services::render_services(lines, group);
    lines.duration(4, "shutdown_delay", group.shutdown_delay, Duration::ZERO);
    files::render_volumes(lines, &group.volumes);
    let max_run = group.max_run.map_or_else(|| "none".to_owned(), show_duration);
    if lines.wants(group.max_run.is_some()) {
        lines.yaml(4, "max_run", &max_run);
    }
    placement::render_placement(lines, &group.placement);
    depends::render_depends_on(lines, &group.depends_on);
    restart::render_restart(lines, 4, &group.restart, &restart::default_restart(group.kind));
    restart::render_reschedule(lines, &group.reschedule, &restart::default_reschedule(group.kind));
    render_migrate(lines, &group.migrate, &Migrate::default());
    if lines.wants(group.stop_after.is_some()) {
        lines.open(4, "disconnect");
        lines.yaml(6, "stop_after", &group.stop_after.map_or_else(|| "none".to_owned(), show_duration));
    }
    lines.flag(4, "singleton", group.singleton);
}

fn render_migrate(lines: &mut Lines, migrate: &Migrate, usual: &Migrate) {
    if !lines.wants(migrate != usual) {
        return;
    }
    lines.open(4, "migrate");
    lines.number(6, "max_parallel", migrate.max_parallel, usual.max_parallel);
    lines.duration(6, "min_healthy_time", migrate.min_healthy_time, usual.min_healthy_time);
    lines.duration(6, "healthy_deadline", migrate.healthy_deadline, usual.healthy_deadline);
}
