//! Converts the `volumes` of a service to Docker volumes, host paths, tmpfs mounts or files embedded in the
//! job.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use jobspec::validate::{EMBEDDED_FILE_BYTES, FILES_PER_TASK, JOB_STORED_BYTES, docker};
use jobspec::yaml::{PathKind, did_you_mean, nearest, quote};
use proto::model::{DockerVolumeOptions, TaskFile, Volume, VolumeSource, clean_container_path};

use super::extension;
use super::permissions::host_path;
use super::project::Project;
use super::value::{Node, Span, Value};

/// A resolved entry of `volumes`.
#[derive(Clone, Debug)]
pub(super) struct ResolvedMount {
    pub at: Span,
    pub to: String,
    pub read_only: bool,
    /// Docker's mount options, such as `z` or `rslave`.
    pub options: Vec<String>,
    pub source: Source,
}

#[derive(Clone, Debug)]
pub(super) enum Source {
    /// A Docker volume or a path on the node.
    Volume {
        /// The preferred name in the group.
        name: String,
        volume: Box<Volume>,
        /// The path as written in the file, if it exists on only one host.
        local_path: Option<String>,
    },
    Anonymous,
    /// Files that are embedded in the job.
    Files(Vec<TaskFile>),
    /// A tmpfs, with its mount options.
    Tmpfs(String),
}

/// Paths that exist on every host, so mounting them does not pin the group to a node.
const SYSTEM_PATHS: [&str; 16] = [
    "/dev",
    "/etc/group",
    "/etc/hostname",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/ssl",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/usr/share",
    "/var/lib/docker",
    "/var/run",
];

/// The only absolute paths that are embedded in a job, so that they need no `allow_paths` entry.
const TIMEZONE_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// The settings that apply to all mounts of a service.
#[derive(Clone, Copy)]
pub(super) struct MountContext<'n> {
    /// The top-level `volumes` section.
    pub declared: Option<&'n Node>,
    /// Whether small files are copied into the job.
    pub embeds: bool,
}

/// Reads the `volumes` of a service. If two entries have the same target, the later one wins.
pub(super) fn volumes(
    project: &mut Project<'_>,
    node: &Node,
    context: MountContext<'_>,
) -> Vec<ResolvedMount> {
    let mut mounted: Vec<ResolvedMount> = Vec::new();
    for item in project.items(node, "volumes", "a list", "write `volumes: [\"data:/var/lib/data\"]`") {
        let entry = match &item.value {
            Value::Map(_) => parse_long(project, item),
            _ => parse_short(project, item),
        };
        let Some(one) = entry.and_then(|entry| resolve(project, item, entry, context)) else { continue };
        mounted.retain(|other| other.to != one.to);
        mounted.push(one);
    }
    mounted
}

/// Records the local paths that a service mounts writable. Call it for all services before converting any.
pub(super) fn record_writable_paths(project: &mut Project<'_>, service: &Node, root: &Node) {
    let Some(node) = service.get("volumes") else { return };
    for mount in volumes(project, node, MountContext { declared: root.get("volumes"), embeds: false }) {
        if let (false, Source::Volume { volume, local_path: Some(_), .. }) = (mount.read_only, &mount.source)
        {
            project.writable_paths.extend(host_path(volume).map(PathBuf::from));
        }
    }
}

/// Returns whether another mount can write to a path or below it. A copy would not show those changes.
pub(super) fn has_other_writer(project: &mut Project<'_>, at: Span, written: &str, read_only: bool) -> bool {
    let Some(path) = node_path(project, at, written) else { return false };
    let overlaps = |other: &&PathBuf| other.starts_with(&path) || path.starts_with(other);
    project.writable_paths.iter().filter(overlaps).count() > usize::from(!read_only)
}

/// An entry of `volumes` before its source is resolved.
struct VolumeEntry {
    source: String,
    to: String,
    read_only: bool,
    /// The `type` from the long syntax. If it is missing, the form of the source determines it.
    kind: Option<Kind>,
    options: Vec<String>,
    /// Whether a missing host path is created.
    create: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Volume,
    Bind,
    Tmpfs,
}

