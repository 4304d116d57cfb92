//! `volumes`, `mounts`, `files` and `env_files`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use proto::model::{DockerVolumeOptions, Mount, NodeEnvFile, TaskFile, Volume, VolumeSource};

use super::emit::YamlWriter;
use super::keys::Shape::{Bool, List, Map, Mode, Name, Text};
use super::keys::{Key, Level, key};
use super::scope::{EnvScope, Scope};
use super::table::{Table, check_len, list, strings, tables};
use super::{paths, variables};
use crate::envfile;
use crate::validate::{EMBEDDED_FILE_BYTES, ENV_FILES_PER_TASK, rules};
use crate::yaml::{Node, Reader, Value, describe_node, pairs, quote};

pub(super) const VOLUME_KEYS: &[Key] = &[
    key("host", Name, "The name of a host volume from the agent's configuration"),
    key("path", Text, "An absolute path on the node; the agent must allow it"),
    key("read_only", Bool, "Make the volume read-only for all tasks"),
    key("docker", Text, "The name of a Docker volume, for container tasks"),
    key(
        "shared",
        Bool,
        "Whether any node that has the volume can run the group, because the data is shared or disposable",
    ),
    key("create", Bool, "Create a missing `path` as a directory, within the agent's `allow_paths`"),
    key("external", Bool, "Require an existing Docker volume instead of creating an empty one"),
    key("driver", Text, "The driver of a Docker volume (default: `local`)"),
    key("options", Map(&Text), "Driver options of a Docker volume"),
    key("labels", Map(&Text), "Labels that a Docker volume gets when it is created"),
];

pub(super) const MOUNT_KEYS: &[Key] = &[
    key("volume", Name, "A volume of the group"),
    key("to", Text, "The absolute path at which to mount the volume"),
    key("read_only", Bool, "Mount the volume read-only for this task"),
    key(
        "options",
        List(&Text),
        "Docker's mount options: a propagation mode such as `rslave`, `z`, `Z`, `nocopy`",
    ),
];

pub(super) const FILE_KEYS: &[Key] = &[
    key("to", Text, "The destination, relative to the task directory, or an absolute path in a container"),
    key("content", Text, "The file's content"),
    key("from", Text, "A local file to embed, relative to the job file; at most 256KiB"),
    key("base64", Text, "Binary content, encoded as Base64"),
    key("mode", Mode, "Permission bits in octal (default: 0644)"),
];

pub(super) const ENV_FILE_KEYS: &[Key] = &[
    key("path", Text, "The file's path: relative to the job file, or absolute on the node"),
    key("on_node", Bool, "Read the file on the node before each start"),
    key("optional", Bool, "Ignore the file if it does not exist"),
];

