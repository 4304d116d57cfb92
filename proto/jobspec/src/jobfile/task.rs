//! The keys of a task.

use std::collections::{BTreeMap, BTreeSet};

use proto::model::{Lifecycle, Limits, LogPolicy, Program, Task};
use proto::units::show_size;

use super::emit::YamlWriter;
use super::keys::Shape::{Bool, Either, Keywords, List, Map, Name, Section, Size, Text, Time};
use super::keys::{Key, Level, integer, key};
use super::scope::{EnvScope, Scope};
use super::table::{Table, list, strings};
use super::{artifacts, container, files, isolation, paths, secrets, signal, templates};
use crate::validate::{ENV_PER_TASK, LOG_FILES, NICE, OOM_SCORE};
use crate::yaml::{Node, Reader, Value, describe_node, pairs, quote};

pub(super) const TASK_KEYS: &[Key] = &[
    key(
        "command",
        Text,
        "The program to run: an absolute path, a path relative to the job file, or a name in PATH; not split at spaces",
    ),
    key("image", Text, "The container image to run instead of a `command`"),
    key("entrypoint", Either(&List(&Text), &Text), "Overrides the image's entrypoint"),
    key("args", List(&Text), "The program's arguments (default for containers: from the image)"),
    key("docker", Section(Level::Docker), "Docker settings of a container task"),
    key("env", Map(&Text), "Environment variables"),
    key(
        "env_files",
        List(&Either(&Text, &Section(Level::EnvFile))),
        "Files of NAME=VALUE lines, read at submission or on the node; `env` overrides them",
    ),
    key(
        "sensitive_env",
        List(&Text),
        "Variables of `env` whose values `plan` does not show; those from `env_files` are always included",
    ),
    key("secrets", List(&Section(Level::Secret)), "Secrets to pass as environment variables or files"),
    key("files", List(&Section(Level::File)), "Files embedded in the job and written before each start"),
    key(
        "artifacts",
        List(&Section(Level::Artifact)),
        "Files and archives to download before the first start",
    ),
    key(
        "templates",
        List(&Section(Level::Template)),
        "Files rendered on the node, and rendered again when their inputs change",
    ),
    key(
        "user",
        Text,
        "USER or USER:GROUP, as names or IDs (default: the agent's default user, or the image's user)",
    ),
    key(
        "workdir",
        Text,
        "The working directory (default: the task directory, or the image's working directory)",
    ),
    key("resources", Section(Level::Resources), "CPU and memory reservations and limits"),
    key("mounts", List(&Section(Level::Mount)), "The group's volumes to mount"),
    key(
        "lifecycle",
        Either(&Keywords(&["main"]), &Section(Level::Lifecycle)),
        "When the task runs relative to the group's main tasks (default: `main`)",
    ),
    key("restart", Section(Level::Restart), "Overrides the group's restart policy for this task"),
    key(
        "after",
        List(&Either(&Name, &Section(Level::After))),
        "Main tasks of the group that must be started, healthy or completed before this task starts",
    ),
    key(
        "critical",
        Bool,
        "Stop the other tasks when this task exits and is not restarted; its result becomes the allocation's result",
    ),
    key(
        "stop_signal",
        Text,
        "The signal that asks the task to stop (default: SIGTERM, or the image's stop signal)",
    ),
    key("stop_timeout", Time, "Time between the stop signal and SIGKILL (default: 5s)"),
    key("logs", Section(Level::Logs), "Log rotation, retention and forwarding"),
    key(
        "rlimits",
        Map(&Either(&isolation::RLIMIT, &Section(Level::Rlimit))),
        "Resource limits by name (`nofile: 65536`)",
    ),
    key("nice", integer(NICE), "The nice value (default: inherited from the agent)"),
    key(
        "oom_score_adj",
        integer(OOM_SCORE),
        "The OOM score adjustment; higher values are killed first when the node runs out of memory",
    ),
    key(
        "capabilities",
        List(&Text),
        "The exact set of Linux capabilities, such as `net_bind_service` (default: the user's capabilities)",
    ),
    key("new_privileges", Bool, "Allow the task to gain privileges through setuid programs"),
    key("isolate", Section(Level::Isolate), "Private Linux namespaces for the task"),
];

pub(super) const LOGS_KEYS: &[Key] = &[
    key("max_files", integer(LOG_FILES), "Number of log files to keep per stream (default: 10)"),
    key("max_file_size", Size, "Maximum size of each log file, at least 4KiB (default: 10MiB)"),
    key("retain", Time, "How long to keep logs after the allocation ends (default: 24h)"),
    key("file", Text, "Also append stdout and stderr to this absolute path on the node"),
    key("to", Keywords(&["journald", "none"]), "Also forward stdout and stderr to the node's journal"),
];