fn parse_short(project: &mut Project<'_>, node: &Node) -> Option<VolumeEntry> {
    const EXPECTED: &str = "`SOURCE:PATH`, as in `data:/var/lib/data`";
    let text = project.text(node, "volumes")?;
    let parts: Vec<&str> = if is_windows(text) { vec![text] } else { text.split(':').collect() };
    let (source, to, mode) = match parts.as_slice() {
        [to] => ("", *to, ""),
        [source, to] => (*source, *to, ""),
        [source, to, mode] => (*source, *to, *mode),
        _ => return project.expected(node, "volumes", EXPECTED, ""),
    };
    let (mut read_only, mut options) = (false, Vec::new());
    for option in mode.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" | "rw" => read_only = option == "ro",
            // These options are defaults or apply only to other platforms.
            "cached" | "delegated" | "consistent" | "rprivate" => {}
            "z" | "Z" | "nocopy" | "private" | "shared" | "rshared" | "slave" | "rslave" => {
                options.push(option.to_owned());
            }
            _ => {
                let text = format!(
                    "the mode {} of {} is ignored, as in Compose; for a read-only mount, write `ro` or `ro,z`",
                    quote(option),
                    quote(to)
                );
                project.inform(node.at, text);
            }
        }
    }
    Some(VolumeEntry { source: source.into(), to: to.into(), read_only, kind: None, options, create: true })
}

/// Returns whether a path begins with a Windows drive letter.
fn is_windows(text: &str) -> bool {
    matches!(text.as_bytes(), [drive, b':', b'\\' | b'/', ..] if drive.is_ascii_alphabetic())
}

fn parse_long(project: &mut Project<'_>, node: &Node) -> Option<VolumeEntry> {
    const KEYS: [&str; 9] =
        ["type", "source", "target", "read_only", "bind", "volume", "tmpfs", "consistency", "image"];
    project.check_keys(node, "a volume", &KEYS);
    let kind = match project.optional_text(node, "type") {
        Some("volume") => Kind::Volume,
        Some("bind") => Kind::Bind,
        Some("tmpfs") => Kind::Tmpfs,
        Some(_) => {
            let hint = "other types are not supported";
            return project.expected(node.get("type")?, "type", "`volume`, `bind` or `tmpfs`", hint);
        }
        None => {
            let hint = "write `type: volume`, `type: bind` or `type: tmpfs`";
            return project.reject(node.at, "the volume has no `type`", hint);
        }
    };
    let Some(to) = project.optional_text(node, "target").map(str::to_owned) else {
        let hint = "set the path in the container: `target: /data`";
        return project.reject(node.at, "the volume has no `target`", hint);
    };
    let source = project.optional_text(node, "source").unwrap_or_default().to_owned();
    let read_only = project.optional_flag(node, "read_only").unwrap_or(false);
    if let Some(part) = node.get("volume").and_then(|volume| volume.get("subpath")) {
        let hint = "mount the whole volume and use the path inside it";
        project.error(part.at, "`subpath` is not supported", hint);
    }
    let memory = node.get("tmpfs");
    let size = memory.and_then(|memory| memory.get("size")).and_then(|node| project.size(node, "size"));
    let mode =
        memory.and_then(|memory| project.optional_text(memory, "mode")).map(|mode| format!("mode={mode}"));
    let mut options: Vec<String> = size.map(|size| format!("size={size}")).into_iter().chain(mode).collect();
    let create = long_options(project, node, &mut options);
    Some(VolumeEntry { source, to, read_only, kind: Some(kind), options, create })
}

/// Adds the mount options from the `bind` and `volume` sections. Returns whether a missing path is created.
fn long_options(project: &mut Project<'_>, node: &Node, options: &mut Vec<String>) -> bool {
    if node.get("volume").and_then(|volume| project.optional_flag(volume, "nocopy")) == Some(true) {
        options.push("nocopy".to_owned());
    }
    for (section, key) in [("bind", "recursive"), ("volume", "labels")] {
        if let Some(ignored) = node.get(section).and_then(|section| section.get(key)) {
            project.note(ignored.at, format!("`{section}.{key}` is ignored: Docker's default applies"));
        }
    }
    let Some(bind) = node.get("bind") else { return true };
    project.check_keys(bind, "`bind`", &["propagation", "selinux", "create_host_path", "recursive"]);
    for key in ["propagation", "selinux"] {
        options.extend(project.optional_text(bind, key).map(str::to_owned));
    }
    project.optional_flag(bind, "create_host_path") != Some(false)
}