/// Decodes a group's `volumes`. An invalid volume keeps its name, so that its mounts cause no follow-up
/// errors.
pub(super) fn volumes(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, Volume> {
    let hint = "write `volumes: {data: {host: pgdata}}` or `volumes: {data: {path: /srv/data}}`";
    let mut volumes = BTreeMap::new();
    for (key, value) in pairs(reader, node, "volumes", hint) {
        let Some(name) = reader.text(key, "volume") else { continue };
        volumes.insert(name.to_owned(), volume(reader, value, name));
    }
    volumes
}

fn volume(reader: &mut Reader<'_>, node: &Node, name: &str) -> Volume {
    // Stands in for a source that could not be decoded.
    let placeholder = VolumeSource::Host("unknown".to_owned());
    if let Value::Text { .. } = &node.value {
        let hint = format!("write `{name}: {{path: /srv/data}}`, or `{name}: {{host: NAME}}`");
        let message = format!("volume `{name}` is {}, expected a mapping", describe_node(node));
        reader.error(node.at, message, hint);
        return Volume::new(placeholder);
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
            if !table.was_reported("host") {
                let hint = "write `host: NAME` for a volume from the agent's configuration, `path: /srv/data`, or `docker: NAME` for containers";
                table.report_missing(
                    reader,
                    "path",
                    &format!("volume `{name}` has neither `host` nor `path`"),
                    hint,
                );
            }
            placeholder
        }
        _ => {
            let written: Vec<&str> =
                ["host", "path", "docker"].into_iter().filter(|key| table.get(key).is_some()).collect();
            let hint = "set only one of `host` (a volume from the agent's configuration), `path` (a path on the node) and `docker` (a Docker volume)";
            let message = format!("volume `{name}` has `{}`", written.join("` and `"));
            reader.error(table.key_at(written[1]), message, hint);
            placeholder
        }
    };
    Volume {
        source,
        read_only: table.flag(reader, "read_only"),
        shared: table.flag(reader, "shared"),
        create: table.flag(reader, "create"),
        docker: DockerVolumeOptions {
            external: table.flag(reader, "external"),
            driver: table.text(reader, "driver"),
            options: table.text_map(reader, "options", "write `options: {type: nfs}`"),
            labels: table.text_map(reader, "labels", "write `labels: {owner: shop}`"),
        },
    }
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
            options: table
                .get("options")
                .map(|node| strings(reader, node, "options", "write `options: [rslave]`"))
                .unwrap_or_default(),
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

/// Decodes the content of an embedded file from `content`, `from` or `base64`.
pub(super) fn file_content(reader: &mut Reader<'_>, table: &Table<'_>) -> Option<Bytes> {
    let written = ["content", "from", "base64"].map(|key| table.get(key).map(|node| (key, node)));
    let mut written = written.into_iter().flatten();
    let Some((key, node)) = written.next() else {
        table.report_missing(
            reader,
            "content",
            "the file has neither `content` nor `from`",
            "set one of them",
        );
        return None;
    };
    if let Some((other, _)) = written.next() {
        let message = format!("`{key}` and `{other}` are mutually exclusive");
        reader.error(table.key_at(other), message, "remove one of them");
        return None;
    }
    let text = reader.text(node, key)?;
    match key {
        "content" => {
            let text = variables::unescape(text);
            if text.len() > EMBEDDED_FILE_BYTES {
                let max = proto::units::show_size(EMBEDDED_FILE_BYTES as u64);
                reader.error(
                    node.at,
                    format!("the content is larger than {max}"),
                    "use a volume for large data",
                );
            }
            Some(Bytes::from(text))
        }
        "from" => paths::read_file(reader, node, key, text, false).map(Bytes::from),
        _ => match BASE64.decode(text) {
            Ok(bytes) => Some(Bytes::from(bytes)),
            Err(_) => reader.expected(
                node,
                "base64",
                "Base64 on one line",
                "encode the file with `base64 -w0 FILE`",
            ),
        },
    }
}

/// Decodes permission bits. They are always octal, regardless of YAML's number syntax.
pub(super) fn mode(reader: &mut Reader<'_>, node: &Node) -> Option<u32> {
    const EXPECTED: &str = "permission bits in octal from 0000 to 0777, such as `0644`";
    let Value::Text { text, .. } = &node.value else { return reader.expected(node, "mode", EXPECTED, "") };
    let digits = text.strip_prefix("0o").unwrap_or(text);
    let is_octal =
        (3..=4).contains(&digits.len()) && digits.bytes().all(|digit| matches!(digit, b'0'..=b'7'));
    match u32::from_str_radix(digits, 8) {
        Ok(mode) if is_octal && mode <= 0o777 => Some(mode),
        Ok(_) if is_octal => {
            reader.expected(node, "mode", EXPECTED, "the setuid, setgid and sticky bits are not allowed")
        }
        _ => reader.expected(node, "mode", EXPECTED, ""),
    }
}

/// A task's environment files: the variables from embedded files, and the files that the agent reads on the
/// node.
#[derive(Default)]
pub(super) struct EnvFiles {
    pub variables: BTreeMap<String, String>,
    pub on_node: Vec<NodeEnvFile>,
}

/// Decodes a task's `env_files` and reads the ones that are embedded in the job.
pub(super) fn env_files(reader: &mut Reader<'_>, node: &Node, scope: &Scope<'_>) -> EnvFiles {
    let hint = "write `env_files: [app.env]`";
    let mut files = EnvFiles::default();
    if !check_len(reader, node, "env_files", ENV_FILES_PER_TASK, "") {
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
            let message = format!("an `on_node` file cannot come after the embedded file {}", quote(earlier));
            let hint = "list `on_node` files first; embedded files always override them";
            reader.error(path.at, message, hint);
            return None;
        }
        let known =
            EnvScope { task: None, files: None, on_node: std::mem::replace(&mut after_node_file, true) };
        Some(NodeEnvFile { path: paths::interpolated(reader, path, "path", scope, &known)?, optional })
    });
    files
}

