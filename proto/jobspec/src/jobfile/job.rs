//! The keys at the top of a job, and the three forms of a job file.

use std::collections::BTreeMap;

use proto::ids::JobKey;
use proto::model::{AlertKind, DEFAULT_NAMESPACE, Group, Job, JobAlerts, JobType, Placement, Update};

use super::emit::YamlWriter;
use super::keys::Shape::{Name, Section, Text};
use super::keys::{Level, keys, keywords};
use super::locate::Locator;
use super::syntax::{self, Syntax, boolean, integer};
use super::table::{Table, by_name};
use super::{group, networks, placement, runs, update, variables};
use crate::validate;
use crate::validate::{
    CONCURRENT_RUNS, GROUPS_HINT, GROUPS_PER_JOB, JOB_STORED_BYTES, PRIORITY, ValidationError,
};
use crate::yaml::{Mark, Node, Reader, list_items, pairs};

keys!(JOB_KEYS: Level::Job => Job {
    name(manual): Name, "The job name, unique within its namespace";
    namespace(key.namespace): syntax::name(), "The job's namespace (default: `default`)";
    type(manual): group::types(),
        "`service` runs indefinitely and is restarted even after exit code 0. `batch` runs until it exits with code 0. \
         `system` and `sysbatch` are their equivalents that run once on every node";
    priority: integer(PRIORITY), "Jobs with a higher priority are placed first (default: 50)";
    meta: Syntax::custom(Text.map(), meta, YamlWriter::map),
        "Metadata, available to tasks as `${meta.NAME}` and `MINIJOB_META_<NAME>`";
    alerts: Syntax::custom(Section(Level::Alerts), alerts, render_alerts).omit_default(),
        "Overrides the cluster's alert routing for this job";
    groups(manual): Section(Level::Group).map(),
        "Groups by name; each group is placed as a unit, `count` times";
    variables(manual): Section(Level::Variable).map(),
        "Variables for `${var.NAME}`, set with `--var NAME=VALUE` or `--var-file FILE`";
    colocate: boolean(), "Run all groups on one node, and move them to another node together";
    networks(manual): networks::networks().shape, "Docker networks that containers can join, by name";
    ..placement::PLACEMENT_KEYS;
    distinct(manual): Text,
        "A node attribute whose value must differ between the allocations of a group: `node`, `meta.rack`";
    update(manual): Section(Level::Update),
        "How a new version replaces the allocations of service and system groups";
    schedule: runs::schedule(),
        "Run the job periodically: a cron expression, `{cron: ...}` or `{every: ...}`";
    parameters: runs::parameters(),
        "Values that `minijob trigger` passes to a run, available to tasks as `MINIJOB_PARAM_<NAME>`";
    max_concurrent_runs: integer(CONCURRENT_RUNS).optional(),
        "Maximum number of runs at the same time (default: 10)";
});

keys!(ALERTS_KEYS: Level::Alerts => JobAlerts {
    channels(manual): Name.list().or(Name), "Send this job's alerts only to these channels";
    on(manual): keywords(AlertKind::NAMES).list().or(keywords(AlertKind::NAMES)),
        "Send only these kinds of alert";
    mute: boolean().omit_default(), "Send no notifications for this job";
});

/// The three ways to write a job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// `command` at the top: one group and one task, both named after the job.
    Short,
    /// `tasks` at the top: one group named after the job.
    Tasks,
    /// `groups` at the top.
    Full,
}