pub(super) const LIFECYCLE_KEYS: &[Key] = &[
    key(
        "hook",
        Keywords(&["main", "prestart", "poststart", "poststop"]),
        "When the task starts: before the main tasks, after they start, or after they stop",
    ),
    key("sidecar", Bool, "Keep the task running alongside the main tasks, and stop it after them"),
];

/// Decodes a task from a table that may also hold the keys of other levels.
pub(super) fn task(reader: &mut Reader<'_>, table: &Table<'_>, scope: &Scope<'_>) -> Task {
    let env_files =
        table.get("env_files").map(|node| files::env_files(reader, node, scope)).unwrap_or_default();
    let (env, sensitive_env) = env(reader, table, scope, &env_files);
    let known = EnvScope { task: Some(&env), files: None, on_node: !env_files.on_node.is_empty() };
    let artifacts = table.get("artifacts").map(|node| artifacts::artifacts(reader, node)).unwrap_or_default();
    let program = program(reader, table);
    let keeps_paths = matches!(program, Program::Container(_)) || has_artifacts(table);
    let logs = table.get("logs").map(|node| logs(reader, node, scope, &known)).unwrap_or_default();
    let stop_signal = table.get("stop_signal").and_then(|node| signal::signal(reader, node, "stop_signal"));
    let resources = table.get("resources").map(|node| isolation::resources(reader, node));
    let (resources, limits) = resources.unwrap_or((Task::DEFAULT_RESOURCES, Limits::default()));
    let default = Task { program, ..Task::new("") };
    Task {
        args: table.get("args").map(|node| args(reader, node, scope, &known)).unwrap_or_default(),
        user: table.text(reader, "user"),
        workdir: table.get("workdir").and_then(|node| workdir(reader, node, scope, &known, keeps_paths)),
        env,
        sensitive_env,
        resources,
        stop_signal: stop_signal.unwrap_or_else(|| default.default_stop_signal()),
        stop_timeout: table.duration(reader, "stop_timeout").unwrap_or(Task::DEFAULT_STOP_TIMEOUT),
        logs,
        lifecycle: table.get("lifecycle").and_then(|node| lifecycle(reader, node)).unwrap_or_default(),
        critical: table.flag(reader, "critical"),
        // The caller sets these for tasks that are listed under `tasks`.
        restart: None,
        after: Vec::new(),
        limits,
        templates: table.get("templates").map(|node| templates::templates(reader, node)).unwrap_or_default(),
        files: table.get("files").map(|node| files::files(reader, node)).unwrap_or_default(),
        env_files: env_files.on_node,
        secrets: table.get("secrets").map(|node| secrets::secrets(reader, node)).unwrap_or_default(),
        secret_versions: BTreeMap::new(),
        artifacts,
        mounts: table.get("mounts").map(|node| files::mounts(reader, node)).unwrap_or_default(),
        confinement: isolation::confinement(reader, table),
        program: default.program,
    }
}

/// In a task with artifacts, a relative `command` or `workdir` is resolved on the node, not against the job file.
fn has_artifacts(table: &Table<'_>) -> bool {
    table.get("artifacts").is_some_and(|node| matches!(&node.value, Value::List(items) if !items.is_empty()))
}