fn env_file(reader: &mut Reader<'_>, node: &Node, path: &str, optional: bool, files: &mut EnvFiles) {
    let Some(bytes) = paths::read_file(reader, node, "env_files", path, optional) else { return };
    let Ok(text) = String::from_utf8(bytes) else {
        return reader.error(node.at, format!("{} is not UTF-8", quote(path)), "");
    };
    match envfile::parse(&text) {
        Ok(variables) => {
            if let Some((name, _)) = variables.iter().find(|(name, _)| rules::is_reserved_env(name)) {
                let message = format!("{}: the variable {} is reserved by minijob", quote(path), quote(name));
                reader.error(node.at, message, "");
            }
            files.variables.extend(variables);
        }
        Err(error) => {
            let hint = "each line must be `NAME=VALUE`, a comment (`# ...`) or empty";
            reader.error(node.at, format!("{}, {error}", quote(path)), hint);
        }
    }
}

pub(super) fn render_volumes(out: &mut YamlWriter, volumes: &BTreeMap<String, Volume>) {
    out.open_map(4, "volumes", volumes.is_empty());
    for (name, volume) in volumes {
        out.open(6, name);
        match &volume.source {
            VolumeSource::Host(host) => out.text(8, "host", host),
            VolumeSource::Path(path) => out.text(8, "path", path),
            VolumeSource::Docker(name) => out.text(8, "docker", name),
        }
        out.flag(8, "read_only", volume.read_only);
        out.flag(8, "shared", volume.shared);
        if volume.is_docker() {
            out.flag(8, "external", volume.docker.external);
            volume.docker.driver.iter().for_each(|driver| out.text(8, "driver", driver));
            out.map(8, "options", &volume.docker.options);
            out.map(8, "labels", &volume.docker.labels);
        } else {
            out.flag(8, "create", volume.create);
        }
    }
}

pub(super) fn render_env_files(out: &mut YamlWriter, files: &[NodeEnvFile]) {
    out.open_list(8, "env_files", files.is_empty());
    for file in files {
        out.item_entry(10, "path", &file.path);
        out.bool(12, "on_node", true);
        out.flag(12, "optional", file.optional);
    }
}

pub(super) fn render_files(out: &mut YamlWriter, files: &[TaskFile]) {
    out.open_list(8, "files", files.is_empty());
    for file in files {
        out.item_entry(10, "to", &file.to);
        if out.should_write(file.mode != TaskFile::DEFAULT_MODE) {
            out.yaml(12, "mode", &format!("0{:03o}", file.mode));
        }
        match std::str::from_utf8(&file.content) {
            Ok(text) if !text.contains('\0') => out.text(12, "content", &variables::escape(text)),
            _ => out.text(12, "base64", &BASE64.encode(&file.content)),
        }
    }
}

pub(super) fn render_mounts(out: &mut YamlWriter, mounts: &[Mount]) {
    out.open_list(8, "mounts", mounts.is_empty());
    for mount in mounts {
        out.item_entry(10, "volume", &mount.volume);
        out.text(12, "to", &mount.to);
        out.flag(12, "read_only", mount.read_only);
        if !mount.options.is_empty() {
            out.list(12, "options", &mount.options);
        }
    }
}
