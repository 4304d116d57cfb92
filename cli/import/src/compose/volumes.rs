//! `volumes` of a service: what of it outlives the container, where that is, and which files travel with the job.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use jobspec::validate::{FILES_PER_TASK, JOB_STORED_BYTES, TRAVELLING_FILE_BYTES, docker};
use jobspec::yaml::{Found, did_you_mean, nearest, quote};
use proto::model::TaskFile;

use super::project::Project;
use super::value::{Node, Span, Value};

/// What a container finds at a path.
#[derive(Clone, Debug)]
pub(super) struct Mounted {
    pub at: Span,
    pub to: String,
    pub read_only: bool,
    pub source: Source,
}

/// Where it comes from.
#[derive(Clone, Debug)]
pub(super) enum Source {
    /// A volume that the engine keeps, by its name there, and as the file calls it.
    Engine(String, String),
    /// A path of the node; of data, which is on one node and not on another, also as the file has it.
    Node(PathBuf, Option<String>),
    /// Files that travel with the job.
    Files(Vec<TaskFile>),
    /// Memory, with its options.
    Memory(String),
}

/// What every machine has: it is not data of one of them.
const SYSTEM: [&str; 16] = [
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

/// Files that say the same on every machine, or should: they travel, so that no agent need give them away.
const CLOCKS: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// The volumes that a project declares.
pub(super) struct Declared<'n> {
    /// The name before its own volumes, `shop_`.
    pub prefix: String,
    pub section: Option<&'n Node>,
}

/// Reads `volumes` of a service. What is mounted at a path twice is there once, as the later entry has it.
pub(super) fn volumes(
    project: &mut Project<'_>,
    node: &Node,
    service: &str,
    declared: &Declared<'_>,
) -> Vec<Mounted> {
    let Value::List(items) = &node.value else {
        return project
            .expected(node, "volumes", "a list", "write `volumes: [\"data:/var/lib/data\"]`")
            .unwrap_or_default();
    };
    let mut mounted: Vec<Mounted> = Vec::new();
    for item in items {
        let written = match &item.value {
            Value::Map(_) => long(project, item),
            _ => short(project, item),
        };
        let Some(one) = written.and_then(|written| resolved(project, item, written, service, declared))
        else {
            continue;
        };
        mounted.retain(|other| other.to.trim_end_matches('/') != one.to.trim_end_matches('/'));
        mounted.push(one);
    }
    mounted
}

/// An entry as it is written.
struct Written {
    source: String,
    to: String,
    read_only: bool,
    /// Whether its kind was said: a volume may have the name of a path otherwise.
    kind: Option<Kind>,
    /// Options of memory.
    options: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Volume,
    Bind,
    Memory,
}

fn short(project: &mut Project<'_>, node: &Node) -> Option<Written> {
    const WHAT: &str = "`SOURCE:PATH`, as in `data:/var/lib/data`";
    let text = project.text(node, "volumes")?;
    let parts: Vec<&str> = if is_windows(text) { vec![text] } else { text.split(':').collect() };
    let (source, to, mode) = match parts.as_slice() {
        [to] => ("", *to, ""),
        [source, to] => (*source, *to, ""),
        [source, to, mode] => (*source, *to, *mode),
        _ => return project.expected(node, "volumes", WHAT, ""),
    };
    let mut read_only = false;
    for option in mode.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" => read_only = true,
            // What they ask for is so, or is about other systems.
            "rw" | "cached" | "delegated" | "consistent" | "nocopy" | "private" | "rprivate" => {}
            "z" | "Z" => {
                project.note(node.at, format!("`{option}` is left out: nothing is labelled for SELinux"))
            }
            "shared" | "rshared" | "slave" | "rslave" => {
                let text = format!("`{option}` is left out: what is mounted below it later is not seen");
                project.note(node.at, text);
            }
            _ => return project.expected(node, "volumes", WHAT, "after the path `ro` or `rw` can follow"),
        }
    }
    Some(Written {
        source: source.to_owned(),
        to: to.to_owned(),
        read_only,
        kind: None,
        options: String::new(),
    })
}

/// Returns whether a path begins with a drive.
fn is_windows(text: &str) -> bool {
    matches!(text.as_bytes(), [drive, b':', b'\\' | b'/', ..] if drive.is_ascii_alphabetic())
}

