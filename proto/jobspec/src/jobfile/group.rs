//! The keys of a group.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::model::{Condition, Group, Job, JobType, OnLoss, Restart, Task, Update};
use proto::units::show_duration;

use super::emit::{YamlWriter, keyword_for};
use super::keys::Shape::{Bool, Either, Keywords, List, Map, Name, Section, Text, Time};
use super::keys::{Key, Level, NONE, Shape, integer, key};
use super::scope::Scope;
use super::table::Table;
use super::{depends, files, networks, placement, ports, restart, services, task, update};
use crate::validate::{COUNT, TASKS_HINT, TASKS_PER_GROUP};
use crate::yaml::{Node, Reader, pairs};

pub(super) const TYPES: Shape = Keywords(&["service", "batch", "system", "sysbatch"]);
const DURATION_OR_NONE: Shape = Either(&Time, &NONE);
const DEPENDENCY: Shape = Either(&Name, &Section(Level::Dependency));
pub(super) const GROUP_KEYS: &[Key] = &[
    key("count", integer(COUNT), "The desired number of allocations (default: the current count, or 1)"),
    key("type", TYPES, "Overrides the job's `type` for this group"),
    key(
        "tasks",
        Map(&Section(Level::Task)),
        "Tasks by name; all tasks of an allocation run on the same node",
    ),
    key(
        "ports",
        Map(&Section(Level::Port)),
        "Ports on the node by name: `{}` for a dynamic port, `{static: 8080}` for a fixed one",
    ),
    key("restart", Section(Level::Restart), "How the agent restarts a task that exits"),
    key(
        "reschedule",
        Section(Level::Reschedule),
        "How an allocation is rescheduled after its restart attempts are exhausted",
    ),
    key("migrate", Section(Level::Migrate), "How allocations are migrated off a draining node"),
    key("volumes", Map(&Section(Level::Volume)), "Volumes that the tasks can mount, by name"),
    networks::NETWORKS,
    key("rerun", Bool, "Run a completed batch group again each time the job is submitted"),
    key(
        "max_run",
        DURATION_OR_NONE,
        "For batch jobs, the time after which an allocation is stopped and marked failed (default: `none`)",
    ),
    placement::CONSTRAINTS,
    placement::AFFINITIES,
    placement::SPREAD_OVER,
    placement::NODE,
    key(
        "distinct",
        Text,
        "A node attribute whose value must differ between allocations: `node`, `meta.rack`",
    ),
    key(
        "depends_on",
        Either(&List(&DEPENDENCY), &DEPENDENCY),
        "Groups of this or another job that must be started, healthy or completed before this group is placed",
    ),
    key(
        "disconnect",
        Section(Level::Disconnect),
        "What happens to an allocation while its node cannot reach the servers",
    ),
    key(
        "singleton",
        Bool,
        "Never run two copies of the allocation at once; a disconnected node stops it after `disconnect.stop_after`, or after 10s by default",
    ),
    key("services", List(&Section(Level::Service)), "The group's services and their health checks"),
    key(
        "update",
        Section(Level::Update),
        "How a new version replaces the allocations; overrides the job's `update` key by key",
    ),
    key(
        "shutdown_delay",
        Time,
        "Time between service deregistration and the stop signal (default: 20s with Traefik tags and start first, otherwise 0s)",
    ),
];

pub(super) const DISCONNECT_KEYS: &[Key] = &[
    key(
        "stop_after",
        DURATION_OR_NONE,
        "Stop the allocation after its node has been disconnected this long (3s to 1h); it is not replaced earlier",
    ),
    key(
        "replace",
        Bool,
        "Replace the allocations of a lost node; with `false`, a batch allocation runs at most once (default: true, but false for runs)",
    ),
    key(
        "on_return",
        Keywords(&["keep_replacement", "keep_original"]),
        "Which copy of a service keeps running when its lost node returns (default: keep_replacement)",
    ),
];

/// Where a group's tasks are defined in the file.
pub(super) enum Tasks<'a> {
    /// Under `tasks`.
    Named,
    /// The short form: the group's own table defines a single task with this name.
    Only(&'a str),
}

