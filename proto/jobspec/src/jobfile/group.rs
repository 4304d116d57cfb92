//! The keys of a group.

use std::collections::{BTreeMap, BTreeSet};

use proto::model::{Group, Interval, Job, JobType, OnLoss, Reschedule, Restart, Task, Update};
use proto::units::show_duration;

use super::emit::{YamlWriter, keyword_for};
use super::keys::Shape::{Bool, Section, Text};
use super::keys::{Level, Shape, keys, keywords};
use super::scope::Scope;
use super::syntax::{Syntax, boolean, duration, integer, keyword};
use super::table::{Table, strings};
use super::{
    depends, files, networks, placement, ports, primary, restart, routes, services, short_forms, task, update,
};
use crate::validate::{COUNT, TASKS_HINT, TASKS_PER_GROUP};
use crate::yaml::{Node, Reader, pairs};

keys!(GROUP_KEYS: Level::Group => Group {
    count: integer(COUNT), "The desired number of allocations (default: the current count, or 1)";
    type(manual): types(), "Overrides the job's `type` for this group";
    tasks(manual): Section(Level::Task).map(),
        "Tasks by name; all tasks of an allocation run on the same node";
    ports: Syntax::custom(Section(Level::Port).map().or(Text.list()), ports::ports, ports::render_ports),
        "Ports on the node by name: `{}` for a dynamic port, `{static: 8080}` for a fixed one";
    routes: routes::routes(), "The domain names and paths under which the ingress nodes serve the group";
    restart(manual): Section(Level::Restart), "How the agent restarts a task that exits";
    reschedule(manual): Section(Level::Reschedule),
        "How an allocation is rescheduled after its restart attempts are exhausted";
    migrate(manual): Section(Level::Migrate), "How allocations are migrated off a draining node";
    volumes: files::volumes(), "Volumes that the tasks can mount, by name";
    networks: networks::networks(), "Docker networks that containers can join, by name";
    rerun: boolean(), "Run a completed batch group again each time the job is submitted or one of its secrets changes";
    max_run: duration().or_none(),
        "For batch jobs, the time after which an allocation is stopped and marked failed (default: `none`)";
    ..placement::PLACEMENT_KEYS;
    distinct(manual): Text,
        "A node attribute whose value must differ between allocations: `node`, `meta.rack`";
    depends_on: depends::depends_on(),
        "Groups of this or another job that must be started, healthy or completed before this group is placed";
    disconnect(manual): Section(Level::Disconnect),
        "What happens to an allocation while its node cannot reach the servers";
    singleton: boolean(),
        "Never run two copies of the allocation at once; a disconnected node stops it after `disconnect.stop_after`, or after 10s by default";
    services(manual): Section(Level::Service).list(), "The group's services and their health checks";
    primary(manual): Section(Level::Primary),
        "A check that passes only on the primary; the group's name and routes lead to that copy";
    update(manual): Section(Level::Update),
        "How a new version replaces the allocations; overrides the job's `update` key by key";
    shutdown_delay: duration().optional(),
        "Time between service deregistration and the stop signal (default: 20s with Traefik tags and start first, otherwise 0s)";
    drain_timeout: duration().or_comment("10s"),
        "How long a stop waits for the connections that were opened through the group's name (default: 10s)";
    allow_from(access.allow_from): namespaces(), "Other namespaces whose jobs may connect to the group by its name";
    private(access.private): boolean(),
        "Let the other jobs of the namespace connect only to the ports that the group publishes";
});

keys!(DISCONNECT_KEYS: Level::Disconnect => Group {
    stop_after: duration().or_none(),
        "Stop the allocation after its node has been disconnected this long (3s to 1h); it is not replaced earlier";
    replace(manual): Bool,
        "Replace the allocations of a lost node; with `false`, a batch allocation runs at most once (default: true, but false for runs)";
    on_return(manual): keyword(&OnLoss::ON_RETURN).shape,
        "Which copy of a service keeps running when its lost node returns (default: keep_replacement)";
});

pub(super) fn types() -> Shape {
    keywords(&JobType::ALL.map(JobType::as_str))
}

fn namespaces() -> Syntax<BTreeSet<String>> {
    Syntax::new(
        Shape::Name.list(),
        |reader, node, key| {
            Some(strings(reader, node, key, "write `allow_from: [staging]`").into_iter().collect())
        },
        |out, key, names: &BTreeSet<String>| out.list(key, &names.iter().cloned().collect::<Vec<_>>()),
    )
}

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
    let default = default_group(job, kind);
    let mut group = GROUP_KEYS.decode(reader, table, default.clone());
    group.keeps_count = table.get("count").is_none() && !kind.is_per_node() && !job.has_runs();
    if let Some(node) = table.get("restart") {
        group.restart = restart::restart(reader, node, default.restart);
    }
    if let Some(node) = table.get("reschedule") {
        group.reschedule = restart::reschedule(reader, node, default.reschedule);
    }
    let scope = Scope { job, ports: &group.ports };
    group.tasks = match tasks {
        Tasks::Only(name) => {
            depends::reject_after(reader, table);
            BTreeMap::from([((*name).to_owned(), Box::new(task::task(reader, table, &scope)))])
        }
        Tasks::Named => named_tasks(reader, table, &scope, default.restart),
    };
    if let Some(node) = table.get("volumes") {
        short_forms::add_volumes(reader, node, &job.key, &mut group);
    }
    if let Some(node) = table.get("disconnect") {
        group = disconnect(reader, node, job, group);
    }
    group.placement = placement::placement(reader, table);
    update::policies(reader, table, job_update, &mut group);
    // The defaults of a service depend on the tasks and the ports.
    group.services =
        table.get("services").map(|node| services::services(reader, node, &group)).unwrap_or_default();
    group.primary = table.get_set("primary").and_then(|node| primary::primary(reader, node, &group));
    group
}

