//! The `update` and `migrate` policies, which control how allocations are replaced.

use proto::model::{Group, JobType, Migrate, OnCrash, Order, Update};

use super::emit::YamlWriter;
use super::keys::{Level, keys};
use super::syntax::{boolean, duration, integer, keyword};
use super::table::Table;
use crate::validate::update::inapplicable;
use crate::validate::{COUNT, MAX_PARALLEL};
use crate::yaml::{Node, Reader};

keys!(UPDATE_KEYS: Level::Update => Update {
    order: keyword(&Order::WORDS).optional(),
        "Whether a replacement starts before or after the old allocation stops (default: `start_first` where both can run at once)";
    max_parallel: integer(MAX_PARALLEL), "Number of allocations to replace at once (default: 1)";
    min_healthy_time: duration(),
        "How long a new allocation must be healthy before it counts as updated (default: 10s)";
    healthy_deadline: duration(),
        "How long a new allocation may take to become healthy before the deployment fails (default: 5m)";
    progress_deadline: duration(),
        "How long the deployment may go without replacing an allocation before it fails (default: 10m)";
    auto_revert: boolean().or_comment("true, unless the new version has run on a writable volume"),
        "Roll a failed deployment back (default: true, unless the new version has run on a writable volume)";
    canary: integer(COUNT),
        "Number of new allocations that run beside the old ones until the deployment is promoted (default: 0)";
    auto_promote: boolean(), "Promote the deployment as soon as all canaries are healthy";
    on_crash: keyword(&OnCrash::WORDS),
        "Whether a crash of the new version fails the deployment at once, or follows the restart policy until `crash_deadline` (default: `fail`)";
    crash_deadline: duration().optional(),
        "With `on_crash: restart`, how long a new allocation may keep crashing while its dependencies are healthy (default: `healthy_deadline`)";
});

keys!(MIGRATE_KEYS: Level::Migrate => Migrate {
    max_parallel: integer(MAX_PARALLEL), "Number of allocations to migrate at once (default: 1)";
    min_healthy_time: duration(),
        "How long a replacement must be healthy before its migration is complete (default: 5s)";
    healthy_deadline: duration(),
        "How long a replacement may take to become healthy before another one is tried (default: 5m)";
});

/// Decodes the `update` and `migrate` of a group. Omitted keys of `update` keep the job's values, except in a batch
/// group.
pub(super) fn policies(reader: &mut Reader<'_>, table: &Table<'_>, of_job: Update, group: &mut Group) {
    if !group.kind.is_batch() {
        group.update = of_job;
    }
    if let Some(node) = applicable(reader, table, "update", group.kind) {
        group.update = UPDATE_KEYS.decode_node(reader, node, "update", group.update);
        // A group that turns `on_crash: restart` off has no way to unset the job's `crash_deadline`.
        if of_job.on_crash == OnCrash::Restart && group.update.on_crash == OnCrash::Fail {
            group.update.crash_deadline.take_if(|deadline| Some(*deadline) == of_job.crash_deadline);
        }
    }
    if let Some(node) = applicable(reader, table, "migrate", group.kind) {
        group.migrate = MIGRATE_KEYS.decode_node(reader, node, "migrate", group.migrate);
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

pub(super) fn render_policies(out: &mut YamlWriter, group: &Group) {
    if inapplicable("update", group.kind).is_none() && out.should_write(group.update != Update::default()) {
        out.nested("update", |out| {
            match group.update.order {
                Some(_) => {}
                None if group.stop_first_reason().is_some() => out.comment("order: stop_first"),
                None => {
                    out.comment("order: start_first if a node can take the replacement, or else stop_first")
                }
            }
            UPDATE_KEYS.print(out, &group.update, &Update::default());
        });
    }
    if inapplicable("migrate", group.kind).is_none() && out.should_write(group.migrate != Migrate::default())
    {
        out.nested("migrate", |out| MIGRATE_KEYS.print(out, &group.migrate, &Migrate::default()));
    }
}