/// Decodes a group from a table that may also hold the keys of other levels.
pub(super) fn group(
    reader: &mut Reader<'_>,
    table: &Table<'_>,
    kind: JobType,
    job: &Job,
    job_update: Update,
    tasks: &Tasks<'_>,
) -> Group {
    let ports = table.get("ports").map(|node| ports::ports(reader, node)).unwrap_or_default();
    let (default_restart, default_reschedule) = restart::defaults(job, kind);
    let restart = table.get("restart").map(|node| restart::restart(reader, node, default_restart));
    let reschedule =
        table.get("reschedule").map(|node| restart::reschedule(reader, node, default_reschedule));
    let scope = Scope { job, ports: &ports };
    let tasks = match tasks {
        Tasks::Only(name) => {
            depends::reject_after(reader, table);
            BTreeMap::from([((*name).to_owned(), Box::new(task::task(reader, table, &scope)))])
        }
        Tasks::Named => named_tasks(reader, table, &scope, default_restart),
    };
    let (stop_after, on_loss) =
        table.get("disconnect").map_or((None, default_on_loss(job)), |node| disconnect(reader, node, job));
    let mut group = Group {
        kind,
        count: table.integer(reader, "count", COUNT).unwrap_or(1),
        keeps_count: table.get("count").is_none() && !kind.is_per_node() && !job.has_runs(),
        tasks,
        ports,
        restart: restart.unwrap_or(default_restart),
        reschedule: reschedule.unwrap_or(default_reschedule),
        volumes: table.get("volumes").map(|node| files::volumes(reader, node)).unwrap_or_default(),
        networks: networks::networks(reader, table),
        rerun: table.flag(reader, "rerun"),
        max_run: table.get_set("max_run").and_then(|_| table.duration(reader, "max_run")),
        placement: placement::placement(reader, table),
        depends_on: table.get("depends_on").map(|node| depends::depends_on(reader, node)).unwrap_or_default(),
        update: update::group_update(reader, table, kind, job_update),
        migrate: update::migrate(reader, table, kind),
        stop_after,
        on_loss,
        singleton: table.flag(reader, "singleton"),
        services: Vec::new(),
        shutdown_delay: table.duration(reader, "shutdown_delay"),
    };
    // The defaults of a service depend on the tasks and the ports.
    group.services =
        table.get("services").map(|node| services::services(reader, node, &group)).unwrap_or_default();
    group
}

/// A run is not replaced unless the job asks for that.
const fn default_on_loss(job: &Job) -> OnLoss {
    if job.has_runs() { OnLoss::Wait } else { OnLoss::KeepReplacement }
}

/// Decodes `disconnect` into the fence timeout and the policy for lost allocations.
fn disconnect(reader: &mut Reader<'_>, node: &Node, job: &Job) -> (Option<Duration>, OnLoss) {
    let table = Table::read(reader, node, &[Level::Disconnect], "disconnect");
    let stop_after = table.get_set("stop_after").and_then(|_| table.duration(reader, "stop_after"));
    let on_return = table.keyword(reader, "on_return", &OnLoss::ON_RETURN);
    if table.bool(reader, "replace").unwrap_or(!job.has_runs()) {
        return (stop_after, on_return.unwrap_or_default());
    }
    if on_return.is_some() {
        let message = "`on_return` has no effect with `replace: false`, because there is no replacement";
        reader.error(table.key_at("on_return"), message.to_owned(), "remove one of the two keys");
    }
    (stop_after, OnLoss::Wait)
}

fn named_tasks(
    reader: &mut Reader<'_>,
    table: &Table<'_>,
    scope: &Scope<'_>,
    default_restart: Restart,
) -> BTreeMap<String, Box<Task>> {
    let Some(node) = table.get("tasks") else {
        table.report_missing(reader, "tasks", "the group has no `tasks`", TASKS_HINT);
        return BTreeMap::new();
    };
    let mut tasks = BTreeMap::new();
    for (name, value) in children(reader, node, "tasks", TASKS_PER_GROUP, TASKS_HINT) {
        let table = Table::read(reader, value, &[Level::Task], name);
        let mut task = task::task(reader, &table, scope);
        task.restart = table.get_set("restart").map(|node| restart::restart(reader, node, default_restart));
        task.after = table.get("after").map(|node| depends::after(reader, node)).unwrap_or_default();
        tasks.insert(name.to_owned(), Box::new(task));
    }
    tasks
}