/// Returns a group without tasks. A run is neither retried nor replaced unless the job asks for that.
fn default_group(job: &Job, kind: JobType) -> Group {
    let mut group = Group::new(kind, []);
    if job.has_runs() {
        group.restart = Restart { attempts: Some(0), interval: Interval::Forever, ..Restart::BATCH };
        group.reschedule = Reschedule { attempts: Some(0), ..Reschedule::BATCH };
        group.on_loss = OnLoss::Wait;
    }
    group
}

/// Decodes `disconnect` into the fence timeout and the policy for lost allocations.
fn disconnect(reader: &mut Reader<'_>, node: &Node, job: &Job, group: Group) -> Group {
    let table = Table::read(reader, node, &[Level::Disconnect], "disconnect");
    let on_return = table.keyword(reader, "on_return", &OnLoss::ON_RETURN);
    let is_replaced = table.bool(reader, "replace").unwrap_or(!job.has_runs());
    if on_return.is_some() && !is_replaced {
        let message = "`on_return` has no effect with `replace: false`, because there is no replacement";
        reader.error(table.key_at("on_return"), message.to_owned(), "remove one of the two keys");
    }
    let on_loss = if is_replaced { on_return.unwrap_or_default() } else { OnLoss::Wait };
    DISCONNECT_KEYS.decode(reader, &table, Group { on_loss, ..group })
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
    if !reader.check_count(node.at, key, entries.len(), max, "") {
        return Vec::new();
    }
    entries.into_iter().filter_map(|(name, value)| Some((reader.text(name, key)?, value))).collect()
}

/// Writes a group. With `only_task`, writes the short form, in which the task's keys follow `count`.
pub(super) fn render_group(out: &mut YamlWriter, job: &Job, group: &Group, only_task: Option<&Task>) {
    let default = default_group(job, group.kind);
    let print = |out: &mut YamlWriter, keys: &[&str]| GROUP_KEYS.print_keys(out, keys, group, &default);
    if group.keeps_count {
        out.comment("count: the current count, or 1 for a new group");
    } else if !group.kind.is_per_node() && out.should_write(!job.has_runs()) {
        out.yaml("count", &group.count.to_string());
    }
    if let Some(task) = only_task {
        task::render_task(out, task);
    }
    print(out, &["ports", "routes"]);
    if out.should_write(!group.services.is_empty()) {
        out.list_of("services", &group.services, |out, service| {
            out.nested_item(|out| services::render_service(out, group, service));
        });
    }
    if let Some(check) = &group.primary {
        out.nested("primary", |out| primary::render(out, group, check));
    }
    if group.shutdown_delay.is_none() {
        out.comment(&format!("shutdown_delay: {}", show_duration(group.default_shutdown_delay())));
    }
    print(out, &["shutdown_delay"]);
    if !group.kind.is_batch() {
        print(out, &["drain_timeout", "allow_from", "private"]);
    }
    print(out, &["volumes", "networks", "rerun", "max_run"]);
    placement::render_placement(out, &group.placement);
    print(out, &["depends_on"]);
    restart::render_restart(out, &group.restart, &default.restart);
    restart::render_reschedule(out, &group.reschedule, &default.reschedule);
    update::render_policies(out, group);
    if out.should_write(group.stop_after.is_some() || group.on_loss != default.on_loss) {
        out.nested("disconnect", |out| render_disconnect(out, group, &default));
    }
    print(out, &["singleton"]);
    if only_task.is_none() {
        out.map_of("tasks", &group.tasks, |out, name, task| {
            out.nested(name, |out| render_named_task(out, task, &default.restart));
        });
    }
}

fn render_named_task(out: &mut YamlWriter, task: &Task, default_restart: &Restart) {
    task::render_task(out, task);
    match &task.restart {
        Some(own) if own == default_restart => out.yaml("restart", "{}"),
        Some(own) => restart::render_restart(out, own, default_restart),
        None => out.comment("restart: inherited from the group"),
    }
    task::TASK_KEYS.print_keys(out, &["after"], task, &Task::new(""));
}

fn render_disconnect(out: &mut YamlWriter, group: &Group, default: &Group) {
    DISCONNECT_KEYS.print(out, group, default);
    let is_replaced = group.on_loss != OnLoss::Wait;
    boolean().print(out, "replace", &is_replaced, &(default.on_loss != OnLoss::Wait));
    if is_replaced && out.should_write(group.on_loss != OnLoss::default()) {
        out.yaml("on_return", keyword_for(&OnLoss::ON_RETURN, &group.on_loss));
    }
}
