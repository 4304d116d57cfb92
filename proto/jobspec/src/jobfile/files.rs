//! `volumes`, `mounts`, `files` and `env_files`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use proto::model::{Mount, NodeEnvFile, TaskFile, Volume, VolumeSource};

use super::emit::Lines;
use super::keys::Shape::{Bool, Mode, Name, Text};
use super::keys::{Key, Level, key};
use super::names::{Env, Scope};
use super::table::{Table, is_within, list, tables};
use super::{paths, variables};
use crate::envfile;
use crate::validate::{ENV_FILES_PER_TASK, TRAVELLING_FILE_BYTES, rules};
use crate::yaml::{Node, Reader, Value, pairs, quote, shown};

pub(super) const VOLUME_KEYS: &[Key] = &[
    key("host", Name, "The volume that the agent declares under this name"),
    key("path", Text, "An absolute path of the node, where the agent allows it"),
    key("read_only", Bool, "Whether nobody may write to it"),
    key("docker", Text, "The volume that the node's container engine keeps under this name, for containers"),
    key("shared", Bool, "Whether its data is on every node that has it, or need not be"),
];

pub(super) const MOUNT_KEYS: &[Key] = &[
    key("volume", Name, "A volume of the group"),
    key("to", Text, "The absolute path at which the task finds it"),
    key("read_only", Bool, "Whether this task may not write to it"),
];

pub(super) const FILE_KEYS: &[Key] = &[
    key("to", Text, "Where, relative to the task's directory, or an absolute path in a container"),
    key("content", Text, "What is in it"),
    key("from", Text, "The file whose content it has, relative to the job file; at most 256KiB"),
    key("base64", Text, "What is in it, where that is no text, in Base64"),
    key("mode", Mode, "Permission bits in octal; 0644 if it is not written"),
];

pub(super) const ENV_FILE_KEYS: &[Key] = &[
    key("path", Text, "The file: relative to the job file, or absolute on the node"),
    key("on_node", Bool, "Whether the agent reads it before each start"),
    key("optional", Bool, "Whether it may be missing"),
];