/// Decodes a container if the task has an `image`, and a command otherwise.
fn program(reader: &mut Reader<'_>, table: &Table<'_>) -> Program {
    match container::image(table) {
        Some(image) => Program::Container(Box::new(container::container(reader, table, image))),
        None => {
            container::reject_container_keys(reader, table);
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
        Some(node) => reader.keyword(node, "hook", &HOOKS)?,
        None if sidecar => {
            let hint =
                "a sidecar starts before the main tasks (`hook: prestart`) or after them (`hook: poststart`)";
            table.report_missing(reader, "hook", "`lifecycle` has no `hook`", hint);
            return None;
        }
        None => Lifecycle::Main,
    };
    match hook {
        Lifecycle::Prestart { .. } => Some(Lifecycle::Prestart { sidecar }),
        Lifecycle::Poststart { .. } => Some(Lifecycle::Poststart { sidecar }),
        Lifecycle::Main | Lifecycle::Poststop if sidecar => {
            let message = "only a `prestart` or `poststart` task can be a sidecar";
            reader.error(table.key_at("sidecar"), message, "remove `sidecar`, or change `hook`");
            None
        }
        hook => Some(hook),
    }
}

fn command(reader: &mut Reader<'_>, table: &Table<'_>) -> String {
    let Some(node) = table.get("command") else {
        if !["tasks", "groups"].iter().any(|other| table.was_reported(other)) {
            let hint =
                "name the program to run: `command: /usr/bin/my-program`, or the `image` of a container";
            table.report_missing(reader, "command", "`command` is missing", hint);
        }
        return String::new();
    };
    if let Value::List(items) = &node.value {
        let program = items.first().map_or_else(|| "`PROGRAM`".into(), |item| describe_node(item));
        let hint = format!("write {program} alone as `command`, and the rest as a list under `args`");
        return reader.expected(node, "command", "one program", &hint).unwrap_or_default();
    }
    let Some(text) = reader.text(node, "command") else { return String::new() };
    if text.trim().is_empty() {
        return String::new();
    }
    if text.contains("${") {
        let hint = "`${...}` works in `args`, `env`, `workdir`, `logs.file` and `env_files`; for a variable program, use `command: /usr/bin/env` and put the program in `args`";
        reader.error_within(node, "${", "`command` does not support `${...}` interpolation", hint);
    } else if let Some((program, rest)) = split_command(text) {
        let message = format!("`command` is {}, expected the name of one program", quote(text));
        // Stop the suggestion at the first quote, because quoted arguments may contain spaces.
        let simple = rest.split_whitespace().take_while(|word| !word.contains(['"', '\'']));
        let mut args: Vec<&str> = simple.take(6).collect();
        if args.len() < rest.split_whitespace().count() {
            args.push("...");
        }
        let hint = format!(
            "a string with spaces is not split: arguments go to `args`; write `command: {program}` and `args: [{}]`",
            args.join(", ")
        );
        reader.error(node.at, message, hint);
    } else if text.contains('/') && !has_artifacts(table) {
        return paths::resolve(reader, node, "command", text);
    }
    text.to_owned()
}

/// Splits `text` into program and arguments if it is clearly a command line: a bare name followed by more
/// words, or a path followed by an option.
fn split_command(text: &str) -> Option<(&str, &str)> {
    let (program, rest) = text.split_once(char::is_whitespace)?;
    let is_path = text.contains('/') && program.contains('/');
    let has_options = rest.split_whitespace().any(|word| word.starts_with('-'));
    (!is_path || has_options).then_some((program, rest))
}

fn args(reader: &mut Reader<'_>, node: &Node, scope: &Scope<'_>, known: &EnvScope<'_>) -> Vec<String> {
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

/// Merges the variables from embedded environment files with `env`, which takes precedence. Also returns the
/// names of the sensitive variables, which include all that contain a value from a file.
fn env(
    reader: &mut Reader<'_>,
    table: &Table<'_>,
    scope: &Scope<'_>,
    files: &files::EnvFiles,
) -> (BTreeMap<String, String>, BTreeSet<String>) {
    let node = table.get("env");
    let entries =
        node.map(|node| pairs(reader, node, "env", "write `env: {NAME: value}`")).unwrap_or_default();
    // Escape values from files, because only values in the job file are interpolated.
    let literal = |text: &String| text.replace("${", "$${");
    let mut env: BTreeMap<String, String> =
        files.variables.iter().map(|(name, text)| (name.clone(), literal(text))).collect();
    let count = entries.len() + env.len();
    if count > ENV_PER_TASK {
        let at = node.or(table.get("env_files")).map_or(table.at, |node| node.at);
        let message = format!("too many environment variables in a task: {count} (limit {})", ENV_PER_TASK);
        reader.error(at, message, "");
        return Default::default();
    }
    let mut sensitive: BTreeSet<String> = env.keys().cloned().collect();
    let known = EnvScope { task: None, files: Some(&files.variables), on_node: !files.on_node.is_empty() };
    for (key, value) in entries {
        let Some(name) = reader.text(key, "env") else { continue };
        let text = reader.text(value, name).unwrap_or_default();
        scope.check(reader, value, text, &known);
        let filled = known.substitute_file_vars(text);
        match filled == text {
            true => sensitive.remove(name),
            false => sensitive.insert(name.to_owned()),
        };
        env.insert(name.to_owned(), filled);
    }
    if let Some(node) = table.get("sensitive_env") {
        sensitive.extend(strings(reader, node, "sensitive_env", "write `sensitive_env: [API_KEY]`"));
    }
    (env, sensitive)
}

fn workdir(
    reader: &mut Reader<'_>,
    node: &Node,
    scope: &Scope<'_>,
    known: &EnvScope<'_>,
    keeps_paths: bool,
) -> Option<String> {
    let text = reader.text(node, "workdir")?;
    scope.check(reader, node, text, known);
    // A path that starts with `${` can only be resolved when the task starts.
    Some(if keeps_paths || text.is_empty() || text.starts_with("${") {
        text.to_owned()
    } else {
        paths::resolve(reader, node, "workdir", text)
    })
}

fn logs(reader: &mut Reader<'_>, node: &Node, scope: &Scope<'_>, known: &EnvScope<'_>) -> LogPolicy {
    let table = Table::read(reader, node, &[Level::Logs], "logs");
    let default = LogPolicy::default();
    let size = table.get("max_file_size").and_then(|node| reader.size(node, "max_file_size", 0));
    let to = table.get_set("to").and_then(|node| reader.keyword(node, "to", &[("journald", true)]));
    LogPolicy {
        max_files: table.integer(reader, "max_files", LOG_FILES).unwrap_or(default.max_files),
        max_file_bytes: size.unwrap_or(default.max_file_bytes),
        retain: table.duration(reader, "retain").unwrap_or(default.retain),
        file: table.get_set("file").and_then(|node| paths::interpolated(reader, node, "file", scope, known)),
        journald: to.unwrap_or(false),
    }
}

pub(super) fn render_task(out: &mut YamlWriter, task: &Task) {
    match &task.program {
        Program::Command(command) => out.text(8, "command", command),
        Program::Container(container) => container::render_container(out, container),
    }
    let is_container = task.container().is_some();
    if !task.args.is_empty() || out.should_write(false) {
        out.list(8, "args", &task.args);
    }
    out.map(8, "env", &task.env);
    if !task.sensitive_env.is_empty() {
        out.list(8, "sensitive_env", &Vec::from_iter(task.sensitive_env.iter().cloned()));
    }
    files::render_env_files(out, &task.env_files);
    secrets::render_secrets(out, &task.secrets);
    artifacts::render_artifacts(out, &task.artifacts);
    files::render_files(out, &task.files);
    templates::render_templates(out, &task.templates);
    match &task.user {
        Some(user) => out.text(8, "user", user),
        None if is_container => out.comment(8, "user: from the image"),
        None => out.comment(8, "user: the agent's default user"),
    }
    match &task.workdir {
        Some(workdir) => out.text(8, "workdir", workdir),
        None if is_container => out.comment(8, "workdir: from the image"),
        None => out.comment(8, "workdir: the task's own directory"),
    }
    isolation::render_resources(out, task);
    files::render_mounts(out, &task.mounts);
    render_lifecycle(out, task.lifecycle);
    out.flag(8, "critical", task.critical);
    if task.stop_signal == Task::STOP_SIGNAL_OF_IMAGE {
        out.comment(8, "stop_signal: from the image");
    } else if out.should_write(task.stop_signal != task.default_stop_signal()) {
        out.yaml(8, "stop_signal", &signal::show(task.stop_signal));
    }
    out.duration(8, "stop_timeout", task.stop_timeout, Task::DEFAULT_STOP_TIMEOUT);
    render_logs(out, &task.logs);
    if is_container {
        isolation::render_oom_score(out, task.confinement.oom_score_adj);
    } else {
        isolation::render_confinement(out, &task.confinement);
    }
}

fn render_lifecycle(out: &mut YamlWriter, lifecycle: Lifecycle) {
    let (hook, sidecar) = match lifecycle {
        Lifecycle::Main if out.should_write(false) => return out.yaml(8, "lifecycle", "main"),
        Lifecycle::Main => return,
        Lifecycle::Prestart { sidecar } => ("prestart", sidecar),
        Lifecycle::Poststart { sidecar } => ("poststart", sidecar),
        Lifecycle::Poststop => ("poststop", false),
    };
    let sidecar = if out.should_write(sidecar) { format!(", sidecar: {sidecar}") } else { String::new() };
    out.yaml(8, "lifecycle", &format!("{{hook: {hook}{sidecar}}}"));
}

fn render_logs(out: &mut YamlWriter, logs: &LogPolicy) {
    let default = LogPolicy::default();
    if !out.should_write(*logs != default) {
        return;
    }
    out.open(8, "logs");
    out.number(10, "max_files", logs.max_files, default.max_files);
    if out.should_write(logs.max_file_bytes != default.max_file_bytes) {
        out.yaml(10, "max_file_size", &show_size(logs.max_file_bytes));
    }
    out.duration(10, "retain", logs.retain, default.retain);
    match &logs.file {
        Some(file) => out.text(10, "file", file),
        None if out.should_write(false) => out.yaml(10, "file", "none"),
        None => {}
    }
    if out.should_write(logs.journald) {
        out.yaml(10, "to", if logs.journald { "journald" } else { "none" });
    }
}
