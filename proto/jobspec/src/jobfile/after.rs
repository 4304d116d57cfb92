//! What a task has beside siblings that it would not have alone: `after`, and a `restart` of its own.

use std::collections::BTreeMap;

use proto::model::{After, JobType, Task, after};

use super::depends::condition;
use super::files::entries;
use super::keys::Level;
use super::table::Table;
use super::{confine, restart};
use crate::validate::TASKS_PER_GROUP;
use crate::yaml::{Mark, Node, Reader, Value};

const HINT: &str = "write `after: [db]`, or `after: [{task: db, condition: healthy}]`";

/// Reads both into a task of several.
pub(super) fn read(reader: &mut Reader<'_>, table: &Table<'_>, kind: JobType, task: &mut Task) {
    task.restart = confine::written(table, "restart").map(|node| restart::restart(reader, node, kind));
    let Some(node) = table.get("after") else { return };
    for item in entries(reader, node, "after", TASKS_PER_GROUP, HINT) {
        task.after.extend(one(reader, item));
    }
}

fn one(reader: &mut Reader<'_>, node: &Node) -> Option<After> {
    match &node.value {
        Value::Text { .. } => Some(After { task: reader.name(node, "task")?, condition: Default::default() }),
        Value::Map(_) => {
            let table = Table::read(reader, node, &[Level::After], "an entry of `after`");
            let condition =
                table.get("condition").and_then(|node| condition(reader, node)).unwrap_or_default();
            let Some(task) = table.get("task") else {
                table.lacks(reader, "task", "the entry has no `task`", HINT);
                return None;
            };
            Some(After { task: reader.name(task, "task")?, condition })
        }
        _ => reader.expected(node, "after", "the name of a task, or a mapping", HINT),
    }
}

/// Notes what makes no sense once all tasks are known; `places` says where each waits.
pub(super) fn check(
    reader: &mut Reader<'_>,
    tasks: &BTreeMap<String, Box<Task>>,
    places: &BTreeMap<String, Mark>,
) {
    for (name, message, hint) in after::faults(tasks) {
        if let Some(at) = places.get(&name) {
            // It may stand in the part that could not be read.
            reader.missing(*at, message, hint);
        }
    }
}

/// Notes it where there is one task, which has nobody to wait for.
pub(super) fn none(reader: &mut Reader<'_>, table: &Table<'_>) {
    if confine::written(table, "after").is_some() {
        let hint = "another group or job that it waits for goes to `depends_on`";
        reader.fault(
            table.key_at("after"),
            "`after` names tasks of the same group, and this is the only one",
            hint,
        );
    }
}
