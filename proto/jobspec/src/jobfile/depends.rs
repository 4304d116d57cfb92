//! Dependencies: `depends_on` between groups, and `after` between tasks.

use proto::model::{After, Condition, Dependency};

use super::emit::{YamlWriter, in_flow};
use super::keys::Shape::{Name, Section};
use super::keys::{Level, keys};
use super::syntax::{Syntax, keyword, name};
use super::table::{Table, list, one_or_many};
use crate::validate::DEPENDS_HINT;
use crate::yaml::{Node, Reader, Value, describe_node, did_you_mean, one_of};

keys!(DEPENDENCY_KEYS: Level::Dependency => Dependency {
    group: name().optional(), "The group to wait for (default: all groups of `job`)";
    job: name().optional(), "Another job in the same namespace (default: this job)";
    condition: Syntax::scalar(keyword(&Condition::WORDS).shape, condition, |it| it.as_str().to_owned()),
        "The state that all allocations of the dependency must reach (default: `started`)";
});

keys!(AFTER_KEYS: Level::After => () {
    task(manual): Name, "The task to wait for";
    condition(manual): keyword(&Condition::WORDS).shape,
        "The state that the task must reach (default: `started`)";
});

const DEPENDENCY: Dependency = Dependency { job: None, group: None, condition: Condition::Started };
const AFTER_HINT: &str = "write `after: [db]`, or `after: [{task: db, condition: healthy}]`";

pub(super) fn depends_on() -> Syntax<Vec<Dependency>> {
    let entry = Name.or(Section(Level::Dependency));
    Syntax::custom(entry.clone().list().or(entry), dependencies, |out, key, all: &[Dependency]| {
        out.list_of(key, all, render_dependency);
    })
}

/// Writes one dependency of a Compose file as a job file has it.
fn from_compose(service: &Node, settings: &Node) -> String {
    let condition = match settings.entry("condition").and_then(|(_, value)| value.as_text()) {
        Some("service_healthy" | "healthy") => "healthy",
        Some("service_completed_successfully" | "completed") => "completed",
        _ => "started",
    };
    format!("{{group: {}, condition: {condition}}}", in_flow(service.as_text().unwrap_or_default()))
}

fn dependencies(reader: &mut Reader<'_>, node: &Node) -> Vec<Dependency> {
    match &node.value {
        Value::Map(pairs) if pairs.is_empty() => Vec::new(),
        // The form of docker-compose: `{db: {condition: service_healthy}}`.
        Value::Map(pairs) if pairs.iter().all(|(_, value)| value.is_map()) => {
            let rewritten: Vec<String> =
                pairs.iter().take(20).map(|(key, value)| from_compose(key, value)).collect();
            let hint = format!("write `depends_on: [{}]`", rewritten.join(", "));
            reader.error(node.at, "`depends_on` is a mapping of names, expected a list", hint);
            Vec::new()
        }
        _ => one_or_many(reader, node, dependency),
    }
}

fn dependency(reader: &mut Reader<'_>, node: &Node) -> Option<Dependency> {
    match &node.value {
        Value::Text { .. } => Some(Dependency { group: Some(reader.name(node, "group")?), ..DEPENDENCY }),
        Value::Map(_) => {
            let before = reader.error_count();
            let dependency = DEPENDENCY_KEYS.decode_node(reader, node, "a dependency", DEPENDENCY);
            (reader.error_count() == before).then_some(dependency)
        }
        _ => {
            let message =
                format!("an entry of `depends_on` is {}, expected a name or a mapping", describe_node(node));
            reader.error(node.at, message, DEPENDS_HINT);
            None
        }
    }
}

fn condition(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Condition> {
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
        return reader.expected(node, key, &expected, &did_you_mean(ours));
    }
    reader.keyword(node, key, &Condition::WORDS)
}

pub(super) fn after(reader: &mut Reader<'_>, node: &Node) -> Vec<After> {
    list(reader, node, "after", AFTER_HINT, after_entry)
}

fn after_entry(reader: &mut Reader<'_>, node: &Node) -> Option<After> {
    match &node.value {
        Value::Text { .. } => Some(After { task: reader.name(node, "task")?, condition: Default::default() }),
        Value::Map(_) => {
            let table = Table::read(reader, node, &[Level::After], "an entry of `after`");
            let condition = table.get("condition").and_then(|node| condition(reader, node, "condition"));
            let task = table.require(reader, "task", "the entry has no `task`", AFTER_HINT)?;
            Some(After { task: reader.name(task, "task")?, condition: condition.unwrap_or_default() })
        }
        _ => reader.expected(node, "after", "the name of a task, or a mapping", AFTER_HINT),
    }
}

/// Refuses `after` in the short form, which has only one task.
pub(super) fn reject_after(reader: &mut Reader<'_>, table: &Table<'_>) {
    if table.get_set("after").is_some() {
        let hint = "use `depends_on` to wait for another group or job";
        let message = "`after` refers to other tasks of the group, but the group has only one task";
        reader.error(table.key_at("after"), message, hint);
    }
}

fn render_dependency(out: &mut YamlWriter, dependency: &Dependency) {
    match (&dependency.job, &dependency.group) {
        (None, Some(group)) if !out.should_write(dependency.condition != DEPENDENCY.condition) => {
            out.item(group)
        }
        // Validation rejects a dependency without a job and a group.
        (None, None) => {}
        _ => out.nested_item(|out| {
            DEPENDENCY_KEYS.print_keys(out, &["job", "group", "condition"], dependency, &DEPENDENCY);
        }),
    }
}

pub(super) fn render_after(out: &mut YamlWriter, key: &str, after: &[After]) {
    out.list_of(key, after, |out, After { task, condition }| {
        if out.should_write(*condition != Condition::default()) {
            out.yaml_item(&format!("{{task: {task}, condition: {condition}}}"));
        } else {
            out.item(task);
        }
    });
}
