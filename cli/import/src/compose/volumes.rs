//! Converts the `volumes` of a service to Docker volumes, host paths, tmpfs mounts or files embedded in the
//! job.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use jobspec::validate::{EMBEDDED_FILE_BYTES, FILES_PER_TASK, JOB_STORED_BYTES, docker};
use jobspec::yaml::{PathKind, did_you_mean, nearest, quote};
use proto::model::TaskFile;

use super::project::Project;
use super::value::{Node, Span, Value};

/// A resolved entry of `volumes`.
#[derive(Clone, Debug)]
pub(super) struct ResolvedMount {
    pub at: Span,
    pub to: String,
    pub read_only: bool,
    pub source: Source,
}

/// The source of a mount.
#[derive(Clone, Debug)]
pub(super) enum Source {
    /// A Docker volume: its name in Docker and its name in the Compose file.
    DockerVolume(String, String),
    /// A path on the node. For host-specific data, the second field is the path as written in the file.
    HostPath(PathBuf, Option<String>),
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

/// Time zone files, which should be the same on every host. They are embedded in the job, so that they need
/// no `allow_paths` entry.
const TIMEZONE_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// The top-level `volumes` section.
pub(super) struct DeclaredVolumes<'n> {
    /// The prefix of the project's volume names, such as `shop_`.
    pub prefix: String,
    pub section: Option<&'n Node>,
}

/// Reads the `volumes` of a service. If two entries have the same target, the later one wins.
pub(super) fn volumes(
    project: &mut Project<'_>,
    node: &Node,
    service: &str,
    declared: &DeclaredVolumes<'_>,
) -> Vec<ResolvedMount> {
    let Value::List(items) = &node.value else {
        return project
            .expected(node, "volumes", "a list", "write `volumes: [\"data:/var/lib/data\"]`")
            .unwrap_or_default();
    };
    let mut mounted: Vec<ResolvedMount> = Vec::new();
    for item in items {
        let entry = match &item.value {
            Value::Map(_) => parse_long(project, item),
            _ => parse_short(project, item),
        };
        let Some(one) = entry.and_then(|entry| resolve(project, item, entry, service, declared)) else {
            continue;
        };
        mounted.retain(|other| other.to.trim_end_matches('/') != one.to.trim_end_matches('/'));
        mounted.push(one);
    }
    mounted
}

/// An entry of `volumes` before its source is resolved.
struct VolumeEntry {
    source: String,
    to: String,
    read_only: bool,
    /// The `type` from the long syntax. If it is missing, the form of the source determines it.
    kind: Option<Kind>,
    /// Mount options for a tmpfs.
    options: String,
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
    let mut read_only = false;
    for option in mode.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" => read_only = true,
            // These options are defaults or apply only to other platforms.
            "rw" | "cached" | "delegated" | "consistent" | "nocopy" | "private" | "rprivate" => {}
            "z" | "Z" => {
                project.note(node.at, format!("`{option}` is ignored: SELinux relabeling is not supported"))
            }
            "shared" | "rshared" | "slave" | "rslave" => {
                let text = format!("`{option}` is ignored: mount propagation is not supported");
                project.note(node.at, text);
            }
            _ => {
                return project.expected(
                    node,
                    "volumes",
                    EXPECTED,
                    "the mode after the path must be `ro` or `rw`",
                );
            }
        }
    }
    Some(VolumeEntry {
        source: source.to_owned(),
        to: to.to_owned(),
        read_only,
        kind: None,
        options: String::new(),
    })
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
            return project.expected(
                node.get("type")?,
                "type",
                "`volume`, `bind` or `tmpfs`",
                "other types are not supported",
            );
        }
        None => {
            project.error(
                node.at,
                "the volume has no `type`",
                "write `type: volume`, `type: bind` or `type: tmpfs`",
            );
            return None;
        }
    };
    let Some(to) = project.optional_text(node, "target").map(str::to_owned) else {
        project.error(
            node.at,
            "the volume has no `target`",
            "set the path in the container: `target: /data`",
        );
        return None;
    };
    let source = project.optional_text(node, "source").unwrap_or_default().to_owned();
    let read_only = node.get("read_only").and_then(|node| project.flag(node, "read_only")).unwrap_or(false);
    if let Some(part) = node.get("volume").and_then(|volume| volume.get("subpath")) {
        project.error(
            part.at,
            "`subpath` is not supported",
            "mount the whole volume and use the path inside it",
        );
    }
    let memory = node.get("tmpfs");
    let size = memory.and_then(|memory| memory.get("size")).and_then(|node| project.size(node, "size"));
    let mode =
        memory.and_then(|memory| project.optional_text(memory, "mode")).map(|mode| format!("mode={mode}"));
    let options: Vec<String> = size.map(|size| format!("size={size}")).into_iter().chain(mode).collect();
    Some(VolumeEntry { source, to, read_only, kind: Some(kind), options: options.join(",") })
}

