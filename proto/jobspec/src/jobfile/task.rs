//! The keys of a task.

use std::collections::BTreeMap;

use proto::model::{Lifecycle, Limits, LogPolicy, Program, Task};
use proto::units::show_size;

use super::emit::Lines;
use super::keys::Shape::{Bool, Either, List, Map, Name, Section, Size, Text, Time, Words};
use super::keys::{Key, Level, key, later, whole};
use super::names::{Env, Scope};
use super::table::{Table, list};
use super::{confine, container, files, paths, signal, templates};
use crate::validate::{ENV_PER_TASK, LOG_FILES, NICE, OOM_SCORE};
use crate::yaml::{Node, Reader, Value, pairs, quote, shown};

const RENDERED: &str = "a file is put into a task's directory as it is written under `files`";
pub(super) const TASK_KEYS: &[Key] = &[
    key(
        "command",
        Text,
        "One program: an absolute path, one relative to the file, or a name looked up in PATH; not split at spaces",
    ),
    key("image", Text, "The image of a container, which runs in the place of a program of the node"),
    key(
        "entrypoint",
        Either(&List(&Text), &Text),
        "The container's program, where it is not that of its image",
    ),
    key("args", List(&Text), "Its arguments; those of the image if a container has none"),
    key("docker", Section(Level::Docker), "What the container engine is told of a container"),
    key("env", Map(&Text), "Its environment variables"),
    key(
        "env_files",
        List(&Either(&Text, &Section(Level::EnvFile))),
        "Files of NAME=VALUE lines: read with the job file, or on the node; `env` wins over them",
    ),
    key("files", List(&Section(Level::File)), "Files that travel with the job, written before each start"),
    key(
        "templates",
        List(&Section(Level::Template)),
        "Files that its node makes of what is known there, and makes again when that changes",
    ),
    key(
        "user",
        Text,
        "USER or USER:GROUP, names or numbers; the agent's default user, or that of the image, if it is not written",
    ),
    key("workdir", Text, "Where it starts; its own directory, or that of the image, if it is not written"),
    key("resources", Section(Level::Resources), "What it takes from its node, and may use at most"),
    key("mounts", List(&Section(Level::Mount)), "Volumes of its group that it sees"),
    key(
        "lifecycle",
        Either(&Words(&["main"]), &Section(Level::Lifecycle)),
        "When it runs beside its siblings; `main` if it is not written",
    ),
    key("restart", Section(Level::Restart), "What the node does after an end of this task alone"),
    key(
        "after",
        List(&Either(&Name, &Section(Level::After))),
        "Main tasks of its group that must have started, be healthy or be completed before it starts",
    ),
    key(
        "critical",
        Bool,
        "Whether its siblings are stopped when it has ended for good; the allocation then ends as it did",
    ),
    key(
        "stop_signal",
        Text,
        "Sent first when it must stop; SIGTERM, or what the image says, if it is not written",
    ),
    key("stop_timeout", Time, "After that SIGKILL for all of its processes; 5s if it is not written"),
    key("logs", Section(Level::Logs), "What is kept of its output, and where else it goes"),
    key(
        "rlimits",
        Map(&Either(&confine::RLIMIT, &Section(Level::Rlimit))),
        "Limits of the kernel by name (`nofile: 65536`)",
    ),
    key("nice", whole(NICE), "Its niceness; the agent's own if it is not written"),
    key("oom_score_adj", whole(OOM_SCORE), "How gladly the kernel ends it when the node's memory is short"),
    key(
        "capabilities",
        List(&Text),
        "Exactly these capabilities (`net_bind_service`); those of its user if it is not written",
    ),
    key("new_privileges", Bool, "Whether set-user-id programs may give it what it has not"),
    key("isolate", Section(Level::Isolate), "Namespaces of its own"),
    later("artifacts", RENDERED),
    later("secrets", "this version keeps no secrets"),
];

pub(super) const LOGS_KEYS: &[Key] = &[
    key("max_files", whole(LOG_FILES), "Files kept per stream; 10 if it is not written"),
    key("max_file_size", Size, "Size of each, at least 4KiB; 10MiB if it is not written"),
    key("retain", Time, "How long they are kept after the end of the allocation; 24h if it is not written"),
    key("file", Text, "An absolute path on the node to which both streams are appended, too"),
    key("to", Words(&["journald", "none"]), "Where both streams go, too: the node's journal"),
];

