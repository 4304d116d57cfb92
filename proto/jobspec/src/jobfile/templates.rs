//! The `templates` of a task.

use std::time::Duration;

use proto::model::{OnChange, TaskFile, Template};

use super::emit::YamlWriter;
use super::keys::Shape::{Either, Keywords, List, Mode, Section, Text, Time};
use super::keys::{Key, Level, key};
use super::table::{Table, strings, tables};
use super::{files, paths, signal, variables};
use crate::validate::RELOAD_HINT;
use crate::yaml::{Node, Reader, Value};

pub(super) const TEMPLATE_KEYS: &[Key] = &[
    key(
        "to",
        Text,
        "The destination, relative to the task directory, which is `/minijob/task` in a container",
    ),
    key("content", Text, "The template source, in Jinja syntax"),
    key("from", Text, "A file with the template source, relative to the job file; at most 256KiB"),
    key("mode", Mode, "Permission bits in octal (default: 0644)"),
    key(
        "on_change",
        Either(&Keywords(&["restart", "none"]), &Section(Level::OnChange)),
        "What to do when the rendered output changes (default: `restart`, one allocation at a time)",
    ),
    key("debounce", Time, "Changes within this time are combined into one (default: 1s)"),
    key("splay", Time, "Maximum additional delay, different for each allocation (default: 0s)"),
];

pub(super) const ON_CHANGE_KEYS: &[Key] = &[
    key("signal", Text, "Update the file and send this signal to the task"),
    key("reload", List(&Text), "Update the file and run this command alongside the task"),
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
            debounce: table.duration(reader, "debounce").unwrap_or(Template::DEFAULT_DEBOUNCE),
            splay: table.duration(reader, "splay").unwrap_or_default(),
        })
    })
}

fn source(reader: &mut Reader<'_>, table: &Table<'_>) -> Option<String> {
    let content = files::file_content(reader, table)?;
    let node = table.get("content").or(table.get("from"))?;
    String::from_utf8(content.into())
        .inspect_err(|_| reader.error(node.at, "the template is not UTF-8", ""))
        .ok()
}

fn on_change(reader: &mut Reader<'_>, node: &Node) -> OnChange {
    const WORDS: [(&str, OnChange); 2] = [("restart", OnChange::Restart), ("none", OnChange::Nothing)];
    if let Value::Text { text, .. } = &node.value {
        let known = WORDS.iter().find(|(word, _)| word == text);
        return known.map(|(_, meaning)| meaning.clone()).unwrap_or_else(|| {
            let expected = "`restart`, `none`, `{signal: SIGHUP}` or `{reload: [PROGRAM, ARGS..]}`";
            reader.expected(node, "on_change", expected, "").unwrap_or_default()
        });
    }
    let table = Table::read(reader, node, &[Level::OnChange], "on_change");
    match (table.get("signal"), table.get("reload")) {
        (Some(_), Some(_)) => {
            reader.error(
                table.key_at("reload"),
                "`signal` and `reload` are mutually exclusive",
                "remove one of them",
            );
            OnChange::default()
        }
        (Some(node), None) => {
            signal::signal(reader, node, "signal").map(OnChange::Signal).unwrap_or_default()
        }
        (None, Some(node)) => OnChange::Reload(strings(reader, node, "reload", RELOAD_HINT)),
        (None, None) => {
            table.report_missing(reader, "signal", "`on_change` has neither `signal` nor `reload`", "");
            OnChange::default()
        }
    }
}

pub(super) fn render_templates(out: &mut YamlWriter, templates: &[Template]) {
    out.open_list(8, "templates", templates.is_empty());
    for template in templates {
        out.item_entry(10, "to", &template.to);
        if out.should_write(template.mode != TaskFile::DEFAULT_MODE) {
            out.yaml(12, "mode", &format!("0{:03o}", template.mode));
        }
        out.text(12, "content", &variables::escape(&template.source));
        render_on_change(out, &template.on_change);
        out.duration(12, "debounce", template.debounce, Template::DEFAULT_DEBOUNCE);
        out.duration(12, "splay", template.splay, Duration::ZERO);
    }
}

fn render_on_change(out: &mut YamlWriter, on_change: &OnChange) {
    match on_change {
        OnChange::Restart if !out.should_write(false) => {}
        OnChange::Restart => out.yaml(12, "on_change", "restart"),
        OnChange::Nothing => out.yaml(12, "on_change", "none"),
        OnChange::Signal(number) => {
            out.yaml(12, "on_change", &format!("{{signal: {}}}", signal::show(*number)));
        }
        OnChange::Reload(words) => {
            out.open(12, "on_change");
            out.list(14, "reload", words);
        }
    }
}
