//! Dependencies: `depends_on` between groups, and `after` between tasks.

use proto::model::{After, Condition, Dependency};

use super::emit::Lines;
use super::keys::Shape::{Name, Words};
use super::keys::{Key, Level, key};
use super::table::{Table, list, one_or_many};
use crate::validate::DEPENDS_HINT;
use crate::yaml::{Node, Reader, Value, did_you_mean, one_of, quote, shown};

pub(super) const DEPENDENCY_KEYS: &[Key] = &[
    key("group", Name, "The group; all groups of `job` if it is not written"),
    key("job", Name, "Another job of the namespace; this one if it is not written"),
    key(
        "condition",
        Words(&["started", "healthy", "completed"]),
        "What all of its allocations must be; `started` if it is not written",
    ),
];

pub(super) const AFTER_KEYS: &[Key] = &[
    key("task", Name, "The other task"),
    key(
        "condition",
        Words(&["started", "healthy", "completed"]),
        "What must be so of it; `started` if it is not written",
    ),
];

const AFTER_HINT: &str = "write `after: [db]`, or `after: [{task: db, condition: healthy}]`";

pub(super) fn depends_on(reader: &mut Reader<'_>, node: &Node) -> Vec<Dependency> {
    match &node.value {
        Value::Map(pairs) if pairs.is_empty() => Vec::new(),
        Value::Map(pairs) if is_of_compose(pairs) => {
            let first = pairs.first().map_or("db", |(key, _)| match &key.value {
                Value::Text { text, .. } => text.as_str(),
                _ => "db",
            });
            let hint = format!(
                "write `depends_on: [{{group: {}, condition: healthy}}]`",
                quote(first).trim_matches('`')
            );
            reader.fault(node.at, "`depends_on` is a mapping of names, expected a list", hint);
            Vec::new()
        }
        _ => one_or_many(reader, node, dependency),
    }
}

/// `{db: {condition: service_healthy}}`, as docker-compose has it.
fn is_of_compose(pairs: &[(std::rc::Rc<Node>, std::rc::Rc<Node>)]) -> bool {
    pairs.iter().all(|(_, value)| matches!(value.value, Value::Map(_)))
}

fn dependency(reader: &mut Reader<'_>, node: &Node) -> Option<Dependency> {
    match &node.value {
        Value::Text { .. } => {
            let group = reader.name(node, "group")?;
            Some(Dependency { job: None, group: Some(group), condition: Condition::default() })
        }
        Value::Map(_) => {
            let before = reader.count();
            let table = Table::read(reader, node, &[Level::Dependency], "a dependency");
            let job = table.get("job").and_then(|node| reader.name(node, "job"));
            let group = table.get("group").and_then(|node| reader.name(node, "group"));
            let condition = table.get("condition").and_then(|node| condition(reader, node));
            let whole = reader.count() == before;
            whole.then_some(Dependency { job, group, condition: condition.unwrap_or_default() })
        }
        _ => {
            let message =
                format!("an entry of `depends_on` is {}, expected a name or a mapping", shown(node));
            reader.fault(node.at, message, DEPENDS_HINT);
            None
        }
    }
}

fn condition(reader: &mut Reader<'_>, node: &Node) -> Option<Condition> {
    // As docker-compose has them, and its users write them.
    const FOREIGN: [(&str, &str); 5] = [
        ("service_started", "started"),
        ("service_healthy", "healthy"),
        ("service_completed_successfully", "completed"),
        ("complete", "completed"),
        ("running", "started"),
    ];
    if let Value::Text { text, .. } = &node.value
        && let Some((_, ours)) = FOREIGN.iter().find(|(foreign, _)| foreign == text)
    {
        let what = one_of(Condition::WORDS.iter().map(|(word, _)| *word));
        return reader.expected(node, "condition", &what, &did_you_mean(ours));
    }
    reader.word(node, "condition", &Condition::WORDS)
}

pub(super) fn after(reader: &mut Reader<'_>, node: &Node) -> Vec<After> {
    list(reader, node, "after", AFTER_HINT, after_entry)
}

fn after_entry(reader: &mut Reader<'_>, node: &Node) -> Option<After> {
    match &node.value {
        Value::Text { .. } => Some(After { task: reader.name(node, "task")?, condition: Default::default() }),
        Value::Map(_) => {
            let table = Table::read(reader, node, &[Level::After], "an entry of `after`");
            let condition =
                table.get("condition").and_then(|node| condition(reader, node)).unwrap_or_default();
            let Some(task) = table.get("task") else {
                table.lacks(reader, "task", "the entry has no `task`", AFTER_HINT);
                return None;
            };
            Some(After { task: reader.name(task, "task")?, condition })
        }
        _ => reader.expected(node, "after", "the name of a task, or a mapping", AFTER_HINT),
    }
}

/// Refuses `after` in the short form, which has only one task.
pub(super) fn refuse_after(reader: &mut Reader<'_>, table: &Table<'_>) {
    if table.written("after").is_some() {
        let hint = "another group or job that it waits for goes to `depends_on`";
        reader.fault(
            table.key_at("after"),
            "`after` names tasks of the same group, and this is the only one",
            hint,
        );
    }
}

pub(super) fn render_depends_on(lines: &mut Lines, depends_on: &[Dependency]) {
    lines.open_list(4, "depends_on", depends_on.is_empty());
    depends_on.iter().for_each(|one| render_dependency(lines, one));
}

fn render_dependency(lines: &mut Lines, dependency: &Dependency) {
    let is_special = dependency.condition != Condition::default();
    match (&dependency.job, &dependency.group) {
        (None, Some(group)) if !lines.wants(is_special) => return lines.item(6, group),
        (None, Some(group)) => lines.first_text(6, "group", group),
        (Some(job), group) => {
            lines.first_text(6, "job", job);
            group.iter().for_each(|group| lines.text(8, "group", group));
        }
        // No file says so.
        (None, None) => return,
    }
    if lines.wants(is_special) {
        lines.yaml(8, "condition", dependency.condition.word());
    }
}