pub(super) const LIFECYCLE_KEYS: &[Key] = &[
    key(
        "hook",
        Words(&["main", "prestart", "poststart", "poststop"]),
        "When it starts: before the main tasks, after them, or after their end",
    ),
    key("sidecar", Bool, "Whether it lives alongside the main tasks and is stopped after them"),
];

/// Decodes a task from a table that may also hold the keys of other levels.
pub(super) fn task(reader: &mut Reader<'_>, table: &Table<'_>, scope: &Scope<'_>) -> Task {
    let env_files =
        table.get("env_files").map(|node| files::env_files(reader, node, scope)).unwrap_or_default();
    let env = env(reader, table, scope, &env_files);
    let known = Env { own: Some(&env), files: None, on_node: !env_files.on_node.is_empty() };
    let program = program(reader, table);
    let is_container = matches!(program, Program::Container(_));
    let logs = table.get("logs").map(|node| logs(reader, node, scope, &known)).unwrap_or_default();
    let stop_signal = table.get("stop_signal").and_then(|node| signal::signal(reader, node, "stop_signal"));
    let resources = table.get("resources").map(|node| confine::resources(reader, node));
    let (resources, limits) = resources.unwrap_or((Task::DEFAULT_RESOURCES, Limits::default()));
    let usual = Task { program, ..Task::new("") };
    Task {
        args: table.get("args").map(|node| args(reader, node, scope, &known)).unwrap_or_default(),
        user: table.text(reader, "user"),
        workdir: table.get("workdir").and_then(|node| workdir(reader, node, scope, &known, is_container)),
        env,
        resources,
        stop_signal: stop_signal.unwrap_or_else(|| usual.usual_stop_signal()),
        stop_timeout: table.duration(reader, "stop_timeout").unwrap_or(Task::DEFAULT_STOP_TIMEOUT),
        logs,
        lifecycle: table.get("lifecycle").and_then(|node| lifecycle(reader, node)).unwrap_or_default(),
        critical: table.flag(reader, "critical"),
        // Read where the task has siblings.
        restart: None,
        after: Vec::new(),
        limits,
        templates: table.get("templates").map(|node| templates::templates(reader, node)).unwrap_or_default(),
        files: table.get("files").map(|node| files::files(reader, node)).unwrap_or_default(),
        env_files: env_files.on_node,
        mounts: table.get("mounts").map(|node| files::mounts(reader, node)).unwrap_or_default(),
        confinement: confine::confinement(reader, table),
        program: usual.program,
    }
}

/// Reads what runs: a container where there is an `image`, else a program of the node.
fn program(reader: &mut Reader<'_>, table: &Table<'_>) -> Program {
    match container::image(table) {
        Some(image) => Program::Container(Box::new(container::container(reader, table, image))),
        None => {
            container::none(reader, table);
            Program::Command(command(reader, table))
        }
    }
}

fn lifecycle(reader: &mut Reader<'_>, node: &Node) -> Option<Lifecycle> {
    const HOOKS: [(&str, Lifecycle); 4] = [
        ("main", Lifecycle::Main),
        ("prestart", Lifecycle::Prestart { sidecar: false }),
        ("poststart", Lifecycle::Poststart { sidecar: false }),
        ("poststop", Lifecycle::Poststop),
    ];
    if let Value::Text { text, .. } = &node.value {
        let named = HOOKS.iter().any(|(word, _)| word == text);
        return match text.as_str() {
            "main" => Some(Lifecycle::Main),
            _ if named => {
                let hint = format!("write `lifecycle: {{hook: {text}}}`");
                reader.expected(node, "lifecycle", "`main` or a mapping", &hint)
            }
            _ => reader.expected(node, "lifecycle", "`main` or a mapping", "for example `{hook: prestart}`"),
        };
    }
    let table = Table::read(reader, node, &[Level::Lifecycle], "lifecycle");
    let sidecar = table.flag(reader, "sidecar");
    let hook = match table.get("hook") {
        Some(node) => reader.word(node, "hook", &HOOKS)?,
        None if sidecar => {
            let hint =
                "a sidecar begins before the main tasks (`hook: prestart`) or after them (`hook: poststart`)";
            table.lacks(reader, "hook", "`lifecycle` has no `hook`", hint);
            return None;
        }
        None => Lifecycle::Main,
    };
    match hook {
        Lifecycle::Prestart { .. } => Some(Lifecycle::Prestart { sidecar }),
        Lifecycle::Poststart { .. } => Some(Lifecycle::Poststart { sidecar }),
        Lifecycle::Main | Lifecycle::Poststop if sidecar => {
            let message = "only a `prestart` or `poststart` task can be a sidecar";
            reader.fault(table.key_at("sidecar"), message, "a main task runs as long as its siblings anyway");
            None
        }
        hook => Some(hook),
    }
}

