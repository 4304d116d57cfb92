//! The `templates` of a task.

use std::time::Duration;

use proto::model::{OnChange, TaskFile, Template};

use super::emit::YamlWriter;
use super::keys::Shape::{Bool, Section, Text};
use super::keys::{Level, keys, keywords};
use super::syntax::{Syntax, custom_sections, duration, string};
use super::table::{Table, strings};
use super::{files, paths, signal, variables};
use crate::validate::RELOAD_HINT;
use crate::yaml::{Node, Reader};

keys!(TEMPLATE_KEYS: Level::Template => Template {
    to: string(paths::literal).optional(),
        "The destination, relative to the task directory, or an absolute path in a container";
    env(manual): Bool, "Set environment variables from the `NAME=VALUE` lines of the output, instead of writing a file";
    content(manual): Text, "The template source, in Jinja syntax";
    from(manual): Text, "A file with the template source, relative to the job file; at most 256KiB";
    mode: files::mode(), "Permission bits in octal (default: 0644)";
    on_change: Syntax::custom(keywords(&["restart", "none"]).or(Section(Level::OnChange)), on_change, render_on_change),
        "What to do when the rendered output changes (default: `restart`, one allocation at a time)";
    debounce: duration(), "Changes within this time are combined into one (default: 1s)";
    splay: duration(), "Maximum additional delay, different for each allocation (default: 0s)";
});

keys!(ON_CHANGE_KEYS: Level::OnChange => () {
    signal(manual): Text, "Update the file and send this signal to the task";
    reload(manual): Text.list(), "Update the file and run this command alongside the task";
});

const DEFAULT: Template = Template {
    to: None,
    source: String::new(),
    mode: TaskFile::DEFAULT_MODE,
    on_change: OnChange::Restart,
    debounce: Template::DEFAULT_DEBOUNCE,
    splay: Duration::ZERO,
};

pub(super) fn templates() -> Syntax<Vec<Template>> {
    custom_sections(
        Level::Template,
        "write `templates: [{to: web.conf, from: web.conf.j2}]`",
        |reader, table| {
            let template = TEMPLATE_KEYS.decode(reader, table, DEFAULT);
            check_destination(reader, table);
            Some(Template { source: source(reader, table).unwrap_or_default(), ..template })
        },
        |out, template| {
            match template.to {
                Some(_) => TEMPLATE_KEYS.print_keys(out, &["to", "mode"], template, &DEFAULT),
                None => out.yaml("env", "true"),
            }
            out.text("content", &variables::escape(&template.source));
            TEMPLATE_KEYS.print_keys(out, &["on_change", "debounce", "splay"], template, &DEFAULT);
        },
    )
}

/// Requires either `to` or `env: true`.
fn check_destination(reader: &mut Reader<'_>, table: &Table<'_>) {
    if !table.flag(reader, "env") {
        table.require(reader, "to", "the template has no `to`", "for example `to: web.conf`, or `env: true`");
    } else if table.get("to").is_some() {
        let hint = "remove `to`, or add a second template for the file";
        reader.error(table.key_at("to"), "a template with `env: true` writes no file", hint);
    }
}

fn source(reader: &mut Reader<'_>, table: &Table<'_>) -> Option<String> {
    let content = files::file_content(reader, table)?;
    let node = table.get("content").or(table.get("from"))?;
    String::from_utf8(content.into()).map_err(|_| reader.error(node.at, "the template is not UTF-8", "")).ok()
}

fn on_change(reader: &mut Reader<'_>, node: &Node) -> OnChange {
    match node.as_text() {
        Some("restart") => return OnChange::Restart,
        Some("none") => return OnChange::Nothing,
        Some(_) => {
            let expected = "`restart`, `none`, `{signal: SIGHUP}` or `{reload: [PROGRAM, ARGS..]}`";
            return reader.expected(node, "on_change", expected, "").unwrap_or_default();
        }
        None => {}
    }
    let table = Table::read(reader, node, &[Level::OnChange], "on_change");
    match (table.get("signal"), table.get("reload")) {
        (Some(_), Some(_)) => {
            let message = "`signal` and `reload` are mutually exclusive";
            reader.error(table.key_at("reload"), message, "remove one of them");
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

fn render_on_change(out: &mut YamlWriter, key: &str, on_change: &OnChange) {
    match on_change {
        OnChange::Restart => out.yaml(key, "restart"),
        OnChange::Nothing => out.yaml(key, "none"),
        OnChange::Signal(number) => out.yaml(key, &format!("{{signal: {}}}", signal::show(*number))),
        OnChange::Reload(words) => out.nested(key, |out| out.list("reload", words)),
    }
}
