//! Converts a monexec service to a task and a restart policy.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use jobspec::interpolate;
use jobspec::validate::rules;
use jobspec::yaml::{Entries, Mark, Node, Reader, Value, describe_node, did_you_mean, nearest, quote};
use proto::model::policy::MIN_DELAY;
use proto::model::{Backoff, Group, Interval, JobType, OnExhausted, Restart, RestartOn, Task};
use proto::units::{parse_duration, show_duration};

use super::super::{duration, escape_interpolation};
use super::{Note, environment, key_text};
use crate::normalize::clean_path;

/// monexec's default restart delay.
const DEFAULT_DELAY: Duration = Duration::from_secs(6);
/// monexec's default stop timeout.
const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The signal with which monexec stops programs.
const SIGINT: i32 = 2;

const KEYS: [&str; 11] = [
    "label",
    "command",
    "args",
    "environment",
    "envFiles",
    "workdir",
    "stop_timeout",
    "restart_delay",
    "restart",
    "logFile",
    "raw",
];

/// A converted service: its task and the restart policy of its group.
pub(super) struct Service {
    pub at: Mark,
    /// The service's label, or the file name of its program if it has none.
    pub label: String,
    pub has_label: bool,
    pub task: Task,
    pub restart: Restart,
}

impl Service {
    /// Wraps the task in a group. `name` becomes the name of the task.
    pub fn into_group(self, name: String) -> Group {
        Group {
            restart: self.restart,
            keeps_count: true,
            ..Group::new(JobType::Service, BTreeMap::from([(name, self.task)]))
        }
    }
}

/// Converts a service. The result is meaningful only if no error was recorded.
pub(super) fn service(reader: &mut Reader<'_>, node: &Node, notes: &mut Vec<Note>) -> Service {
    let (entries, command_typo) = entries(reader, node, notes);
    let workdir = workdir(reader, &entries);
    let command = entries.nonempty_text(reader, "command").unwrap_or_default();
    let label = entries.nonempty_text(reader, "label");
    let name =
        || Path::new(command).file_name().map_or_else(String::new, |name| name.to_string_lossy().into());
    if command.trim().is_empty() {
        no_command(reader, node, command_typo);
    }
    let mut task = Task::new(program(reader, &entries, command, workdir.as_deref()));
    task.args = entries.get("args").map(|node| args(reader, node)).unwrap_or_default();
    task.workdir = workdir.as_deref().map(escape_interpolation);
    environment::read(reader, &entries, &mut task, notes);
    task.stop_signal = SIGINT;
    task.stop_timeout = read_duration(reader, &entries, "stop_timeout", Duration::ZERO, notes)
        .unwrap_or(DEFAULT_STOP_TIMEOUT);
    task.logs.file = log_file(reader, &entries, workdir.as_deref());
    check_raw(reader, &entries, notes);
    let restart = restart(reader, &entries, notes);
    let has_label = label.is_some();
    Service { at: node.at, label: label.map_or_else(name, str::to_owned), has_label, task, restart }
}

/// Returns the entries of a service, and the unknown key that resembles `command`, if there is one.
fn entries<'n>(
    reader: &mut Reader<'_>,
    node: &'n Node,
    notes: &mut Vec<Note>,
) -> (Entries<'n>, Option<&'n Node>) {
    const HINT: &str = "write `- command: ...`";
    if node.is_null() {
        reader.expected::<()>(node, "a service", "a mapping (`key: value`)", HINT);
    }
    let (entries, unknown) = Entries::split(reader, node, "a service", &KEYS, HINT);
    let mut command_typo = None;
    for (key, _) in unknown {
        let suggestion = nearest(key_text(key), KEYS.into_iter());
        let hint = suggestion.map_or_else(String::new, |word| format!("; {}", did_you_mean(word)));
        let text = format!("unknown service key {} is ignored{hint}", quote(key_text(key)));
        notes.push(Note::new(key.at.line, text));
        if suggestion == Some("command") {
            command_typo.get_or_insert(key);
        }
    }
    (entries, command_typo)
}

/// Returns the working directory, which defaults to the directory of the file.
fn workdir(reader: &mut Reader<'_>, entries: &Entries<'_>) -> Option<String> {
    let base = match reader.inputs.base.map(Path::to_str) {
        Some(None) => {
            let hint = "move the file to a directory whose path is valid UTF-8";
            reader.error(entries.at, "the path of this file is not valid UTF-8", hint);
            return None;
        }
        Some(Some(base)) => Some(base),
        None => None,
    };
    let Some(text) = entries.nonempty_text(reader, "workdir") else { return base.map(str::to_owned) };
    resolve_path(reader, entries.value_at("workdir"), "workdir", text, base)
}

/// Returns the program. A command that contains `/` is resolved against the working directory. Any other
/// command is looked up in `PATH` at run time.
fn program(reader: &mut Reader<'_>, entries: &Entries<'_>, command: &str, workdir: Option<&str>) -> String {
    let at = entries.value_at("command");
    if command.contains("${") {
        let hint = "use `command: /usr/bin/env` and put the program in `args`";
        let message = format!("`command` is {}: a program name cannot contain `${{`", quote(command));
        reader.error(at, message, hint);
    } else if command.contains('/') {
        return resolve_path(reader, at, "command", command, workdir).unwrap_or_default();
    }
    command.to_owned()
}

