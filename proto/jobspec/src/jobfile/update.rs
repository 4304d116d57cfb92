//! The `update` and `migrate` policies, which control how allocations are replaced.

use proto::model::{Group, JobType, Migrate, OnCrash, Order, Update};

use super::emit::{YamlWriter, keyword_for};
use super::keys::Shape::{Bool, Keywords, Time};
use super::keys::{Key, Level, integer, key};
use super::table::Table;
use crate::validate::update::inapplicable;
use crate::validate::{COUNT, MAX_PARALLEL};
use crate::yaml::{Node, Reader};

pub(super) const UPDATE_KEYS: &[Key] = &[
    key(
        "order",
        Keywords(&["start_first", "stop_first"]),
        "Whether a replacement starts before or after the old allocation stops (default: `start_first` where both can run at once)",
    ),
    key("max_parallel", integer(MAX_PARALLEL), "Number of allocations to replace at once (default: 1)"),
    key(
        "min_healthy_time",
        Time,
        "How long a new allocation must be healthy before it counts as updated (default: 10s)",
    ),
    key(
        "healthy_deadline",
        Time,
        "How long a new allocation may take to become healthy before the deployment fails (default: 5m)",
    ),
    key(
        "progress_deadline",
        Time,
        "How long the deployment may go without replacing an allocation before it fails (default: 10m)",
    ),
    key(
        "auto_revert",
        Bool,
        "Roll a failed deployment back (default: true, unless the new version has run on a writable volume)",
    ),
    key(
        "canary",
        integer(COUNT),
        "Number of new allocations that run beside the old ones until the deployment is promoted (default: 0)",
    ),
    key("auto_promote", Bool, "Promote the deployment as soon as all canaries are healthy"),
    key(
        "on_crash",
        Keywords(&["fail", "restart"]),
        "Whether a crash of the new version fails the deployment at once, or follows the restart policy until `healthy_deadline` (default: `fail`)",
    ),
];

pub(super) const MIGRATE_KEYS: &[Key] = &[
    key("max_parallel", integer(MAX_PARALLEL), "Number of allocations to migrate at once (default: 1)"),
    key(
        "min_healthy_time",
        Time,
        "How long a replacement must be healthy before its migration is complete (default: 5s)",
    ),
    key(
        "healthy_deadline",
        Time,
        "How long a replacement may take to become healthy before another one is tried (default: 5m)",
    ),
];

/// Decodes the `update` of a job or a group. Omitted keys keep their values from `inherited`.
pub(super) fn update(reader: &mut Reader<'_>, node: &Node, inherited: Update) -> Update {
    let table = Table::read(reader, node, &[Level::Update], "update");
    Update {
        order: table.keyword(reader, "order", &Order::WORDS).or(inherited.order),
        max_parallel: table.integer(reader, "max_parallel", MAX_PARALLEL).unwrap_or(inherited.max_parallel),
        min_healthy_time: table.duration(reader, "min_healthy_time").unwrap_or(inherited.min_healthy_time),
        healthy_deadline: table.duration(reader, "healthy_deadline").unwrap_or(inherited.healthy_deadline),
        progress_deadline: table.duration(reader, "progress_deadline").unwrap_or(inherited.progress_deadline),
        auto_revert: table.bool(reader, "auto_revert").or(inherited.auto_revert),
        canary: table.integer(reader, "canary", COUNT).unwrap_or(inherited.canary),
        auto_promote: table.bool(reader, "auto_promote").unwrap_or(inherited.auto_promote),
        on_crash: table.keyword(reader, "on_crash", &OnCrash::WORDS).unwrap_or(inherited.on_crash),
    }
}

/// Decodes the `update` of a group, given the job's. Batch groups do not inherit it.
pub(super) fn group_update(
    reader: &mut Reader<'_>,
    group: &Table<'_>,
    kind: JobType,
    of_job: Update,
) -> Update {
    let inherited = if kind.is_batch() { Update::default() } else { of_job };
    applicable(reader, group, "update", kind).map_or(inherited, |node| update(reader, node, inherited))
}

pub(super) fn migrate(reader: &mut Reader<'_>, group: &Table<'_>, kind: JobType) -> Migrate {
    let default = Migrate::default();
    let Some(node) = applicable(reader, group, "migrate", kind) else { return default };
    let table = Table::read(reader, node, &[Level::Migrate], "migrate");
    Migrate {
        max_parallel: table.integer(reader, "max_parallel", MAX_PARALLEL).unwrap_or(default.max_parallel),
        min_healthy_time: table.duration(reader, "min_healthy_time").unwrap_or(default.min_healthy_time),
        healthy_deadline: table.duration(reader, "healthy_deadline").unwrap_or(default.healthy_deadline),
    }
}

/// Returns the value of `key`, or reports it if the group's type has no such policy. Validation cannot report a
/// policy that only spells out defaults, because the model does not record whether it was written.
fn applicable<'n>(reader: &mut Reader<'_>, group: &Table<'n>, key: &str, kind: JobType) -> Option<&'n Node> {
    let node = group.get(key)?;
    let Some((message, hint)) = inapplicable(key, kind) else { return Some(node) };
    reader.error(group.key_at(key), message, hint);
    None
}

pub(super) fn render_update(out: &mut YamlWriter, group: &Group) {
    let (update, default) = (&group.update, Update::default());
    if inapplicable("update", group.kind).is_some() || !out.should_write(*update != default) {
        return;
    }
    out.open(4, "update");
    match update.order {
        Some(order) => out.yaml(6, "order", order.as_str()),
        None if group.stop_first_reason().is_some() => out.comment(6, "order: stop_first"),
        None => out.comment(6, "order: start_first if a node can take the replacement, or else stop_first"),
    }
    out.number(6, "max_parallel", update.max_parallel, default.max_parallel);
    out.duration(6, "min_healthy_time", update.min_healthy_time, default.min_healthy_time);
    out.duration(6, "healthy_deadline", update.healthy_deadline, default.healthy_deadline);
    out.duration(6, "progress_deadline", update.progress_deadline, default.progress_deadline);
    match update.auto_revert {
        Some(auto_revert) => out.bool(6, "auto_revert", auto_revert),
        None => out.comment(6, "auto_revert: true, unless the new version has run on a writable volume"),
    }
    out.number(6, "canary", update.canary, default.canary);
    out.flag(6, "auto_promote", update.auto_promote);
    if out.should_write(update.on_crash != default.on_crash) {
        out.yaml(6, "on_crash", keyword_for(&OnCrash::WORDS, &update.on_crash));
    }
}

pub(super) fn render_migrate(out: &mut YamlWriter, group: &Group) {
    let (migrate, default) = (&group.migrate, Migrate::default());
    if inapplicable("migrate", group.kind).is_some() || !out.should_write(*migrate != default) {
        return;
    }
    out.open(4, "migrate");
    out.number(6, "max_parallel", migrate.max_parallel, default.max_parallel);
    out.duration(6, "min_healthy_time", migrate.min_healthy_time, default.min_healthy_time);
    out.duration(6, "healthy_deadline", migrate.healthy_deadline, default.healthy_deadline);
}