fn resolve(
    project: &mut Project<'_>,
    node: &Node,
    entry: VolumeEntry,
    context: MountContext<'_>,
) -> Option<ResolvedMount> {
    let VolumeEntry { source, to, read_only, kind, mut options, create } = entry;
    if is_windows(&source) || is_windows(&to) {
        let path = if is_windows(&source) { &source } else { &to };
        return project.reject(node.at, format!("{} is a Windows path", quote(path)), "tasks run on Linux");
    }
    if !to.starts_with('/') {
        return project.expected(node, "volumes", "an absolute path in the container", "");
    }
    let to = clean_container_path(&to);
    let is_path = source.starts_with(['.', '/', '~']);
    let source = match kind.unwrap_or(if is_path { Kind::Bind } else { Kind::Volume }) {
        Kind::Tmpfs => {
            options.extend(read_only.then(|| "ro".to_owned()));
            Source::Tmpfs(options.join(","))
        }
        Kind::Volume if source.is_empty() => {
            if read_only || !options.is_empty() {
                project.note(node.at, "the options of an anonymous volume are ignored: give it a name");
            }
            Source::Anonymous
        }
        Kind::Volume => {
            // Compose also passes only the options that apply to the type of the mount.
            options.retain(|option| matches!(option.as_str(), "nocopy" | "z" | "Z"));
            resolve_named(project, node, &source, read_only, context.declared)?
        }
        Kind::Bind => {
            options.retain(|option| option != "nocopy");
            let embedded = context.embeds.then(|| embed(project, node.at, &source, &to, read_only)).flatten();
            let mut source = embedded.or_else(|| bind(project, node.at, &source, create))?;
            if let Source::Volume { volume, .. } = &mut source {
                volume.shared |= project.is_stack() && extension::is_shared(project, node);
            }
            source
        }
    };
    Some(ResolvedMount { at: node.at, to, read_only, options, source })
}

/// Resolves a named volume through its top-level declaration.
fn resolve_named(
    project: &mut Project<'_>,
    node: &Node,
    name: &str,
    read_only: bool,
    declared: Option<&Node>,
) -> Option<Source> {
    let known = declared.map(Node::entries).unwrap_or_default();
    let Some((key, definition)) = known.iter().find(|(key, _)| key.text == name) else {
        let hint = match nearest(name, known.iter().map(|(key, _)| key.text.as_str())) {
            Some(near) => did_you_mean(near),
            None => format!(
                "declare it at the top level: `volumes: {{{name}: }}`; a path must begin with `./` or `/`"
            ),
        };
        return project.reject(node.at, format!("volume {} is not declared", quote(name)), hint);
    };
    project.check_keys(definition, "a volume", &["name", "driver", "driver_opts", "external", "labels"]);
    let (full, external) = project.docker_name(name, definition);
    if !docker::is_volume_name(&full) {
        let hint = match project.is_stack() && full.contains("{{") {
            true => super::swarm::TEMPLATE_MOUNT_HINT,
            false => "use only letters, digits, `_`, `-` and `.`",
        };
        return project.reject(key.at, format!("{} is not a valid volume name", quote(&full)), hint);
    }
    let docker = if external {
        let text = format!("the external volume {} must exist on the node", quote(&full));
        project.needs(key.at, format!("the volume {full}"), text);
        DockerVolumeOptions { external, ..DockerVolumeOptions::default() }
    } else {
        let driver = project.optional_text(definition, "driver").filter(|it| !matches!(*it, "" | "local"));
        if let Some(driver) = driver {
            project.needs_installed(key.at, &format!("the volume plugin {}", quote(driver)));
        }
        DockerVolumeOptions {
            external,
            driver: driver.map(str::to_owned),
            options: project.string_map(definition, "driver_opts"),
            labels: project.object_labels("volume", name, definition),
        }
    };
    let mut volume = Box::new(Volume { docker, ..Volume::new(VolumeSource::Docker(full)) });
    let kind = volume.docker.options.get("type");
    let is_share = kind.is_some_and(|kind| matches!(kind.as_str(), "nfs" | "nfs4" | "cifs"));
    volume.shared =
        extension::is_shared(project, definition) || (is_share && (read_only || project.is_stack()));
    let device = host_path(&volume).map(str::to_owned);
    if let Some(device) = &device {
        let path = node_path(project, key.at, device)?;
        volume.docker.options.insert("device".to_owned(), path.display().to_string());
    }
    let local_path = device.filter(|_| !volume.shared);
    Some(Source::Volume { name: name.to_owned(), volume, local_path })
}