fn no_command(reader: &mut Reader<'_>, service: &Node, typo: Option<&Node>) {
    let message = "the service has no `command`";
    match typo {
        Some(typo) => {
            let message = format!("{message}, and {} is not a valid key", quote(key_text(typo)));
            reader.error(typo.at, message, did_you_mean("command"));
        }
        None => reader.missing(service.at, message, "name the program: `command: /usr/bin/my-program`"),
    }
}

fn log_file(reader: &mut Reader<'_>, entries: &Entries<'_>, workdir: Option<&str>) -> Option<String> {
    let text = entries.nonempty_text(reader, "logFile")?;
    let at = entries.value_at("logFile");
    let file = resolve_path(reader, at, "logFile", text, workdir)?;
    let is_plain = interpolate::is_plain(&file);
    let error = match rules::absolute(&file) {
        Err(error) => error,
        Ok(()) if !is_plain => "not allowed because it contains `${`",
        Ok(()) => return Some(file),
    };
    reader.error(at, format!("`logFile` is {}, a path that is {error}", quote(text)), "choose another file");
    None
}

/// Resolves a path to a normalized absolute path. A relative path is an error if there is no base directory,
/// as with standard input.
fn resolve_path(
    reader: &mut Reader<'_>,
    at: Mark,
    key: &str,
    text: &str,
    base: Option<&str>,
) -> Option<String> {
    if base.is_none() && !text.starts_with('/') {
        let hint = "relative paths cannot be resolved when the file is read from standard input: use an absolute path";
        reader.error(at, format!("`{key}` is {}, a relative path", quote(text)), hint);
        return None;
    }
    Some(clean_path(&Path::new(base.unwrap_or("/")).join(text)).to_string_lossy().into_owned())
}

fn check_raw(reader: &mut Reader<'_>, entries: &Entries<'_>, notes: &mut Vec<Note>) {
    let Some(node) = entries.get("raw") else { return };
    match reader.text(node, "raw").map(str::to_ascii_lowercase).as_deref() {
        Some("true" | "yes" | "on" | "y") => {
            let text = "`raw` is ignored: use `minijob supervise --raw` to print output unchanged";
            notes.push(Note::new(node.at.line, text));
        }
        Some("false" | "no" | "off" | "n") | None => {}
        Some(_) => _ = reader.expected::<()>(node, "raw", "`true` or `false`", ""),
    }
}

fn restart(reader: &mut Reader<'_>, entries: &Entries<'_>, notes: &mut Vec<Note>) -> Restart {
    let delay = read_duration(reader, entries, "restart_delay", MIN_DELAY, notes).unwrap_or(DEFAULT_DELAY);
    let attempts =
        entries.get("restart").and_then(|node| reader.integer(node, "restart", -1..=rules::MAX_ATTEMPTS));
    Restart {
        // Go's zero value is indistinguishable from an unset key, so 0 means unlimited.
        attempts: attempts.filter(|attempts| *attempts > 0).and_then(|attempts| u32::try_from(attempts).ok()),
        interval: Interval::Forever,
        delay,
        backoff: Backoff::Constant,
        max_delay: delay,
        jitter_percent: 0,
        on_exhausted: OnExhausted::Fail,
        on: RestartOn::Any,
    }
}

/// Reads a duration, rounded to whole milliseconds and raised to at least `min`. Returns `None` if monexec
/// would use its default.
fn read_duration(
    reader: &mut Reader<'_>,
    entries: &Entries<'_>,
    key: &str,
    min: Duration,
    notes: &mut Vec<Note>,
) -> Option<Duration> {
    duration_value(reader, entries.get(key)?, key, min, notes)
}

/// Like [`read_duration`], for the value of `key`.
pub(super) fn duration_value(
    reader: &mut Reader<'_>,
    node: &Node,
    key: &str,
    min: Duration,
    notes: &mut Vec<Note>,
) -> Option<Duration> {
    const EXPECTED: &str = "a duration such as `5s` or `1m30s`";
    let Some(text) = node.as_text() else { return reader.expected(node, key, EXPECTED, "") };
    let Some(exact) = duration::parse_monexec(text) else { return reader.expected(node, key, EXPECTED, "") };
    // Go's zero value is indistinguishable from an unset key.
    if exact.is_zero() {
        return None;
    }
    let rounded = Duration::from_millis(proto::time::millis(exact)).max(min);
    let written = show_duration(rounded);
    if parse_duration(&written).is_err() {
        return reader.expected(node, key, "at most `3650d`, ten years", "");
    }
    if rounded != exact {
        let nanos = if text.parse::<u64>().is_ok() { " (nanoseconds in monexec)" } else { "" };
        let min = if rounded == min { ", the minimum" } else { "" };
        let text = format!("`{key}` is {}{nanos} and becomes {written}{min}", describe_node(node));
        notes.push(Note::new(node.at.line, text));
    }
    Some(rounded)
}

fn args(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    let Value::List(items) = &node.value else {
        let hint = "a string with spaces is not split: write `args: [first, second]`";
        return reader.expected(node, "args", "a list of strings", hint).unwrap_or_default();
    };
    let arg = |item: &Node| match item.value {
        Value::Null => Some(String::new()),
        _ => reader.text(item, "args").map(escape_interpolation),
    };
    items.iter().map(|item| &**item).filter_map(arg).collect()
}