fn resolve(
    project: &mut Project<'_>,
    node: &Node,
    entry: VolumeEntry,
    service: &str,
    declared: &DeclaredVolumes<'_>,
) -> Option<ResolvedMount> {
    let VolumeEntry { source, to, read_only, kind, options } = entry;
    if is_windows(&source) || is_windows(&to) {
        let path = if is_windows(&source) { &source } else { &to };
        project.error(node.at, format!("{} is a Windows path", quote(path)), "tasks run on Linux");
        return None;
    }
    if !to.starts_with('/') {
        return project.expected(node, "volumes", "an absolute path in the container", "");
    }
    let is_path = source.starts_with(['.', '/', '~']);
    let kind = kind.unwrap_or(if is_path { Kind::Bind } else { Kind::Volume });
    let source = match kind {
        Kind::Tmpfs => Source::Tmpfs(options),
        Kind::Volume if source.is_empty() => {
            let name = name_anonymous_volume(project, node, service, &to, declared);
            Source::DockerVolume(name.clone(), name)
        }
        Kind::Volume => resolve_named(project, node, &source, declared)?,
        Kind::Bind => {
            let is_relative = !source.starts_with(['/', '~']);
            let path = project.path(node.at, "volumes", &source)?;
            resolve_bind(project, node.at, (&path, &source), &to, read_only, is_relative)?
        }
    };
    Some(ResolvedMount { at: node.at, to, read_only, source })
}

/// Generates a name for an anonymous volume, whose data would otherwise be lost with the container.
fn name_anonymous_volume(
    project: &mut Project<'_>,
    node: &Node,
    service: &str,
    to: &str,
    declared: &DeclaredVolumes<'_>,
) -> String {
    let part = |text: &str| text.trim_matches('/').replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let name = format!("{}{}_{}", declared.prefix, part(service), part(to));
    project.note(node.at, format!("the anonymous volume at {} is named `{name}`", quote(to)));
    name
}

/// Resolves a named volume through its top-level declaration.
fn resolve_named(
    project: &mut Project<'_>,
    node: &Node,
    name: &str,
    declared: &DeclaredVolumes<'_>,
) -> Option<Source> {
    let known = declared.section.map(Node::entries).unwrap_or_default();
    let Some((key, volume)) = known.iter().find(|(key, _)| key.text == name) else {
        let hint = match nearest(name, known.iter().map(|(key, _)| key.text.as_str())) {
            Some(near) => did_you_mean(near),
            None => format!(
                "declare it at the top level: `volumes: {{{name}: }}`; a path must begin with `./` or `/`"
            ),
        };
        project.error(node.at, format!("volume {} is not declared", quote(name)), hint);
        return None;
    };
    project.check_keys(volume, "a volume", &["name", "driver", "driver_opts", "external", "labels"]);
    let external = volume.get("external");
    let is_external = external.is_some_and(|node| node.text().is_none_or(|text| text != "false"));
    let explicit_name =
        project.optional_text(volume, "name").or_else(|| external?.get("name")?.text()).map(str::to_owned);
    let full = explicit_name
        .unwrap_or_else(|| if is_external { name.to_owned() } else { format!("{}{name}", declared.prefix) });
    let options = volume.get("driver_opts");
    let option = |key: &str| options.and_then(|options| options.get(key)).and_then(Node::text);
    let is_local = volume.get("driver").and_then(Node::text).is_none_or(|driver| driver == "local");
    if is_local
        && option("o").is_some_and(|o| o.split(',').any(|o| o == "bind"))
        && option("device").is_some()
    {
        let device = option("device").unwrap_or_default().to_owned();
        let at = options.map_or(key.at, |options| options.at);
        return Some(Source::HostPath(project.path(at, "device", &device)?, Some(device)));
    }
    let is_supported =
        is_external || (is_local && options.is_none_or(|options| options.entries().is_empty()));
    if !is_supported {
        let hint = format!(
            "create it on the node (`docker volume create ... {full}`) and declare it as `{name}: {{external: true, name: {full}}}`"
        );
        project.error(
            key.at,
            format!("volume {} uses a driver or driver options, which are not supported", quote(name)),
            hint,
        );
        return None;
    }
    if !docker::is_volume_name(&full) {
        project.error(
            key.at,
            format!("{} is not a valid volume name", quote(&full)),
            "use only letters, digits, `_`, `-` and `.`",
        );
        return None;
    }
    Some(Source::DockerVolume(full, name.to_owned()))
}