fn long(project: &mut Project<'_>, node: &Node) -> Option<Written> {
    const KEYS: [&str; 9] =
        ["type", "source", "target", "read_only", "bind", "volume", "tmpfs", "consistency", "image"];
    project.known_keys(node, "a volume", &KEYS);
    let kind = match project.text_of(node, "type") {
        Some("volume") => Kind::Volume,
        Some("bind") => Kind::Bind,
        Some("tmpfs") => Kind::Memory,
        Some(_) => {
            return project.expected(
                node.get("type")?,
                "type",
                "`volume`, `bind` or `tmpfs`",
                "others have no counterpart",
            );
        }
        None => {
            project.fault(
                node.at,
                "the volume has no `type`",
                "write `type: volume`, `type: bind` or `type: tmpfs`",
            );
            return None;
        }
    };
    let Some(to) = project.text_of(node, "target").map(str::to_owned) else {
        project.fault(
            node.at,
            "the volume has no `target`",
            "name the path in the container: `target: /data`",
        );
        return None;
    };
    let source = project.text_of(node, "source").unwrap_or_default().to_owned();
    let read_only = node.get("read_only").and_then(|node| project.flag(node, "read_only")).unwrap_or(false);
    if let Some(part) = node.get("volume").and_then(|volume| volume.get("subpath")) {
        project.fault(
            part.at,
            "a part of a volume cannot be mounted alone",
            "mount the volume, and use the path below it",
        );
    }
    let memory = node.get("tmpfs");
    let size = memory.and_then(|memory| memory.get("size")).and_then(|node| project.size(node, "size"));
    let mode = memory.and_then(|memory| project.text_of(memory, "mode")).map(|mode| format!("mode={mode}"));
    let options: Vec<String> = size.map(|size| format!("size={size}")).into_iter().chain(mode).collect();
    Some(Written { source, to, read_only, kind: Some(kind), options: options.join(",") })
}

fn resolved(
    project: &mut Project<'_>,
    node: &Node,
    written: Written,
    service: &str,
    declared: &Declared<'_>,
) -> Option<Mounted> {
    let Written { source, to, read_only, kind, options } = written;
    if is_windows(&source) || is_windows(&to) {
        let path = if is_windows(&source) { &source } else { &to };
        project.fault(node.at, format!("{} is a path of Windows", quote(path)), "tasks run on Linux");
        return None;
    }
    if !to.starts_with('/') {
        return project.expected(node, "volumes", "an absolute path in the container", "");
    }
    let is_path = source.starts_with(['.', '/', '~']);
    let kind = kind.unwrap_or(if is_path { Kind::Bind } else { Kind::Volume });
    let source = match kind {
        Kind::Memory => Source::Memory(options),
        Kind::Volume if source.is_empty() => {
            let name = unnamed(project, node, service, &to, declared);
            Source::Engine(name.clone(), name)
        }
        Kind::Volume => named(project, node, &source, declared)?,
        Kind::Bind => {
            let is_beside = !source.starts_with(['/', '~']);
            let path = project.path(node.at, "volumes", &source)?;
            bound(project, node.at, (&path, &source), &to, read_only, is_beside)?
        }
    };
    Some(Mounted { at: node.at, to, read_only, source })
}

/// A volume without a name gets one, since its data would be lost with the container.
fn unnamed(
    project: &mut Project<'_>,
    node: &Node,
    service: &str,
    to: &str,
    declared: &Declared<'_>,
) -> String {
    let part = |text: &str| text.trim_matches('/').replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let name = format!("{}{}_{}", declared.prefix, part(service), part(to));
    project.note(node.at, format!("the volume at {} has no name, and gets one: `{name}`", quote(to)));
    name
}

