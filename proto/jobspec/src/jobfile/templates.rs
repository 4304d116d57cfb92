//! The `templates` of a task.

use std::time::Duration;

use proto::model::{OnChange, TaskFile, Template};

use super::emit::Lines;
use super::keys::Shape::{Either, List, Mode, Section, Text, Time, Words};
use super::keys::{Key, Level, key};
use super::table::{Table, tables, texts};
use super::{files, paths, signal, variables};
use crate::validate::RELOAD_HINT;
use crate::yaml::{Node, Reader, Value};

pub(super) const TEMPLATE_KEYS: &[Key] = &[
    key("to", Text, "Where, relative to the task's directory; a container finds that at `/minijob/task`"),
    key("content", Text, "What it is made of, in Jinja's language"),
    key("from", Text, "The file that has that, relative to the job file; at most 256KiB"),
    key("mode", Mode, "Permission bits in octal; 0644 if it is not written"),
    key(
        "on_change",
        Either(&Words(&["restart", "none"]), &Section(Level::OnChange)),
        "What follows when it would read otherwise; `restart` if it is not written: one allocation after another",
    ),
    key("quiet", Time, "Changes within this time are one; 1s if it is not written"),
    key(
        "splay",
        Time,
        "Up to this much later, each allocation at a moment of its own; 0s if it is not written",
    ),
];

pub(super) const ON_CHANGE_KEYS: &[Key] = &[
    key("signal", Text, "The file changes, and the task gets this signal"),
    key("reload", List(&Text), "The file changes, and this program runs beside the task"),
];

pub(super) fn templates(reader: &mut Reader<'_>, node: &Node) -> Vec<Template> {
    const HINT: &str = "write `templates: [{to: web.conf, from: web.conf.j2}]`";
    tables(reader, node, "templates", Level::Template, HINT, |reader, table| {
        let to = table.require(reader, "to", "the template has no `to`", "for example `to: web.conf`");
        Some(Template {
            to: to.and_then(|node| paths::literal(reader, node, "to")).unwrap_or_default(),
            source: source(reader, table).unwrap_or_default(),
            mode: table
                .get("mode")
                .and_then(|node| files::mode(reader, node))
                .unwrap_or(TaskFile::DEFAULT_MODE),
            on_change: table.get("on_change").map(|node| on_change(reader, node)).unwrap_or_default(),
            quiet: table.duration(reader, "quiet").unwrap_or(Template::DEFAULT_QUIET),
            splay: table.duration(reader, "splay").unwrap_or_default(),
        })
    })
}

fn source(reader: &mut Reader<'_>, table: &Table<'_>) -> Option<String> {
    let content = files::file_content(reader, table)?;
    let node = table.get("content").or(table.get("from"))?;
    String::from_utf8(content.into())
        .inspect_err(|_| reader.fault(node.at, "the template is not UTF-8", ""))
        .ok()
}

fn on_change(reader: &mut Reader<'_>, node: &Node) -> OnChange {
    const WORDS: [(&str, OnChange); 2] = [("restart", OnChange::Restart), ("none", OnChange::Nothing)];
    if let Value::Text { text, .. } = &node.value {
        let known = WORDS.iter().find(|(word, _)| word == text);
        return known.map(|(_, meaning)| meaning.clone()).unwrap_or_else(|| {
            let what = "`restart`, `none`, `{signal: SIGHUP}` or `{reload: [PROGRAM, ARGS..]}`";
            reader.expected(node, "on_change", what, "").unwrap_or_default()
        });
    }
    let table = Table::read(reader, node, &[Level::OnChange], "on_change");
    match (table.get("signal"), table.get("reload")) {
        (Some(_), Some(_)) => {
            reader.fault(table.key_at("reload"), "`on_change` has `signal` and `reload`", "one of both");
            OnChange::default()
        }
        (Some(node), None) => {
            signal::signal(reader, node, "signal").map(OnChange::Signal).unwrap_or_default()
        }
        (None, Some(node)) => OnChange::Reload(texts(reader, node, "reload", RELOAD_HINT)),
        (None, None) => {
            table.lacks(reader, "signal", "`on_change` has neither `signal` nor `reload`", "");
            OnChange::default()
        }
    }
}

pub(super) fn render_templates(lines: &mut Lines, templates: &[Template]) {
    lines.open_list(8, "templates", templates.is_empty());
    for template in templates {
        lines.first_text(10, "to", &template.to);
        if lines.wants(template.mode != TaskFile::DEFAULT_MODE) {
            lines.yaml(12, "mode", &format!("0{:03o}", template.mode));
        }
        lines.text(12, "content", &variables::escaped(&template.source));
        render_on_change(lines, &template.on_change);
        lines.duration(12, "quiet", template.quiet, Template::DEFAULT_QUIET);
        lines.duration(12, "splay", template.splay, Duration::ZERO);
    }
}

fn render_on_change(lines: &mut Lines, on_change: &OnChange) {
    match on_change {
        OnChange::Restart if !lines.wants(false) => {}
        OnChange::Restart => lines.yaml(12, "on_change", "restart"),
        OnChange::Nothing => lines.yaml(12, "on_change", "none"),
        OnChange::Signal(number) => {
            lines.yaml(12, "on_change", &format!("{{signal: {}}}", signal::show(*number)));
        }
        OnChange::Reload(words) => {
            lines.open(12, "on_change");
            lines.list(14, "reload", words);
        }
    }
}