/// Returns the absolute path on the node for a path in the file.
fn node_path(project: &mut Project<'_>, at: Span, written: &str) -> Option<PathBuf> {
    let path = project.path(at, "volumes", written)?;
    Some(if written.starts_with(['/', '~']) { path } else { project.path_on_node(&path) })
}

/// Resolves a bind mount of a path on the node.
pub(super) fn bind(project: &mut Project<'_>, at: Span, written: &str, create: bool) -> Option<Source> {
    let path = node_path(project, at, written)?;
    let is_system = written.starts_with('/')
        && (path == Path::new("/") || SYSTEM_PATHS.iter().any(|known| path.starts_with(known)));
    let is_here = !project.options.embed_files && project.options.project_directory.is_none();
    let is_missing = || project.given.files.is_some_and(|it| matches!(it.stat(&path), PathKind::Missing));
    if !create && is_here && is_missing() {
        let shown = quote(written);
        let text = format!("{shown} does not exist: create it on the node before the job starts");
        project.needs(at, format!("{shown}, which does not exist"), text);
    }
    let name = path.file_name().map_or_else(|| "root".to_owned(), |name| name.to_string_lossy().into_owned());
    let source = VolumeSource::Path(path.display().to_string());
    let volume = Box::new(Volume { shared: is_system, create, ..Volume::new(source) });
    Some(Source::Volume { name, volume, local_path: (!is_system).then(|| written.to_owned()) })
}

/// Copies a small file or a read-only directory of the project into the job. Returns `None` if the path must
/// stay a bind mount.
fn embed(project: &mut Project<'_>, at: Span, written: &str, to: &str, read_only: bool) -> Option<Source> {
    let is_timezone = TIMEZONE_FILES.contains(&written);
    // A writable file stays on the node if its place there is known.
    let is_data = !read_only && project.options.project_directory.is_some();
    let is_data = is_data || has_other_writer(project, at, written, read_only);
    if !is_timezone && (written.starts_with(['/', '~']) || is_data) {
        return None;
    }
    let path = project.path(at, "volumes", written)?;
    let stat = |path: &Path| project.given.files.map_or(PathKind::Missing, |files| files.stat(path));
    let (paths, is_directory) = match stat(&path) {
        PathKind::File { .. } => (vec![(path, to.to_owned())], false),
        PathKind::Directory(_) if read_only => (list_files(&path, to, &stat)?, true),
        _ => return None,
    };
    let mut files = Vec::new();
    for (path, to) in paths {
        let PathKind::File { mode } = stat(&path) else { return None };
        let content = project.read(&path, EMBEDDED_FILE_BYTES).ok()??;
        // Write access for others depends on the umask of the checkout.
        files.push(TaskFile { to, content: Bytes::from(content), mode: mode & 0o755, owner: None });
    }
    let size: usize = files.iter().map(|file| file.content.len()).sum();
    if files.len() != 1 && size > JOB_STORED_BYTES / 2 {
        return None;
    }
    let detail = if is_directory {
        project.info.copied_directories.insert(to.to_owned());
        "; its files are added to the image's directory instead of hiding it, and that directory is writable"
    } else if read_only || is_timezone {
        ""
    } else {
        "; the container's own changes are not kept"
    };
    let text = format!(
        "{} is copied into the job: the copy belongs to root and changes only with `minijob run`{detail}",
        quote(written)
    );
    project.note(at, text);
    project.count_embedded(at, size);
    Some(Source::Files(files))
}

/// Lists the files below a directory together with their paths in the container. Returns `None` if there are
/// too many, or if one is not a regular file or directory.
fn list_files(path: &Path, to: &str, stat: &impl Fn(&Path) -> PathKind) -> Option<Vec<(PathBuf, String)>> {
    let mut open = vec![(path.to_owned(), to.trim_end_matches('/').to_owned())];
    let mut files = Vec::new();
    while let Some((path, to)) = open.pop() {
        match stat(&path) {
            PathKind::File { .. } => files.push((path, to)),
            PathKind::Directory(names) => {
                open.extend(names.iter().rev().map(|name| (path.join(name), format!("{to}/{name}"))));
            }
            PathKind::Missing | PathKind::Other => return None,
        }
        if files.len() + open.len() > FILES_PER_TASK {
            return None;
        }
    }
    Some(files)
}
