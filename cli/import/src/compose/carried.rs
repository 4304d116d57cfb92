//! `configs` and `secrets`: files that a container finds.

use bytes::Bytes;
use jobspec::validate::TRAVELLING_FILE_BYTES;
use jobspec::yaml::{did_you_mean, nearest, quote};
use proto::model::TaskFile;

use super::project::Project;
use super::service::Around;
use super::value::{Node, Value};

/// What is given as files.
struct Kind {
    /// The section of both the service and the file.
    key: &'static str,
    one: &'static str,
    /// Where one is that says nothing else.
    folder: &'static str,
}

const KINDS: [Kind; 2] = [
    Kind { key: "configs", one: "config", folder: "/" },
    Kind { key: "secrets", one: "secret", folder: "/run/secrets/" },
];

/// Returns the files that a service is given.
pub(super) fn files(project: &mut Project<'_>, service: &Node, around: &Around<'_>) -> Vec<TaskFile> {
    let mut files: Vec<TaskFile> = Vec::new();
    for kind in &KINDS {
        let Some(wanted) = service.get(kind.key) else { continue };
        let Value::List(items) = &wanted.value else {
            project.expected::<()>(wanted, kind.key, "a list of names", "");
            continue;
        };
        for item in items {
            let Some(file) = file(project, item, kind, around) else { continue };
            files.retain(|other| other.to != file.to);
            files.push(file);
        }
    }
    files
}

fn file(project: &mut Project<'_>, item: &Node, kind: &Kind, around: &Around<'_>) -> Option<TaskFile> {
    project.known_keys(item, kind.key, &["source", "target", "uid", "gid", "mode"]);
    let source = item.get("source").unwrap_or(item);
    let name = project.text(source, kind.key)?.to_owned();
    let declared = around.root.get(kind.key);
    let names = || declared.map(Node::entries).unwrap_or_default().iter().map(|(key, _)| key.text.as_str());
    let Some((_, about)) = declared.and_then(|section| section.entry(&name)) else {
        let near = nearest(&name, names()).map(did_you_mean);
        let hint = near.unwrap_or_else(|| {
            format!("declare it at the top: `{}: {{{name}: {{file: ./{name}}}}}`", kind.key)
        });
        project.fault(source.at, format!("there is no {} {}", kind.one, quote(&name)), hint);
        return None;
    };
    let content = content(project, about, &name, kind, around)?;
    if !project.carry(source.at, content.len()) {
        return None;
    }
    if kind.key == "secrets" {
        let text =
            format!("the secret {} travels with the job: whoever may read the job can read it", quote(&name));
        project.note(source.at, text);
    }
    if let Some((key, _)) = item.entry("uid").or_else(|| item.entry("gid")) {
        project.note(key.at, format!("`{}` is left out: the file belongs to root, and everybody may read it unless `mode` forbids that", key.text));
    }
    let target = project.text_of(item, "target").unwrap_or(&name);
    let to = if target.starts_with('/') { target.to_owned() } else { format!("{}{target}", kind.folder) };
    let mode = project
        .text_of(item, "mode")
        .map(|text| (text, u32::from_str_radix(text.trim_start_matches("0o"), 8)));
    let mode = match mode {
        None => 0o444,
        Some((_, Ok(mode))) => mode & 0o777,
        Some((_, Err(_))) => {
            project.expected(item.get("mode")?, "mode", "permission bits such as `0440`", "")?
        }
    };
    Some(TaskFile { to, content, mode })
}

fn content(
    project: &mut Project<'_>,
    about: &Node,
    name: &str,
    kind: &Kind,
    around: &Around<'_>,
) -> Option<Bytes> {
    project.known_keys(
        about,
        kind.key,
        &[
            "file",
            "content",
            "environment",
            "external",
            "name",
            "labels",
            "driver",
            "driver_opts",
            "template_driver",
        ],
    );
    if let Some((key, _)) = about.entry("external").filter(|(_, node)| node.text() != Some("false")) {
        let hint = format!("write what is in it into a file beside this one: `{name}: {{file: ./{name}}}`");
        project.fault(
            key.at,
            format!("the {} {} is kept by swarm, which is not asked", kind.one, quote(name)),
            hint,
        );
        return None;
    }
    if let Some(text) = project.text_of(about, "content") {
        return Some(Bytes::from(text.to_owned()));
    }
    if let Some(variable) = project.text_of(about, "environment") {
        let Some(value) = around.env.get(variable) else {
            let hint = format!("give it: `--var {variable}=VALUE`, or a line `{variable}=VALUE` in `.env`");
            project.fault(
                about.at,
                format!("`{variable}` is not set, and the {} {} is its value", kind.one, quote(name)),
                hint,
            );
            return None;
        };
        return Some(Bytes::from(value));
    }
    let Some(file) = about.get("file") else {
        project.fault(about.at, format!("the {} {} has no `file`", kind.one, quote(name)), "");
        return None;
    };
    let text = project.text(file, "file")?.to_owned();
    let path = project.path(file.at, "file", &text)?;
    match project.read(&path, TRAVELLING_FILE_BYTES) {
        Ok(Some(bytes)) => Some(Bytes::from(bytes)),
        Ok(None) => {
            let hint = format!("it is looked for at {}", quote(&path.display().to_string()));
            project.fault(file.at, format!("there is no file {}", quote(&text)), hint);
            None
        }
        Err(why) => {
            project.fault(file.at, format!("{}: {why}", quote(&text)), "");
            None
        }
    }
}