/// Reads `volumes` of a group. One whose description is wrong is still known by its name.
pub(super) fn volumes(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, Volume> {
    let hint = "volumes have names: `volumes: {data: {host: pgdata}}`, or `{data: {path: /srv/data}}`";
    let mut volumes = BTreeMap::new();
    for (key, value) in pairs(reader, node, "volumes", hint) {
        let Some(name) = reader.text(key, "volume") else { continue };
        volumes.insert(name.to_owned(), volume(reader, value, name));
    }
    volumes
}

fn volume(reader: &mut Reader<'_>, node: &Node, name: &str) -> Volume {
    // Stands in for a source that could not be decoded.
    let nowhere = VolumeSource::Host("unknown".to_owned());
    if let Value::Text { .. } = &node.value {
        let hint = format!("write `{name}: {{path: /srv/data}}`, or `{name}: {{host: NAME}}`");
        let message = format!("volume `{name}` is {}, expected a mapping", shown(node));
        reader.fault(node.at, message, hint);
        return Volume::of(nowhere);
    }
    let table = Table::read(reader, node, &[Level::Volume], name);
    let host = table.get("host").map(|_| table.text(reader, "host"));
    let path = table.get("path").map(|node| paths::literal(reader, node, "path"));
    let docker = table.get("docker").map(|_| table.text(reader, "docker"));
    let source = match (host, path, docker) {
        (Some(host), None, None) => VolumeSource::Host(host.unwrap_or_default()),
        (None, Some(path), None) => VolumeSource::Path(path.unwrap_or_default()),
        (None, None, Some(docker)) => VolumeSource::Docker(docker.unwrap_or_default()),
        (None, None, None) => {
            if !table.refused("host") {
                let hint = "write `host: NAME` for what the agent declares, `path: /srv/data`, or `docker: NAME` for containers";
                table.lacks(reader, "path", &format!("volume `{name}` has neither `host` nor `path`"), hint);
            }
            nowhere
        }
        _ => {
            let written: Vec<&str> =
                ["host", "path", "docker"].into_iter().filter(|key| table.get(key).is_some()).collect();
            let hint = "`host` names what the agent declares, `path` is a place of the node, `docker` a volume of its container \
                        engine: one of these";
            let message = format!("volume `{name}` has `{}`", written.join("` and `"));
            reader.fault(table.key_at(written[1]), message, hint);
            nowhere
        }
    };
    Volume { source, read_only: table.flag(reader, "read_only"), shared: table.flag(reader, "shared") }
}

pub(super) fn mounts(reader: &mut Reader<'_>, node: &Node) -> Vec<Mount> {
    let hint = "write `mounts: [{volume: data, to: /var/lib/data}]`";
    tables(reader, node, "mounts", Level::Mount, hint, |reader, table| {
        let volume = table.require(
            reader,
            "volume",
            "the mount has no `volume`",
            "name one of the `volumes` of the group",
        );
        let to = table.require(reader, "to", "the mount has no `to`", "for example `to: /var/lib/data`");
        Some(Mount {
            volume: volume.and_then(|node| reader.name(node, "volume")).unwrap_or_default(),
            to: to.and_then(|node| paths::literal(reader, node, "to")).unwrap_or_default(),
            read_only: table.flag(reader, "read_only"),
        })
    })
}

pub(super) fn files(reader: &mut Reader<'_>, node: &Node) -> Vec<TaskFile> {
    let hint = "write `files: [{to: local/app.conf, content: ...}]`";
    tables(reader, node, "files", Level::File, hint, |reader, table| {
        let to = table.require(reader, "to", "the file has no `to`", "for example `to: local/app.conf`");
        Some(TaskFile {
            to: to.and_then(|node| paths::literal(reader, node, "to")).unwrap_or_default(),
            content: file_content(reader, table).unwrap_or_default(),
            mode: table.get("mode").and_then(|node| mode(reader, node)).unwrap_or(TaskFile::DEFAULT_MODE),
        })
    })
}

/// Reads what is in a file that travels with the job.
pub(super) fn file_content(reader: &mut Reader<'_>, table: &Table<'_>) -> Option<Bytes> {
    let written = ["content", "from", "base64"].map(|key| table.get(key).map(|node| (key, node)));
    let mut written = written.into_iter().flatten();
    let Some((key, node)) = written.next() else {
        table.lacks(reader, "content", "the file has neither `content` nor `from`", "write one of both");
        return None;
    };
    if let Some((other, _)) = written.next() {
        let message = format!("the file has `{key}` and `{other}`");
        reader.fault(table.key_at(other), message, "one of both says what is in it");
        return None;
    }
    let text = reader.text(node, key)?;
    match key {
        "content" => {
            let text = variables::literal(text);
            if text.len() > TRAVELLING_FILE_BYTES {
                let most = proto::units::show_size(TRAVELLING_FILE_BYTES as u64);
                reader.fault(node.at, format!("the content is larger than {most}"), "put data into a volume");
            }
            Some(Bytes::from(text))
        }
        "from" => paths::content(reader, node, key, text, false).map(Bytes::from),
        _ => match BASE64.decode(text) {
            Ok(bytes) => Some(Bytes::from(bytes)),
            Err(_) => reader.expected(node, "base64", "Base64 in one line", "`base64 -w0 FILE` prints it"),
        },
    }
}

/// Reads permission bits. They are octal however YAML would read the number.
pub(super) fn mode(reader: &mut Reader<'_>, node: &Node) -> Option<u32> {
    const WHAT: &str = "permission bits in octal from 0000 to 0777, such as `0644`";
    let Value::Text { text, .. } = &node.value else { return reader.expected(node, "mode", WHAT, "") };
    let digits = text.strip_prefix("0o").unwrap_or(text);
    let is_octal =
        (3..=4).contains(&digits.len()) && digits.bytes().all(|digit| matches!(digit, b'0'..=b'7'));
    match u32::from_str_radix(digits, 8) {
        Ok(mode) if is_octal && mode <= 0o777 => Some(mode),
        Ok(_) if is_octal => {
            reader.expected(node, "mode", WHAT, "set-user-id, set-group-id and sticky bits cannot be given")
        }
        _ => reader.expected(node, "mode", WHAT, ""),
    }
}

/// Environment files: what those read now say, and those that the agent reads.
#[derive(Default)]
pub(super) struct EnvFiles {
    pub variables: BTreeMap<String, String>,
    pub on_node: Vec<NodeEnvFile>,
}

/// Reads `env_files` of a task, and the files themselves that travel with the job.
pub(super) fn env_files(reader: &mut Reader<'_>, node: &Node, scope: &Scope<'_>) -> EnvFiles {
    let hint = "write `env_files: [app.env]`";
    let mut files = EnvFiles::default();
    if !is_within(reader, node, "env_files", ENV_FILES_PER_TASK, "") {
        return files;
    }
    let mut embedded: Option<String> = None;
    let mut after_node_file = false;
    files.on_node = list(reader, node, "env_files", hint, |reader, item| {
        let (path, on_node, optional) = if let Value::Text { .. } = &item.value {
            (item, false, false)
        } else {
            let table = Table::read(reader, item, &[Level::EnvFile], "env_files");
            let (on_node, optional) = (table.flag(reader, "on_node"), table.flag(reader, "optional"));
            (
                table.require(reader, "path", "the file has no `path`", "for example `path: app.env`")?,
                on_node,
                optional,
            )
        };
        if !on_node {
            let text = reader.text(path, "path")?;
            embedded = Some(text.to_owned());
            env_file(reader, path, text, optional, &mut files);
            return None;
        }
        if let Some(earlier) = &embedded {
            let message =
                format!("a file that is read on the node stands after {}, which travels", quote(earlier));
            let hint =
                "a later file wins, and what travels is already part of the job: put those `on_node` first";
            reader.fault(path.at, message, hint);
            return None;
        }
        let known = Env { own: None, files: None, on_node: std::mem::replace(&mut after_node_file, true) };
        Some(NodeEnvFile { path: paths::interpolated(reader, path, "path", scope, &known)?, optional })
    });
    files
}

fn env_file(reader: &mut Reader<'_>, node: &Node, path: &str, optional: bool, files: &mut EnvFiles) {
    let Some(bytes) = paths::content(reader, node, "env_files", path, optional) else { return };
    let Ok(text) = String::from_utf8(bytes) else {
        return reader.fault(node.at, format!("{} is not UTF-8", quote(path)), "");
    };
    match envfile::parse(&text) {
        Ok(variables) => {
            if let Some((name, _)) = variables.iter().find(|(name, _)| rules::is_fact(name)) {
                let message = format!("{}: {} is set by minijob itself", quote(path), quote(name));
                reader.fault(node.at, message, "");
            }
            files.variables.extend(variables);
        }
        Err(bad) => {
            let hint = "each line is `NAME=VALUE`, a comment (`# ...`) or empty";
            reader.fault(node.at, format!("{}, {bad}", quote(path)), hint);
        }
    }
}

pub(super) fn render_volumes(lines: &mut Lines, volumes: &BTreeMap<String, Volume>) {
    lines.open_map(4, "volumes", volumes.is_empty());
    for (name, volume) in volumes {
        lines.open(6, name);
        match &volume.source {
            VolumeSource::Host(host) => lines.text(8, "host", host),
            VolumeSource::Path(path) => lines.text(8, "path", path),
            VolumeSource::Docker(name) => lines.text(8, "docker", name),
        }
        lines.flag(8, "read_only", volume.read_only);
        lines.flag(8, "shared", volume.shared);
    }
}

pub(super) fn render_env_files(lines: &mut Lines, files: &[NodeEnvFile]) {
    lines.open_list(8, "env_files", files.is_empty());
    for file in files {
        lines.first_text(10, "path", &file.path);
        lines.bool(12, "on_node", true);
        lines.flag(12, "optional", file.optional);
    }
}

pub(super) fn render_files(lines: &mut Lines, files: &[TaskFile]) {
    lines.open_list(8, "files", files.is_empty());
    for file in files {
        lines.first_text(10, "to", &file.to);
        if lines.wants(file.mode != TaskFile::DEFAULT_MODE) {
            lines.yaml(12, "mode", &format!("0{:03o}", file.mode));
        }
        match std::str::from_utf8(&file.content) {
            Ok(text) if !text.contains('\0') => lines.text(12, "content", &variables::escaped(text)),
            _ => lines.text(12, "base64", &BASE64.encode(&file.content)),
        }
    }
}

pub(super) fn render_mounts(lines: &mut Lines, mounts: &[Mount]) {
    lines.open_list(8, "mounts", mounts.is_empty());
    for mount in mounts {
        lines.first_text(10, "volume", &mount.volume);
        lines.text(12, "to", &mount.to);
        lines.flag(12, "read_only", mount.read_only);
    }
}
