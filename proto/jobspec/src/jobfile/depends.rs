//! Dependencies: `depends_on` between groups, and `after` between tasks.

use proto::model::{After, Condition, Dependency};

use super::emit::YamlWriter;
use super::keys::Shape::{Keywords, Name};
use super::keys::{Key, Level, key};
use super::table::{Table, list, one_or_many};
use crate::validate::DEPENDS_HINT;
use crate::yaml::{Node, Reader, Value, describe_node, did_you_mean, one_of, quote};

pub(super) const DEPENDENCY_KEYS: &[Key] = &[
    key("group", Name, "The group to wait for (default: all groups of `job`)"),
    key("job", Name, "Another job in the same namespace (default: this job)"),
    key(
        "condition",
        Keywords(&["started", "healthy", "completed"]),
        "The state that all allocations of the dependency must reach (default: `started`)",
    ),
];

pub(super) const AFTER_KEYS: &[Key] = &[
    key("task", Name, "The task to wait for"),
    key(
        "condition",
        Keywords(&["started", "healthy", "completed"]),
        "The state that the task must reach (default: `started`)",
    ),
];

const AFTER_HINT: &str = "write `after: [db]`, or `after: [{task: db, condition: healthy}]`";

pub(super) fn depends_on(reader: &mut Reader<'_>, node: &Node) -> Vec<Dependency> {
    match &node.value {
        Value::Map(pairs) if pairs.is_empty() => Vec::new(),
        Value::Map(pairs) if is_compose_syntax(pairs) => {
            let first = pairs.first().map_or("db", |(key, _)| match &key.value {
                Value::Text { text, .. } => text.as_str(),
                _ => "db",
            });
            let hint = format!(
                "write `depends_on: [{{group: {}, condition: healthy}}]`",
                quote(first).trim_matches('`')
            );
            reader.error(node.at, "`depends_on` is a mapping of names, expected a list", hint);
            Vec::new()
        }
        _ => one_or_many(reader, node, dependency),
    }
}

/// Detects docker-compose's form: `{db: {condition: service_healthy}}`.
fn is_compose_syntax(pairs: &[(std::rc::Rc<Node>, std::rc::Rc<Node>)]) -> bool {
    pairs.iter().all(|(_, value)| matches!(value.value, Value::Map(_)))
}

fn dependency(reader: &mut Reader<'_>, node: &Node) -> Option<Dependency> {
    match &node.value {
        Value::Text { .. } => {
            let group = reader.name(node, "group")?;
            Some(Dependency { job: None, group: Some(group), condition: Condition::default() })
        }
        Value::Map(_) => {
            let before = reader.error_count();
            let table = Table::read(reader, node, &[Level::Dependency], "a dependency");
            let job = table.get("job").and_then(|node| reader.name(node, "job"));
            let group = table.get("group").and_then(|node| reader.name(node, "group"));
            let condition = table.get("condition").and_then(|node| condition(reader, node));
            let is_valid = reader.error_count() == before;
            is_valid.then_some(Dependency { job, group, condition: condition.unwrap_or_default() })
        }
        _ => {
            let message =
                format!("an entry of `depends_on` is {}, expected a name or a mapping", describe_node(node));
            reader.error(node.at, message, DEPENDS_HINT);
            None
        }
    }
}

fn condition(reader: &mut Reader<'_>, node: &Node) -> Option<Condition> {
    // Spellings from docker-compose and other tools, mapped to the ones to suggest.
    const SYNONYMS: [(&str, &str); 5] = [
        ("service_started", "started"),
        ("service_healthy", "healthy"),
        ("service_completed_successfully", "completed"),
        ("complete", "completed"),
        ("running", "started"),
    ];
    if let Value::Text { text, .. } = &node.value
        && let Some((_, ours)) = SYNONYMS.iter().find(|(foreign, _)| foreign == text)
    {
        let expected = one_of(Condition::WORDS.iter().map(|(word, _)| *word));
        return reader.expected(node, "condition", &expected, &did_you_mean(ours));
    }
    reader.keyword(node, "condition", &Condition::WORDS)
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
                table.report_missing(reader, "task", "the entry has no `task`", AFTER_HINT);
                return None;
            };
            Some(After { task: reader.name(task, "task")?, condition })
        }
        _ => reader.expected(node, "after", "the name of a task, or a mapping", AFTER_HINT),
    }
}

/// Refuses `after` in the short form, which has only one task.
pub(super) fn reject_after(reader: &mut Reader<'_>, table: &Table<'_>) {
    if table.get_set("after").is_some() {
        let hint = "use `depends_on` to wait for another group or job";
        reader.error(
            table.key_at("after"),
            "`after` refers to other tasks of the group, but the group has only one task",
            hint,
        );
    }
}

pub(super) fn render_depends_on(out: &mut YamlWriter, depends_on: &[Dependency]) {
    out.open_list(4, "depends_on", depends_on.is_empty());
    depends_on.iter().for_each(|one| render_dependency(out, one));
}

fn render_dependency(out: &mut YamlWriter, dependency: &Dependency) {
    let is_non_default = dependency.condition != Condition::default();
    match (&dependency.job, &dependency.group) {
        (None, Some(group)) if !out.should_write(is_non_default) => return out.item(6, group),
        (None, Some(group)) => out.item_entry(6, "group", group),
        (Some(job), group) => {
            out.item_entry(6, "job", job);
            group.iter().for_each(|group| out.text(8, "group", group));
        }
        // Validation rejects a dependency without a job and a group.
        (None, None) => return,
    }
    if out.should_write(is_non_default) {
        out.yaml(8, "condition", dependency.condition.as_str());
    }
}
