//! `volumes`, `mounts`, `files`, `secrets` and `env_files`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use proto::model::{FileOwner, Mount, NodeEnvFile, SecretRef, TaskFile, Volume, VolumeSource};

use super::emit::{YamlWriter, in_flow};
use super::keys::Shape::{Bool, Mode, Name, Section, Text};
use super::keys::{Level, keys};
use super::scope::{EnvScope, Scope};
use super::syntax::{Syntax, boolean, custom_sections, name, sections, string, strings, text, text_map};
use super::table::{Table, by_name, check_len, list};
use super::{paths, short_forms, variables};
use crate::envfile;
use crate::validate::{EMBEDDED_FILE_BYTES, ENV_FILES_PER_TASK, rules};
use crate::yaml::{Node, Reader, Value, describe_node, pairs, quote};

keys!(VOLUME_KEYS: Level::Volume => Volume {
    host(manual): Name, "The name of a host volume from the agent's configuration";
    path(manual): Text, "An absolute path on the node; the agent must allow it";
    read_only: boolean(), "Make the volume read-only for all tasks";
    docker(manual): Text, "The name of a Docker volume, for container tasks";
    of(manual): Text, "Another job whose volume to mount, read-only by default: `db`, `shop.db` or `shop.db.0`";
    volume(manual): Text, "With `of`: the name of the volume in that job, if it has several";
    restore(manual): Bool, "With `of`: mount the volume writable, and run only during `minijob volume restore`";
    shared: boolean(),
        "Whether any node that has the volume can run the group, because the data is shared or disposable";
    multi_writer: boolean(), "Whether several allocations may write to the same data at once";
    create: boolean(), "Create a missing `path` as a directory, within the agent's `allow_paths`";
    external(docker.external): boolean(),
        "Require an existing Docker volume instead of creating an empty one";
    driver(docker.driver): text().optional(), "The driver of a Docker volume (default: `local`)";
    options(docker.options): text_map("write `options: {type: nfs}`"), "Driver options of a Docker volume";
    labels(docker.labels): text_map("write `labels: {owner: shop}`"),
        "Labels that a Docker volume gets when it is created";
});

keys!(MOUNT_KEYS: Level::Mount => Mount {
    volume: name().required("the mount has no `volume`", "name one of the `volumes` of the group"),
        "A volume of the group";
    to: string(paths::literal).required("the mount has no `to`", "for example `to: /var/lib/data`"),
        "The absolute path at which to mount the volume";
    read_only: boolean(), "Mount the volume read-only for this task";
    options: strings("write `options: [rslave]`").omit_default(),
        "Docker's mount options: a propagation mode such as `rslave`, `z`, `Z`, `nocopy`";
});

keys!(FILE_KEYS: Level::File => TaskFile {
    to: string(paths::literal).required("the file has no `to`", "for example `to: local/app.conf`"),
        "The destination, relative to the task directory, or an absolute path in a container";
    content(manual): Text, "The file's content";
    from(manual): Text, "A local file to embed, relative to the job file; at most 256KiB";
    base64(manual): Text, "Binary content, encoded as Base64";
    mode: mode(), "Permission bits in octal (default: 0644)";
    owner: owner().optional(), "The file's owner in a container, as `UID:GID` (default: root)";
});

keys!(SECRET_KEYS: Level::Secret => SecretRef {
    name: text().required("the secret has no `name`", SECRETS_HINT), "The name of a secret in the job's namespace";
    env: text().optional(), "The environment variable that receives the value";
    file: string(paths::literal).optional(),
        "The name of the file that receives the value, or an absolute path in a container";
    mode: mode().optional(), "The file's permission bits in a container, in octal (default: 0444)";
    owner: owner().optional(), "The file's owner in a container, as `UID:GID` (default: root)";
});

keys!(ENV_FILE_KEYS: Level::EnvFile => () {
    path(manual): Text, "The file's path: relative to the job file, or absolute on the node";
    on_node(manual): Bool, "Read the file on the node before each start";
    optional(manual): Bool, "Ignore the file if it does not exist";
});

const SECRETS_HINT: &str = "write `secrets: [{name: db-password, env: DB_PASSWORD}]`";

pub(super) fn volumes() -> Syntax<BTreeMap<String, Volume>> {
    Syntax::new(
        Section(Level::Volume).map().or(Text.list()),
        |reader, node, key| {
            // A list also mounts its volumes, so the group decodes it after its tasks.
            if short_forms::is_list(node) {
                return Some(BTreeMap::new());
            }
            let entry = node.as_text().filter(|text| text.contains(":/")).unwrap_or("NAME:PATH");
            let entries = pairs(reader, node, key, &format!("write `volumes: [{}]`", in_flow(entry)));
            Some(by_name(reader, entries, "volume", |reader, node, name| Some(volume(reader, node, name))))
        },
        |out, key, volumes| {
            out.map_of(key, volumes, |out, name, it| out.nested(name, |out| render_volume(out, it)))
        },
    )
}