fn command(reader: &mut Reader<'_>, table: &Table<'_>) -> String {
    let Some(node) = table.get("command") else {
        if !["tasks", "groups"].iter().any(|other| table.refused(other)) {
            let hint =
                "name the program to run: `command: /usr/bin/my-program`, or the `image` of a container";
            table.lacks(reader, "command", "`command` is missing", hint);
        }
        return String::new();
    };
    if let Value::List(items) = &node.value {
        let program = items.first().map_or_else(|| "`PROGRAM`".into(), |item| shown(item));
        let hint = format!("write {program} alone as `command`, and the rest as a list under `args`");
        return reader.expected(node, "command", "one program", &hint).unwrap_or_default();
    }
    let Some(text) = reader.text(node, "command") else { return String::new() };
    if text.trim().is_empty() {
        return String::new();
    }
    if text.contains("${") {
        let hint = "`${...}` works in `args`, `env`, `workdir`, `logs.file` and `env_files`; `command: /usr/bin/env` runs what its `args` say";
        reader.fault_within(node, "${", "`command` is taken as it is written, without `${...}`", hint);
    } else if let Some((program, rest)) = split_command(text) {
        let message = format!("`command` is {}, expected the name of one program", quote(text));
        // What stands in quotes may hold spaces; how far it goes is the author's to say.
        let simple = rest.split_whitespace().take_while(|word| !word.contains(['"', '\'']));
        let mut args: Vec<&str> = simple.take(6).collect();
        if args.len() < rest.split_whitespace().count() {
            args.push("...");
        }
        let hint = format!(
            "a string with spaces is not split: arguments go to `args`; write `command: {program}` and `args: [{}]`",
            args.join(", ")
        );
        reader.fault(node.at, message, hint);
    } else if text.contains('/') {
        return paths::from_file(reader, node, "command", text);
    }
    text.to_owned()
}

/// Returns program and arguments of a command that is surely a whole command line: a name with spaces, or a path before an option.
fn split_command(text: &str) -> Option<(&str, &str)> {
    let (program, rest) = text.split_once(char::is_whitespace)?;
    let is_path = text.contains('/') && program.contains('/');
    let has_options = rest.split_whitespace().any(|word| word.starts_with('-'));
    (!is_path || has_options).then_some((program, rest))
}

fn args(reader: &mut Reader<'_>, node: &Node, scope: &Scope<'_>, known: &Env<'_>) -> Vec<String> {
    let hint = match &node.value {
        Value::Text { text, .. } if text.split_whitespace().count() <= 1 => {
            format!("write `args: [{}]`", quote(text).trim_matches('`'))
        }
        Value::Text { .. } => "a string with spaces is not split: write `args: [first, second]`".to_owned(),
        _ => String::new(),
    };
    list(reader, node, "args", &hint, |reader, item| {
        let text = reader.text(item, "args")?;
        scope.check(reader, item, text, known);
        Some(text.to_owned())
    })
}

/// Returns the variables that files say and those written, which win.
fn env(
    reader: &mut Reader<'_>,
    table: &Table<'_>,
    scope: &Scope<'_>,
    files: &files::EnvFiles,
) -> BTreeMap<String, String> {
    let node = table.get("env");
    let entries =
        node.map(|node| pairs(reader, node, "env", "write `env: {NAME: value}`")).unwrap_or_default();
    // What a file holds is taken as it is; only what stands in the job file is filled in.
    let literal = |text: &String| text.replace("${", "$${");
    let mut env: BTreeMap<String, String> =
        files.variables.iter().map(|(name, text)| (name.clone(), literal(text))).collect();
    let count = entries.len() + env.len();
    if count > ENV_PER_TASK {
        let at = node.or(table.get("env_files")).map_or(table.at, |node| node.at);
        let message = format!("{count} variables, at most {} for a task", ENV_PER_TASK);
        reader.fault(at, message, "");
        return BTreeMap::new();
    }
    let known = Env { own: None, files: Some(&files.variables), on_node: !files.on_node.is_empty() };
    for (key, value) in entries {
        let Some(name) = reader.text(key, "env") else { continue };
        let text = reader.text(value, name).unwrap_or_default();
        scope.check(reader, value, text, &known);
        env.insert(name.to_owned(), known.with_files(text));
    }
    env
}