/// Returns the entries of `groups` or `tasks`. If there are more than `max`, reports an error and returns
/// none.
pub(super) fn children<'n>(
    reader: &mut Reader<'_>,
    node: &'n Node,
    key: &str,
    max: usize,
    hint: &str,
) -> Vec<(&'n str, &'n Node)> {
    let entries = pairs(reader, node, key, hint);
    if entries.len() > max {
        reader.error(node.at, format!("too many {key}: {} (limit {max})", entries.len()), "");
        return Vec::new();
    }
    entries.into_iter().filter_map(|(name, value)| Some((reader.text(name, key)?, value))).collect()
}

pub(super) fn render_group(out: &mut YamlWriter, job: &Job, group: &Group) {
    render_count(out, job, group);
    render_shared_keys(out, job, group);
    out.open(4, "tasks");
    for (name, task) in &group.tasks {
        out.open(6, name);
        task::render_task(out, task);
        render_sibling_keys(out, task, &restart::defaults(job, group.kind).0);
    }
}

fn render_sibling_keys(out: &mut YamlWriter, task: &Task, default_restart: &Restart) {
    match &task.restart {
        Some(own) if own == default_restart => out.yaml(8, "restart", "{}"),
        Some(own) => restart::render_restart(out, 8, own, default_restart),
        None => out.comment(8, "restart: inherited from the group"),
    }
    out.open_list(8, "after", task.after.is_empty());
    for after in &task.after {
        let condition = after.condition.as_str();
        match after.condition == Condition::default() && !out.should_write(false) {
            true => out.item(10, &after.task),
            false => out.yaml_item(10, &format!("{{task: {}, condition: {condition}}}", after.task)),
        }
    }
}

pub(super) fn render_count(out: &mut YamlWriter, job: &Job, group: &Group) {
    if group.keeps_count {
        out.comment(4, "count: the current count, or 1 for a new group");
    } else if !group.kind.is_per_node() && out.should_write(!job.has_runs()) {
        out.yaml(4, "count", &group.count.to_string());
    }
}

pub(super) fn render_shared_keys(out: &mut YamlWriter, job: &Job, group: &Group) {
    out.open_map(4, "ports", group.ports.is_empty());
    for (name, port) in &group.ports {
        out.yaml(6, name, &ports::render_port(port));
    }
    services::render_services(out, group);
    match group.shutdown_delay {
        Some(delay) => out.yaml(4, "shutdown_delay", &show_duration(delay)),
        None => out.comment(4, &format!("shutdown_delay: {}", show_duration(group.default_shutdown_delay()))),
    }
    files::render_volumes(out, &group.volumes);
    networks::render_networks(out, &group.networks);
    out.flag(4, "rerun", group.rerun);
    let max_run = group.max_run.map_or_else(|| "none".to_owned(), show_duration);
    if out.should_write(group.max_run.is_some()) {
        out.yaml(4, "max_run", &max_run);
    }
    placement::render_placement(out, &group.placement);
    depends::render_depends_on(out, &group.depends_on);
    let (default_restart, default_reschedule) = restart::defaults(job, group.kind);
    restart::render_restart(out, 4, &group.restart, &default_restart);
    restart::render_reschedule(out, &group.reschedule, &default_reschedule);
    update::render_update(out, group);
    update::render_migrate(out, group);
    render_disconnect(out, job, group);
    out.flag(4, "singleton", group.singleton);
}

fn render_disconnect(out: &mut YamlWriter, job: &Job, group: &Group) {
    if !out.should_write(group.stop_after.is_some() || group.on_loss != default_on_loss(job)) {
        return;
    }
    out.open(4, "disconnect");
    if out.should_write(group.stop_after.is_some()) {
        out.yaml(6, "stop_after", &group.stop_after.map_or_else(|| "none".to_owned(), show_duration));
    }
    let is_replaced = group.on_loss != OnLoss::Wait;
    if out.should_write(is_replaced == job.has_runs()) {
        out.yaml(6, "replace", &is_replaced.to_string());
    }
    if is_replaced && out.should_write(group.on_loss != OnLoss::default()) {
        out.yaml(6, "on_return", keyword_for(&OnLoss::ON_RETURN, &group.on_loss));
    }
}
