//! The keys of a task.

use std::collections::{BTreeMap, BTreeSet};

use proto::model::{Lifecycle, LogPolicy, Program, Task};

use super::emit::{YamlWriter, in_flow};
use super::keys::Shape::{Bool, Name, Section, Text};
use super::keys::{Level, keys, keywords};
use super::scope::{EnvScope, Scope};
use super::syntax::{Syntax, boolean, duration, integer, size, text, text_map};
use super::table::{Table, is_unset, list, strings};
use super::{artifacts, container, depends, files, isolation, paths, services, signal, templates};
use crate::validate::{ENV_PER_TASK, LOG_FILES, NICE, OOM_SCORE};
use crate::yaml::{Node, Reader, Value, describe_node, pairs, quote};

keys!(TASK_KEYS: Level::Task => Task {
    command(manual): Text,
        "The program to run: an absolute path, a path relative to the job file, or a name in PATH; not split at spaces";
    image(manual): Text, "The container image to run instead of a `command`";
    build(manual): Text.or(Section(Level::Build)), "A directory with a Dockerfile, which `minijob run` builds and uploads";
    entrypoint(manual): Text.list().or(Text), "Overrides the image's entrypoint";
    args: Syntax::printed_by(Text.list(), YamlWriter::list),
        "The program's arguments (default for containers: from the image)";
    docker(manual): Section(Level::Docker), "Docker settings of a container task";
    env: text_map("").print_only(), "Environment variables";
    env_files: Syntax::printed_by(Text.or(Section(Level::EnvFile)).list(), files::render_env_files),
        "Files of NAME=VALUE lines, read at submission or on the node; `env` overrides them";
    sensitive_env(manual): Text.list(),
        "Variables of `env` whose values `plan` does not show; those from `env_files` are always included";
    secrets: files::secrets(), "Secrets to pass as environment variables or files";
    files: files::files().print_only(), "Files embedded in the job and written before each start";
    artifacts: artifacts::artifacts(), "Files and archives to download before the first start";
    templates: templates::templates(),
        "Files rendered on the node, and rendered again when their inputs change";
    user: text().optional(),
        "USER or USER:GROUP, as names or IDs (default: the agent's default user, or the image's user)";
    workdir(manual): Text,
        "The working directory (default: the task directory, or the image's working directory)";
    resources(manual): Section(Level::Resources), "CPU and memory reservations and limits";
    mounts: files::mounts(), "The group's volumes to mount";
    lifecycle: Syntax::new(keywords(&["main"]).or(Section(Level::Lifecycle)), lifecycle, render_lifecycle),
        "When the task runs relative to the group's main tasks (default: `main`)";
    restart(manual): Section(Level::Restart), "Overrides the group's restart policy for this task";
    after: Syntax::printed_by(Name.or(Section(Level::After)).list(), depends::render_after),
        "Main tasks of the group that must be started, healthy or completed before this task starts";
    critical: boolean(),
        "Stop the other tasks when this task exits and is not restarted; its result becomes the allocation's result";
    stop_signal: Syntax::scalar(Text, signal::signal, |number| signal::show(*number)),
        "The signal that asks the task to stop (default: SIGTERM, or the image's stop signal)";
    stop_timeout: duration(), "Time between the stop signal and SIGKILL (default: 5s)";
    before_stop: hook_command().omit_default(),
        "A program and its arguments, run in the task before the stop signal, for at most `stop_timeout`";
    logs(manual): Section(Level::Logs), "Log rotation, retention and forwarding";
    rlimits(confinement.rlimits): isolation::rlimits(), "Resource limits by name (`nofile: 65536`)";
    nice(confinement.nice): integer(NICE).or_comment("inherited from the agent").unless(Node::is_null),
        "The nice value (default: inherited from the agent)";
    oom_score_adj(confinement.oom_score_adj): integer(OOM_SCORE).or_comment("the kernel's default").unless(Node::is_null),
        "The OOM score adjustment; higher values are killed first when the node runs out of memory";
    // `none` is not accepted, because it could mean either no capabilities or the user's default ones.
    capabilities(confinement.capabilities): isolation::capabilities().or_comment("the user's default").unless(Node::is_null),
        "The exact set of Linux capabilities, such as `net_bind_service` (default: the user's capabilities)";
    new_privileges(confinement.new_privileges): boolean(),
        "Allow the task to gain privileges through setuid programs";
    isolate(confinement.isolate): isolation::isolate(), "Private Linux namespaces for the task";
});