/// Decodes a volume. An invalid one still has a result, so that its mounts cause no follow-up errors.
fn volume(reader: &mut Reader<'_>, node: &Node, name: &str) -> Volume {
    // Stands in for a source that could not be decoded.
    let placeholder = VolumeSource::Host("unknown".to_owned());
    if let Value::Text { text, .. } = &node.value {
        let hint = match text.starts_with('/') {
            true => format!(
                "for a directory of the node, write `{name}: {{path: {}}}`; `mounts` sets the path in the task",
                in_flow(text)
            ),
            false => format!("write `{name}: {{host: {0}}}`, or `{name}: {{docker: {0}}}`", in_flow(text)),
        };
        let message = format!("volume `{name}` is {}, expected a mapping", describe_node(node));
        reader.error(node.at, message, hint);
        return Volume::new(placeholder);
    }
    let table = Table::read(reader, node, &[Level::Volume], name);
    let host = table.get("host").map(|_| table.text(reader, "host"));
    let path = table.get("path").map(|node| paths::literal(reader, node, "path"));
    let docker = table.get("docker").map(|_| table.text(reader, "docker"));
    let of = table.get("of").map(|_| table.text(reader, "of"));
    let volume = table.text(reader, "volume");
    let restore = table.flag(reader, "restore");
    for key in ["volume", "restore"].into_iter().filter(|key| of.is_none() && table.get(key).is_some()) {
        reader.error(table.key_at(key), format!("`{key}` only applies to a volume with `of`"), "remove it");
    }
    let source = match (host, path, docker, of) {
        (Some(host), None, None, None) => VolumeSource::Host(host.unwrap_or_default()),
        (None, Some(path), None, None) => VolumeSource::Path(path.unwrap_or_default()),
        (None, None, Some(docker), None) => VolumeSource::Docker(docker.unwrap_or_default()),
        (None, None, None, Some(of)) => VolumeSource::Of { owner: of.unwrap_or_default(), volume, restore },
        (None, None, None, None) => {
            if !table.was_reported("host") {
                let hint = "write `host: NAME` for a volume from the agent's configuration, `path: /srv/data`, or `docker: NAME` for containers";
                let message = format!("volume `{name}` has neither `host` nor `path`");
                table.report_missing(reader, "path", &message, hint);
            }
            placeholder
        }
        _ => {
            let written: Vec<&str> =
                ["host", "path", "docker", "of"].into_iter().filter(|key| table.get(key).is_some()).collect();
            let hint = "set only one of `host` (a volume from the agent's configuration), `path` (a path on the node), `docker` (a Docker volume) and `of` (a volume of another job)";
            let message = format!("volume `{name}` has `{}`", written.join("` and `"));
            reader.error(table.key_at(written[1]), message, hint);
            placeholder
        }
    };
    VOLUME_KEYS.decode(reader, &table, Volume::new(source))
}

pub(super) fn mounts() -> Syntax<Vec<Mount>> {
    let default =
        || Mount { volume: String::new(), to: String::new(), read_only: false, options: Vec::new() };
    sections(&MOUNT_KEYS, "write `mounts: [{volume: data, to: /var/lib/data}]`", default)
}

pub(super) fn secrets() -> Syntax<Vec<SecretRef>> {
    let decode =
        |reader: &mut Reader<'_>, node: &Node, key: &str| Some(list(reader, node, key, SECRETS_HINT, secret));
    Syntax::new(Text.or(Section(Level::Secret)).list(), decode, |out, key, secrets| {
        out.list_of(key, secrets, |out, it| out.nested_item(|out| SECRET_KEYS.print(out, it, &NO_SECRET)));
    })
}

const NO_SECRET: SecretRef =
    SecretRef { name: String::new(), env: None, file: None, mode: None, owner: None };

fn secret(reader: &mut Reader<'_>, node: &Node) -> Option<SecretRef> {
    match &node.value {
        // Compose reads a lowercase name here as a file, so such a name must say what it means.
        Value::Text { text, .. } if text.contains(char::is_uppercase) => Some(SecretRef::for_variable(text)),
        Value::Map(_) => {
            let table = Table::read(reader, node, &[Level::Secret], "secrets");
            Some(SECRET_KEYS.decode(reader, &table, NO_SECRET))
        }
        _ => reader.expected(node, "secrets", "a variable such as `DB_PASSWORD`, or a mapping", SECRETS_HINT),
    }
}