/// Decodes and validates a job. Also returns the position of its name. The result is only meaningful if no
/// error was reported.
pub(super) fn job(reader: &mut Reader<'_>, node: &Node) -> (Job, Mark) {
    let before = reader.error_count();
    reader.file_bytes = 0;
    let filled = variables::substitute(reader, node);
    let node = filled.as_ref().unwrap_or(node);
    let form = form(node);
    let levels: &[Level] = match form {
        Form::Short => &[Level::Job, Level::Group, Level::Task],
        Form::Tasks => &[Level::Job, Level::Group],
        Form::Full => &[Level::Job],
    };
    let table = Table::read(reader, node, levels, "a job");
    let default = default_job(name(reader, &table));
    let mut job = JOB_KEYS.decode(reader, &table, default);
    job.kind = table.keyword(reader, "type", &JobType::WORDS).unwrap_or(default_kind(&job));
    let name = job.key.name.clone();
    let mut shared = Placement::default();
    let mut violations = Vec::new();
    job.groups = if form == Form::Full {
        shared = placement::placement(reader, &table);
        violations = validate::job_placement(&shared);
        if !violations.is_empty() {
            shared = Placement::default();
        }
        groups(reader, &table, &job, &shared)
    } else {
        let tasks = if form == Form::Short { group::Tasks::Only(&name) } else { group::Tasks::Named };
        let group = group::group(reader, &table, job.kind, &job, Update::default(), &tasks);
        BTreeMap::from([(name.clone(), Box::new(group))])
    };
    // A dependency may name a group of its own job together with that job.
    for dependency in job.groups.values_mut().flat_map(|group| &mut group.depends_on) {
        dependency.job.take_if(|job| dependency.group.is_some() && *job == name);
    }
    let at = table.get("name").map_or(table.at, |node| node.at);
    match validate::validate(&job) {
        Err(ValidationError::Violations(found)) => violations.extend(found),
        Err(ValidationError::TooLarge(size)) if reader.error_count() == before => {
            let message =
                format!("the job is too large: {size} bytes when encoded (limit {JOB_STORED_BYTES})");
            reader.error(at, message, "split it into several jobs, or shorten `args`, `env` and `files`");
        }
        Err(ValidationError::TooLarge(_)) | Ok(()) => {}
    }
    Locator { root: node, form, inherited_constraints: shared.constraints.len() }.report(reader, violations);
    (job, at)
}

fn default_job(name: String) -> Job {
    Job::new(JobKey::new(DEFAULT_NAMESPACE, name), JobType::Service, [])
}

const fn default_kind(job: &Job) -> JobType {
    if job.has_runs() { JobType::Batch } else { JobType::Service }
}

fn form(node: &Node) -> Form {
    match (node.entry("groups"), node.entry("tasks")) {
        (Some(_), _) => Form::Full,
        (None, Some(_)) => Form::Tasks,
        (None, None) => Form::Short,
    }
}

fn name(reader: &mut Reader<'_>, table: &Table<'_>) -> String {
    let node = table.require(reader, "name", "the job has no `name`", "for example `name: hello`");
    // Report a non-scalar value as an error in `name`, and a malformed one as an invalid job name.
    node.and_then(|node| reader.text(node, "name").and_then(|_| reader.name(node, "job"))).unwrap_or_default()
}

fn alerts(reader: &mut Reader<'_>, node: &Node) -> JobAlerts {
    let table = Table::read(reader, node, &[Level::Alerts], "alerts");
    let mut items = |key| table.get(key).and_then(|node| list_items(reader, node, key)).unwrap_or_default();
    let channels = items("channels");
    let on = items("on");
    let alerts = JobAlerts {
        channels: channels.into_iter().filter_map(|node| reader.name(node, "channel")).collect(),
        on: on.into_iter().filter_map(|node| reader.keyword(node, "on", AlertKind::WORDS)).collect(),
        mute: false,
    };
    ALERTS_KEYS.decode(reader, &table, alerts)
}