keys!(LOGS_KEYS: Level::Logs => LogPolicy {
    max_files: integer(LOG_FILES), "Number of log files to keep per stream (default: 10)";
    max_file_size(max_file_bytes): size(), "Maximum size of each log file, at least 4KiB (default: 10MiB)";
    retain: duration(), "How long to keep logs after the allocation ends (default: 24h)";
    file: text().or_none().with_shape(Text).print_only(),
        "Also append stdout and stderr to this absolute path on the node";
    to(journald): journald(), "Also forward stdout and stderr to the node's journal";
});

keys!(LIFECYCLE_KEYS: Level::Lifecycle => () {
    hook(manual): keywords(&["main", "prestart", "poststart", "poststop"]),
        "When the task starts: before the main tasks, after they start, or after they stop";
    sidecar(manual): Bool, "Keep the task running alongside the main tasks, and stop it after them";
});

fn hook_command() -> Syntax<Vec<String>> {
    Syntax::new(
        Text.list(),
        |reader, node, key| Some(services::command(reader, node, key)),
        |out, key, words: &Vec<String>| out.list(key, words),
    )
}

/// Decodes a task from a table that may also hold the keys of other levels. The caller decodes `restart` and `after`
/// for tasks that are listed under `tasks`.
pub(super) fn task(reader: &mut Reader<'_>, table: &Table<'_>, scope: &Scope<'_>) -> Task {
    let env_files =
        table.get("env_files").map(|node| files::env_files(reader, node, scope)).unwrap_or_default();
    let (env, sensitive_env) = env(reader, table, scope, &env_files);
    let known = EnvScope { task: Some(&env), files: None, on_node: !env_files.on_node.is_empty() };
    let default = default_task(program(reader, table));
    let mut task = TASK_KEYS.decode(reader, table, default);
    // The files are read after the templates, which decides where the limit of their total size is reported.
    files::files().decode(reader, table, "files", &mut task.files);
    if let Some(node) = table.get("resources") {
        (task.resources, task.limits) = isolation::resources(reader, node);
    }
    let keeps_paths = task.container().is_some() || has_artifacts(table);
    Task {
        args: table.get("args").map(|node| args(reader, node, scope, &known)).unwrap_or_default(),
        workdir: table.get("workdir").and_then(|node| workdir(reader, node, scope, &known, keeps_paths)),
        logs: table.get("logs").map(|node| logs(reader, node, scope, &known)).unwrap_or_default(),
        env,
        sensitive_env,
        env_files: env_files.on_node,
        ..task
    }
}

fn default_task(program: Program) -> Task {
    let task = Task { program, ..Task::new("") };
    Task { stop_signal: task.default_stop_signal(), ..task }
}

/// In a task with artifacts, a relative `command` or `workdir` is resolved on the node, not against the job file.
fn has_artifacts(table: &Table<'_>) -> bool {
    table.get("artifacts").is_some_and(|node| matches!(&node.value, Value::List(items) if !items.is_empty()))
}

/// Decodes a container if the task has an `image` or a `build`, and a command otherwise.
fn program(reader: &mut Reader<'_>, table: &Table<'_>) -> Program {
    match table.get_non_null("image").or(table.get_non_null("build")) {
        Some(_) => Program::Container(Box::new(container::container(reader, table))),
        None => {
            container::reject_container_keys(reader, table);
            Program::Command(command(reader, table))
        }
    }
}