pub(super) fn files() -> Syntax<Vec<TaskFile>> {
    let default =
        || TaskFile { to: String::new(), content: Bytes::new(), mode: TaskFile::DEFAULT_MODE, owner: None };
    custom_sections(
        Level::File,
        "write `files: [{to: local/app.conf, content: ...}]`",
        move |reader, table| {
            let file = FILE_KEYS.decode(reader, table, default());
            Some(TaskFile { content: file_content(reader, table).unwrap_or_default(), ..file })
        },
        move |out, file| {
            FILE_KEYS.print(out, file, &default());
            match std::str::from_utf8(&file.content) {
                Ok(text) if !text.contains('\0') => out.text("content", &variables::escape(text)),
                _ => out.text("base64", &BASE64.encode(&file.content)),
            }
        },
    )
}

/// Decodes the content of an embedded file from `content`, `from` or `base64`.
pub(super) fn file_content(reader: &mut Reader<'_>, table: &Table<'_>) -> Option<Bytes> {
    let written = ["content", "from", "base64"].map(|key| table.get(key).map(|node| (key, node)));
    let mut written = written.into_iter().flatten();
    let Some((key, node)) = written.next() else {
        let message = "the file has neither `content` nor `from`";
        table.report_missing(reader, "content", message, "set one of them");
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
                let hint = "use a volume for large data";
                reader.error(node.at, format!("the content is larger than {max}"), hint);
            }
            Some(Bytes::from(text))
        }
        "from" => paths::read_file(reader, node, key, text, false).map(Bytes::from),
        _ => BASE64.decode(text).ok().map(Bytes::from).or_else(|| {
            reader.expected(node, "base64", "Base64 on one line", "encode the file with `base64 -w0 FILE`")
        }),
    }
}

fn owner() -> Syntax<FileOwner> {
    let decode = |reader: &mut Reader<'_>, node: &Node, key: &str| {
        let owner = node.as_text().and_then(FileOwner::parse);
        owner.or_else(|| reader.expected(node, key, "a numeric user and group such as `1000:1000`", ""))
    };
    Syntax::scalar(Text, decode, |owner: &FileOwner| format!("\"{owner}\""))
}

pub(super) fn mode() -> Syntax<u32> {
    Syntax::scalar(Mode, decode_mode, |mode| format!("0{mode:03o}"))
}

/// Decodes permission bits. They are always octal, regardless of YAML's number syntax.
pub(super) fn decode_mode(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<u32> {
    const EXPECTED: &str = "permission bits in octal from 0000 to 0777, such as `0644`";
    let Value::Text { text, .. } = &node.value else { return reader.expected(node, key, EXPECTED, "") };
    let digits = text.strip_prefix("0o").unwrap_or(text);
    let is_octal =
        (3..=4).contains(&digits.len()) && digits.bytes().all(|digit| matches!(digit, b'0'..=b'7'));
    match u32::from_str_radix(digits, 8) {
        Ok(mode) if is_octal && mode <= 0o777 => Some(mode),
        Ok(_) if is_octal => {
            reader.expected(node, key, EXPECTED, "the setuid, setgid and sticky bits are not allowed")
        }
        _ => reader.expected(node, key, EXPECTED, ""),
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
            let path =
                table.require(reader, "path", "the file has no `path`", "for example `path: app.env`")?;
            (path, on_node, optional)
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

fn render_volume(out: &mut YamlWriter, volume: &Volume) {
    match &volume.source {
        VolumeSource::Host(host) => out.text("host", host),
        VolumeSource::Path(path) => out.text("path", path),
        VolumeSource::Docker(name) => out.text("docker", name),
        VolumeSource::Of { owner, volume, restore } => {
            out.text("of", owner);
            volume.iter().for_each(|name| out.text("volume", name));
            if *restore {
                out.yaml("restore", "true");
            }
        }
    }
    let keys: &[&str] = if volume.is_docker() {
        &["read_only", "shared", "multi_writer", "external", "driver", "options", "labels"]
    } else {
        &["read_only", "shared", "multi_writer", "create"]
    };
    VOLUME_KEYS.print_keys(out, keys, volume, &Volume::new(volume.source.clone()));
}

pub(super) fn render_env_files(out: &mut YamlWriter, key: &str, files: &[NodeEnvFile]) {
    out.list_of(key, files, |out, file| {
        out.nested_item(|out| {
            out.text("path", &file.path);
            out.yaml("on_node", "true");
            boolean().print(out, "optional", &file.optional, &false);
        });
    });
}