fn workdir(
    reader: &mut Reader<'_>,
    node: &Node,
    scope: &Scope<'_>,
    known: &Env<'_>,
    is_container: bool,
) -> Option<String> {
    let text = reader.text(node, "workdir")?;
    scope.check(reader, node, text, known);
    // A path that starts with a name is complete only when the task starts.
    Some(if is_container || text.is_empty() || text.starts_with("${") {
        text.to_owned()
    } else {
        paths::from_file(reader, node, "workdir", text)
    })
}

fn logs(reader: &mut Reader<'_>, node: &Node, scope: &Scope<'_>, known: &Env<'_>) -> LogPolicy {
    let table = Table::read(reader, node, &[Level::Logs], "logs");
    let default = LogPolicy::default();
    let size = table.get("max_file_size").and_then(|node| reader.size(node, "max_file_size", 0));
    let to = table.written("to").and_then(|node| reader.word(node, "to", &[("journald", true)]));
    LogPolicy {
        max_files: table.whole(reader, "max_files", LOG_FILES).unwrap_or(default.max_files),
        max_file_bytes: size.unwrap_or(default.max_file_bytes),
        retain: table.duration(reader, "retain").unwrap_or(default.retain),
        file: table.written("file").and_then(|node| paths::interpolated(reader, node, "file", scope, known)),
        journald: to.unwrap_or(false),
    }
}

pub(super) fn render_task(lines: &mut Lines, task: &Task) {
    match &task.program {
        Program::Command(command) => lines.text(8, "command", command),
        Program::Container(container) => container::render_container(lines, container),
    }
    let is_container = task.container().is_some();
    if !task.args.is_empty() || lines.wants(false) {
        lines.list(8, "args", &task.args);
    }
    lines.map(8, "env", &task.env);
    files::render_env_files(lines, &task.env_files);
    files::render_files(lines, &task.files);
    templates::render_templates(lines, &task.templates);
    match &task.user {
        Some(user) => lines.text(8, "user", user),
        None if is_container => lines.remark(8, "user: that of the image"),
        None => lines.remark(8, "user: the agent's default user"),
    }
    match &task.workdir {
        Some(workdir) => lines.text(8, "workdir", workdir),
        None if is_container => lines.remark(8, "workdir: that of the image"),
        None => lines.remark(8, "workdir: the task's own directory"),
    }
    confine::render_resources(lines, task);
    files::render_mounts(lines, &task.mounts);
    render_lifecycle(lines, task.lifecycle);
    lines.flag(8, "critical", task.critical);
    if task.stop_signal == Task::STOP_SIGNAL_OF_IMAGE {
        lines.remark(8, "stop_signal: that of the image");
    } else if lines.wants(task.stop_signal != task.usual_stop_signal()) {
        lines.yaml(8, "stop_signal", &signal::show(task.stop_signal));
    }
    lines.duration(8, "stop_timeout", task.stop_timeout, Task::DEFAULT_STOP_TIMEOUT);
    render_logs(lines, &task.logs);
    if is_container {
        confine::render_oom_score(lines, task.confinement.oom_score_adj);
    } else {
        confine::render_confinement(lines, &task.confinement);
    }
}

fn render_lifecycle(lines: &mut Lines, lifecycle: Lifecycle) {
    let (hook, sidecar) = match lifecycle {
        Lifecycle::Main if lines.wants(false) => return lines.yaml(8, "lifecycle", "main"),
        Lifecycle::Main => return,
        Lifecycle::Prestart { sidecar } => ("prestart", sidecar),
        Lifecycle::Poststart { sidecar } => ("poststart", sidecar),
        Lifecycle::Poststop => ("poststop", false),
    };
    let sidecar = if lines.wants(sidecar) { format!(", sidecar: {sidecar}") } else { String::new() };
    lines.yaml(8, "lifecycle", &format!("{{hook: {hook}{sidecar}}}"));
}

fn render_logs(lines: &mut Lines, logs: &LogPolicy) {
    let usual = LogPolicy::default();
    if !lines.wants(*logs != usual) {
        return;
    }
    lines.open(8, "logs");
    lines.number(10, "max_files", logs.max_files, usual.max_files);
    if lines.wants(logs.max_file_bytes != usual.max_file_bytes) {
        lines.yaml(10, "max_file_size", &show_size(logs.max_file_bytes));
    }
    lines.duration(10, "retain", logs.retain, usual.retain);
    match &logs.file {
        Some(file) => lines.text(10, "file", file),
        None if lines.wants(false) => lines.yaml(10, "file", "none"),
        None => {}
    }
    if lines.wants(logs.journald) {
        lines.yaml(10, "to", if logs.journald { "journald" } else { "none" });
    }
}