fn lifecycle(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Lifecycle> {
    const HOOKS: [(&str, Lifecycle); 4] = [
        ("main", Lifecycle::Main),
        ("prestart", Lifecycle::Prestart { sidecar: false }),
        ("poststart", Lifecycle::Poststart { sidecar: false }),
        ("poststop", Lifecycle::Poststop),
    ];
    if let Some(text) = node.as_text() {
        let hint = match text {
            "main" => return Some(Lifecycle::Main),
            _ if HOOKS.iter().any(|(word, _)| *word == text) => {
                format!("write `lifecycle: {{hook: {text}}}`")
            }
            _ => "for example `{hook: prestart}`".to_owned(),
        };
        return reader.expected(node, key, "`main` or a mapping", &hint);
    }
    let table = Table::read(reader, node, &[Level::Lifecycle], key);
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
        let mut args: Vec<String> = simple.take(6).map(in_flow).collect();
        if args.len() < rest.split_whitespace().count() {
            args.push("...".to_owned());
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
            format!("write `args: [{}]`", in_flow(text))
        }
        Value::Text { .. } => "a string with spaces is not split: write `args: [first, second]`".to_owned(),
        _ => String::new(),
    };
    list(reader, node, "args", &hint, |reader, item| paths::interpolated(reader, item, "args", scope, known))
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
    let at = node.or(table.get("env_files")).map_or(table.at, |node| node.at);
    if !reader.check_count(at, "environment variables in a task", count, ENV_PER_TASK, "") {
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
    let text = paths::interpolated(reader, node, "workdir", scope, known)?;
    // A path that starts with `${` can only be resolved when the task starts.
    let is_kept = keeps_paths || text.is_empty() || text.starts_with("${");
    Some(if is_kept { text } else { paths::resolve(reader, node, "workdir", &text) })
}

fn logs(reader: &mut Reader<'_>, node: &Node, scope: &Scope<'_>, known: &EnvScope<'_>) -> LogPolicy {
    let table = Table::read(reader, node, &[Level::Logs], "logs");
    let file = table.get_set("file").and_then(|node| paths::interpolated(reader, node, "file", scope, known));
    LOGS_KEYS.decode(reader, &table, LogPolicy { file, ..LogPolicy::default() })
}

fn journald() -> Syntax<bool> {
    Syntax::scalar(
        keywords(&["journald", "none"]),
        |reader, node, key| reader.keyword(node, key, &[("journald", true)]),
        |is_forwarded| if *is_forwarded { "journald" } else { "none" }.to_owned(),
    )
    .unless(is_unset)
}

/// Writes all keys of a task except `restart` and `after`.
pub(super) fn render_task(out: &mut YamlWriter, task: &Task) {
    let default = default_task(task.program.clone());
    let print = |out: &mut YamlWriter, keys: &[&str]| TASK_KEYS.print_keys(out, keys, task, &default);
    let (user, workdir) = match &task.program {
        Program::Command(command) => {
            out.text("command", command);
            ("the agent's default user", "the task's own directory")
        }
        Program::Container(container) => {
            container::render_container(out, container);
            ("from the image", "from the image")
        }
    };
    print(out, &["args", "env"]);
    if !task.sensitive_env.is_empty() {
        out.list("sensitive_env", &Vec::from_iter(task.sensitive_env.iter().cloned()));
    }
    print(out, &["env_files", "secrets", "artifacts", "files", "templates"]);
    out.text_or_comment("user", task.user.as_deref(), user);
    out.text_or_comment("workdir", task.workdir.as_deref(), workdir);
    isolation::render_resources(out, &task.resources, &task.limits);
    print(out, &["mounts", "lifecycle", "critical"]);
    if task.stop_signal == Task::STOP_SIGNAL_OF_IMAGE {
        out.comment("stop_signal: from the image");
    } else {
        print(out, &["stop_signal"]);
    }
    print(out, &["stop_timeout", "before_stop"]);
    if out.should_write(task.logs != default.logs) {
        out.nested("logs", |out| LOGS_KEYS.print(out, &task.logs, &default.logs));
    }
    if task.container().is_some() {
        print(out, &["oom_score_adj"]);
    } else {
        print(out, &["rlimits", "nice", "oom_score_adj", "capabilities", "new_privileges", "isolate"]);
    }
}

fn render_lifecycle(out: &mut YamlWriter, key: &str, lifecycle: &Lifecycle) {
    let (hook, sidecar) = match *lifecycle {
        Lifecycle::Main => return out.yaml(key, "main"),
        Lifecycle::Prestart { sidecar } => ("prestart", sidecar),
        Lifecycle::Poststart { sidecar } => ("poststart", sidecar),
        Lifecycle::Poststop => ("poststop", false),
    };
    let sidecar = if out.should_write(sidecar) { format!(", sidecar: {sidecar}") } else { String::new() };
    out.yaml(key, &format!("{{hook: {hook}{sidecar}}}"));
}
