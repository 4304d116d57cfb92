//! `templates` of a task: files that its node makes, and makes again when what they say has changed.

use std::time::Duration;

use proto::model::{OnChange, TaskFile, Template};

use super::keys::Level;
use super::table::Table;
use super::{files, paths, signal};
use crate::template;
use crate::validate::{ARGS_PER_TASK, TEMPLATES_PER_TASK, rules};
use crate::yaml::{Node, Reader, Value, quote};

/// Reads them; `files` are those that travel with the job, which lie in the same directory.
pub(super) fn templates(reader: &mut Reader<'_>, node: &Node, files: &[TaskFile]) -> Vec<Template> {
    const HINT: &str = "write `templates: [{to: web.conf, from: web.conf.j2}]`";
    let before = reader.count();
    let mut templates = Vec::new();
    for item in files::entries(reader, node, "templates", TEMPLATES_PER_TASK, HINT) {
        if !matches!(item.value, Value::Map(_)) {
            reader.expected::<()>(item, "templates", "a mapping", HINT);
            continue;
        }
        templates.extend(template(reader, item));
    }
    let all = files.iter().map(|file| file.to.as_str()).chain(templates.iter().map(|one| one.to.as_str()));
    if let Some((one, other)) = rules::overlap(all).filter(|_| reader.count() == before) {
        let message = match one == other {
            true => format!("two files are written to {}", quote(one)),
            false => format!("{} is a file, and {} would lie in it", quote(one), quote(other)),
        };
        reader.fault(node.at, message, "");
    }
    templates
}

fn template(reader: &mut Reader<'_>, item: &Node) -> Option<Template> {
    let table = Table::read(reader, item, &[Level::Template], "templates");
    let to = table.get("to").and_then(|node| paths::of_task(reader, node, "to", false));
    if table.get("to").is_none() {
        table.lacks(reader, "to", "the template has no `to`", "for example `to: web.conf`");
    }
    let source = source(reader, &table);
    let mode = table.get("mode").and_then(|node| files::mode(reader, node)).unwrap_or(TaskFile::DEFAULT_MODE);
    let on_change = table.get("on_change").map(|node| on_change(reader, node)).unwrap_or_default();
    let mut time = |key: &str| table.get(key).and_then(|node| reader.duration(node, key, Duration::ZERO));
    let (quiet, splay) = (time("quiet"), time("splay"));
    Some(Template {
        to: to?,
        source: source?,
        mode,
        on_change,
        quiet: quiet.unwrap_or(Template::DEFAULT_QUIET),
        splay: splay.unwrap_or(Duration::ZERO),
    })
}

fn source(reader: &mut Reader<'_>, table: &Table<'_>) -> Option<String> {
    let content = files::file_content(reader, table)?;
    let node = table.get("content").or(table.get("from"))?;
    let Ok(source) = String::from_utf8(content.into()) else {
        reader.fault(node.at, "the template is not UTF-8", "");
        return None;
    };
    if let Err(fault) = template::check(&source) {
        let hint = "the language is Jinja's: `{{ node.name }}`, `{% for one in service(\"web\") %} ... {% endfor %}`";
        reader.fault(node.at, format!("the template is wrong: {fault}"), hint);
        return None;
    }
    Some(source)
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
        (None, Some(node)) => OnChange::Reload(reload(reader, node)),
        (None, None) => {
            table.lacks(reader, "signal", "`on_change` has neither `signal` nor `reload`", "");
            OnChange::default()
        }
    }
}

fn reload(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    const HINT: &str = "write `reload: [nginx, -s, reload]`";
    let before = reader.count();
    let items = files::entries(reader, node, "reload", ARGS_PER_TASK, HINT);
    let words: Vec<String> =
        items.into_iter().filter_map(|item| reader.text(item, "reload").map(str::to_owned)).collect();
    if words.first().is_none_or(String::is_empty) && reader.count() == before {
        reader.fault(node.at, "`reload` names no program", HINT);
    }
    words
}