/// Resolves a bind mount. Small files and read-only directories with a relative path are embedded in the job.
/// Everything else stays a path on the node.
fn resolve_bind(
    project: &mut Project<'_>,
    at: Span,
    (path, quoted): (&Path, &str),
    to: &str,
    read_only: bool,
    is_relative: bool,
) -> Option<Source> {
    let on_node = |is_data: bool| Some(Source::HostPath(path.to_owned(), is_data.then(|| quoted.to_owned())));
    let stat = |path: &Path| project.given.files.map_or(PathKind::Missing, |files| files.stat(path));
    let is_timezone = TIMEZONE_FILES.iter().any(|clock| path == Path::new(clock))
        && matches!(stat(path), PathKind::File { .. });
    if path == Path::new("/") {
        let hint = "mount only the paths that the service needs, such as `/proc` and `/sys`";
        project.error(at, "the whole file system of a node cannot be mounted", hint);
        return None;
    }
    if !is_relative && !is_timezone {
        let is_system = SYSTEM_PATHS.iter().any(|known| path.starts_with(known));
        return on_node(!is_system);
    }
    let paths = match stat(path) {
        PathKind::File { .. } => vec![(path.to_owned(), to.to_owned())],
        // A writable directory holds data, so only read-only directories are embedded.
        PathKind::Directory(_) if read_only => match list_files(path, to, &stat) {
            Some(paths) => paths,
            None => return on_node(true),
        },
        PathKind::Missing if project.given.files.is_some() && !project.options.has_node => {
            let quoted = quote(quoted);
            let text = format!("{quoted} does not exist: create the file or directory before the job starts");
            project.needs(at, format!("{quoted}, which does not exist"), text);
            return on_node(true);
        }
        _ => return on_node(true),
    };
    let mut files = Vec::new();
    for (path, to) in paths {
        let PathKind::File { mode } = stat(&path) else { return on_node(true) };
        let Ok(Some(content)) = project.read(&path, EMBEDDED_FILE_BYTES) else {
            return on_node(true);
        };
        files.push(TaskFile { to, content: Bytes::from(content), mode: mode & 0o777 });
    }
    let size: usize = files.iter().map(|file| file.content.len()).sum();
    // A directory that is too large to embed is treated as data, even if it is read-only.
    if files.len() != 1 && size > JOB_STORED_BYTES / 2 {
        return on_node(true);
    }
    if !read_only && !is_timezone && files.len() == 1 {
        let text = format!(
            "{} is embedded in the job: changes that the container makes to it are not kept",
            quote(quoted)
        );
        project.note(at, text);
    }
    project.count_embedded(at, size).then_some(Source::Files(files))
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

/// Returns the last component of a path.
pub(super) fn base_name(path: &Path) -> String {
    path.file_name().map_or_else(|| path.display().to_string(), |name| name.to_string_lossy().into_owned())
}