/// Returns the volume that a name of the file means.
fn named(project: &mut Project<'_>, node: &Node, name: &str, declared: &Declared<'_>) -> Option<Source> {
    let known = declared.section.map(Node::entries).unwrap_or_default();
    let Some((key, volume)) = known.iter().find(|(key, _)| key.text == name) else {
        let hint = match nearest(name, known.iter().map(|(key, _)| key.text.as_str())) {
            Some(near) => did_you_mean(near),
            None => format!("declare it at the top: `volumes: {{{name}: }}`; a path begins with `./` or `/`"),
        };
        project.fault(node.at, format!("there is no volume {}", quote(name)), hint);
        return None;
    };
    project.known_keys(volume, "a volume", &["name", "driver", "driver_opts", "external", "labels"]);
    let external = volume.get("external");
    let is_external = external.is_some_and(|node| node.text().is_none_or(|text| text != "false"));
    let own = project.text_of(volume, "name").or_else(|| external?.get("name")?.text()).map(str::to_owned);
    let full = own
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
        return Some(Source::Node(project.path(at, "device", &device)?, Some(device)));
    }
    let is_made = is_external || (is_local && options.is_none_or(|options| options.entries().is_empty()));
    if !is_made {
        let hint = format!(
            "make it on the node (`docker volume create ... {full}`) and write `{name}: {{external: true, name: {full}}}`"
        );
        project.fault(
            key.at,
            format!("volumes are made without options, and {} has some", quote(name)),
            hint,
        );
        return None;
    }
    if !docker::is_volume(&full) {
        project.fault(
            key.at,
            format!("{} is no name of a volume", quote(&full)),
            "letters, digits, `_`, `-` and `.`",
        );
        return None;
    }
    Some(Source::Engine(full, name.to_owned()))
}

/// Decides what becomes of a path of this machine: files beside the compose file travel with the job, all else is on a node.
fn bound(
    project: &mut Project<'_>,
    at: Span,
    (path, written): (&Path, &str),
    to: &str,
    read_only: bool,
    is_beside: bool,
) -> Option<Source> {
    let on_node = |is_data: bool| Some(Source::Node(path.to_owned(), is_data.then(|| written.to_owned())));
    let look = |path: &Path| project.given.files.map_or(Found::Nothing, |files| files.look(path));
    let is_clock =
        CLOCKS.iter().any(|clock| path == Path::new(clock)) && matches!(look(path), Found::File { .. });
    if path == Path::new("/") {
        let hint = "mount what the service reads of it, such as `/proc` and `/sys`";
        project.fault(at, "the whole file system of a node cannot be mounted", hint);
        return None;
    }
    if !is_beside && !is_clock {
        let is_system = SYSTEM.iter().any(|known| path.starts_with(known));
        return on_node(!is_system);
    }
    let paths = match look(path) {
        Found::File { .. } => vec![(path.to_owned(), to.to_owned())],
        // What a container may write to is data.
        Found::Directory(_) if read_only => match below(path, to, &look) {
            Some(paths) => paths,
            None => return on_node(true),
        },
        Found::Nothing if project.given.files.is_some() && !project.asked.has_node => {
            let written = quote(written);
            let text = format!(
                "there is no {written}: make it before the job starts, a file or a directory as it is meant"
            );
            project.needs(at, format!("{written}, which is not there"), text);
            return on_node(true);
        }
        _ => return on_node(true),
    };
    let mut files = Vec::new();
    for (path, to) in paths {
        let Found::File { mode } = look(&path) else { return on_node(true) };
        let Ok(Some(content)) = project.read(&path, TRAVELLING_FILE_BYTES) else {
            return on_node(true);
        };
        files.push(TaskFile { to, content: Bytes::from(content), mode: mode & 0o777 });
    }
    let size: usize = files.iter().map(|file| file.content.len()).sum();
    // A directory of more than travels is data, whoever reads it.
    if files.len() != 1 && size > JOB_STORED_BYTES / 2 {
        return on_node(true);
    }
    if !read_only && !is_clock && files.len() == 1 {
        let text =
            format!("{} travels with the job: what the container writes into it is not kept", quote(written));
        project.note(at, text);
    }
    project.carry(at, size).then_some(Source::Files(files))
}

/// Returns the files below a directory with the paths that they have in the container; none: there are too many, or something else.
fn below(path: &Path, to: &str, look: &impl Fn(&Path) -> Found) -> Option<Vec<(PathBuf, String)>> {
    let mut open = vec![(path.to_owned(), to.trim_end_matches('/').to_owned())];
    let mut files = Vec::new();
    while let Some((path, to)) = open.pop() {
        match look(&path) {
            Found::File { .. } => files.push((path, to)),
            Found::Directory(names) => {
                open.extend(names.iter().rev().map(|name| (path.join(name), format!("{to}/{name}"))));
            }
            Found::Nothing | Found::Other => return None,
        }
        if files.len() + open.len() > FILES_PER_TASK {
            return None;
        }
    }
    Some(files)
}

/// Returns the last part of a path, by which a person knows it.
pub(super) fn shown(path: &Path) -> String {
    path.file_name().map_or_else(|| path.display().to_string(), |name| name.to_string_lossy().into_owned())
}