fn meta(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, String> {
    let entries = pairs(reader, node, "meta", "write `meta: {owner: shop}`");
    by_name(reader, entries, "meta", |reader, node, name| {
        Some(reader.text(node, name).unwrap_or_default().to_owned())
    })
}

fn groups(
    reader: &mut Reader<'_>,
    table: &Table<'_>,
    job: &Job,
    shared: &Placement,
) -> BTreeMap<String, Box<Group>> {
    let Some(node) = table.get("groups") else { return BTreeMap::new() };
    let update = table
        .get("update")
        .map(|node| update::UPDATE_KEYS.decode_node(reader, node, "update", Update::default()))
        .unwrap_or_default();
    let (mut groups, mut bytes) = (BTreeMap::new(), 0);
    for (name, value) in group::children(reader, node, "groups", GROUPS_PER_JOB, GROUPS_HINT) {
        let table = Table::read(reader, value, &[Level::Group], name);
        let kind = table.keyword(reader, "type", &JobType::WORDS).unwrap_or(job.kind);
        let mut group = group::group(reader, &table, kind, job, update, &group::Tasks::Named);
        // Once the job is too large, more copies would only use memory.
        if bytes <= JOB_STORED_BYTES {
            group.placement = placement::inherited(shared, group.placement, kind);
            bytes += validate::encoded_size(&group.placement);
        }
        groups.insert(name.to_owned(), Box::new(group));
    }
    networks::inherit(reader, table, &mut groups);
    reject_uninherited_keys(reader, table, &groups);
    groups
}

/// Reports the job-level keys that no group inherits, and that would therefore have no effect.
fn reject_uninherited_keys(reader: &mut Reader<'_>, job: &Table<'_>, groups: &BTreeMap<String, Box<Group>>) {
    let mut reject = |key: &str, skips: fn(JobType) -> bool, types: &str| {
        if job.get_set(key).is_some() && !groups.is_empty() && groups.values().all(|group| skips(group.kind))
        {
            let message = format!("`{key}` does not apply to any group of this job");
            let hint = format!("remove `{key}`; it applies only to {types} groups");
            reader.missing(job.key_at(key), message, hint);
        }
    };
    reject("update", JobType::is_batch, "`service` and `system`");
    for key in ["affinities", "spread", "distinct"] {
        reject(key, JobType::is_per_node, "`service` and `batch`");
    }
}

pub(super) fn render_full(out: &mut YamlWriter, job: &Job) {
    render_head(out, job);
    render_groups(out, job);
}

pub(super) fn render_brief(job: &Job) -> String {
    let mut out = YamlWriter::brief();
    render_head(&mut out, job);
    match job.groups.get(&job.key.name).filter(|group| job.groups.len() == 1 && group.kind == job.kind) {
        Some(group) => {
            let only =
                group.tasks.get(&job.key.name).filter(|it| group.tasks.len() == 1 && it.restart.is_none());
            group::render_group(&mut out, job, group, only.map(|task| &**task));
        }
        None => render_groups(&mut out, job),
    }
    out.finish()
}

fn render_head(out: &mut YamlWriter, job: &Job) {
    let default = default_job(String::new());
    out.text("name", &job.key.name);
    JOB_KEYS.print_keys(out, &["namespace"], job, &default);
    if out.should_write(job.kind != default_kind(job)) {
        out.yaml("type", job.kind.as_str());
    }
    let rest = ["priority", "schedule", "parameters", "max_concurrent_runs", "colocate", "meta", "alerts"];
    JOB_KEYS.print_keys(out, &rest, job, &default);
}

fn render_alerts(out: &mut YamlWriter, key: &str, alerts: &JobAlerts) {
    let kinds: Vec<&str> = alerts.on.iter().map(|kind| kind.as_str()).collect();
    let channels: Vec<&str> = alerts.channels.iter().map(String::as_str).collect();
    out.nested(key, |out| {
        for (key, items) in [("channels", channels), ("on", kinds)] {
            if !items.is_empty() {
                out.list_of(key, &items, |out, item| out.item(item));
            }
        }
        ALERTS_KEYS.print(out, alerts, &JobAlerts::default());
    });
}

fn render_groups(out: &mut YamlWriter, job: &Job) {
    out.map_of("groups", &job.groups, |out, name, group| {
        out.nested(name, |out| {
            if out.should_write(group.kind != job.kind) {
                out.yaml("type", group.kind.as_str());
            }
            group::render_group(out, job, group, None);
        });
    });
}
