//! Resource limits and isolation of a task: `resources`, `rlimits`, `capabilities`, `isolate`.

use std::collections::BTreeMap;

use proto::model::{CAPABILITIES, Confinement, Isolate, Limits, Resources, Rlimit, Task};
use proto::units::{show_cpu, show_size};

use super::emit::YamlWriter;
use super::keys::Shape::{Bool, Cpu, Either, Integer, Keywords, Size};
use super::keys::{Key, Level, NONE, Shape, integer, key};
use super::table::{Table, strings};
use crate::validate::rules::MIN_MEMORY_LIMIT;
use crate::validate::{NICE, OOM_SCORE, PIDS};
use crate::yaml::{Node, Reader, Value, pairs, quote};

pub(super) const RESOURCES_KEYS: &[Key] = &[
    key("cpu", Cpu, "CPU to reserve, in cores or millicores (default: 50m)"),
    key("memory", Size, "Memory to reserve, also used as the limit (default: 32MiB reserved, no limit)"),
    key(
        "memory_limit",
        Either(&Size, &NONE),
        "Memory usage above which the kernel kills the task, at least 1MiB",
    ),
    key("cpu_limit", Either(&Cpu, &NONE), "Maximum CPU usage (default: `none`)"),
    key("pids", Either(&integer(PIDS), &NONE), "Maximum number of processes and threads (default: `none`)"),
];

pub(super) const RLIMIT: Shape = Either(&Integer(0, i64::MAX), &Keywords(&["unlimited"]));
pub(super) const RLIMIT_KEYS: &[Key] = &[
    key("soft", RLIMIT, "The enforced limit; the task can raise it up to `hard`"),
    key("hard", RLIMIT, "The ceiling for the soft limit"),
];

pub(super) const ISOLATE_KEYS: &[Key] = &[
    key("pid", Bool, "Use a private PID namespace, so that the task sees only its own processes"),
    key("ipc", Bool, "Use private message queues, semaphores and shared memory"),
    key("mount", Bool, "Use a private mount namespace with a private /tmp"),
    key(
        "network",
        Keywords(&["none", "host"]),
        "`none` gives the task only a private loopback interface (default: `host`)",
    ),
];

/// Decodes `resources` into reservations and kernel-enforced limits.
pub(super) fn resources(reader: &mut Reader<'_>, node: &Node) -> (Resources, Limits) {
    let table = Table::read(reader, node, &[Level::Resources], "resources");
    let cpu = table.get("cpu").and_then(|node| reader.cpu(node, "cpu")).map(u64::from);
    let memory = table.get("memory").and_then(|node| reader.size(node, "memory", 1));
    let limits = Limits {
        // `memory` is also the limit, unless `memory_limit` is set.
        memory_bytes: match table.get("memory_limit") {
            None => memory.inspect(|memory| check_implied_limit(reader, &table, *memory)),
            Some(_) => table.get_set("memory_limit").and_then(|node| reader.size(node, "memory_limit", 0)),
        },
        cpu_millis: table.get_set("cpu_limit").and_then(|node| reader.cpu(node, "cpu_limit")).map(u64::from),
        pids: table.get_set("pids").and_then(|_| table.integer(reader, "pids", PIDS)),
    };
    // The default reservation never exceeds the limit.
    let Resources { cpu_millis, memory_bytes } = Task::DEFAULT_RESOURCES;
    let default_cpu = limits.cpu_millis.map_or(cpu_millis, |limit| limit.min(cpu_millis));
    let default_memory = limits.memory_bytes.map_or(memory_bytes, |limit| limit.min(memory_bytes));
    let resources =
        Resources { cpu_millis: cpu.unwrap_or(default_cpu), memory_bytes: memory.unwrap_or(default_memory) };
    (resources, limits)
}

/// Explains a memory limit that is too low at `memory`, because the file has no `memory_limit` to point at.
fn check_implied_limit(reader: &mut Reader<'_>, table: &Table<'_>, memory: u64) {
    if let Some(node) = table.get("memory").filter(|_| memory < MIN_MEMORY_LIMIT) {
        let message = format!("`memory` must be at least `{}`", show_size(MIN_MEMORY_LIMIT));
        reader.error(node.at, message, "`memory` is also the memory limit unless `memory_limit` is set");
    }
}

/// Decodes the isolation and privilege settings of a process task.
pub(super) fn confinement(reader: &mut Reader<'_>, table: &Table<'_>) -> Confinement {
    // Do not treat `none` as unset here: it could mean either no capabilities or the user's default ones.
    let non_null = |key| table.get(key).filter(|node| !matches!(node.value, Value::Null));
    Confinement {
        rlimits: table.get("rlimits").map(|node| rlimits(reader, node, "rlimits")).unwrap_or_default(),
        nice: non_null("nice").and_then(|_| table.integer(reader, "nice", NICE)),
        oom_score_adj: non_null("oom_score_adj")
            .and_then(|_| table.integer(reader, "oom_score_adj", OOM_SCORE)),
        capabilities: non_null("capabilities").map(|node| capabilities(reader, node)),
        new_privileges: table.flag(reader, "new_privileges"),
        isolate: table.get("isolate").map(|node| isolate(reader, node)).unwrap_or_default(),
    }
}

/// Decodes a mapping of rlimits. Names are case-insensitive and may have the `RLIMIT_` prefix.
pub(super) fn rlimits(reader: &mut Reader<'_>, node: &Node, key: &str) -> BTreeMap<String, Rlimit> {
    let mut limits = BTreeMap::new();
    for (name, value) in pairs(reader, node, key, &format!("write `{key}: {{nofile: 65536}}`")) {
        let (at, Some(written)) = (name.at, reader.text(name, key)) else { continue };
        let name = written.to_ascii_lowercase();
        let name = name.strip_prefix("rlimit_").unwrap_or(&name);
        if limits.contains_key(name) {
            reader.error(at, format!("duplicate key {}", quote(name)), "");
        }
        if let Some(limit) = rlimit(reader, value, name) {
            limits.insert(name.to_owned(), limit);
        }
    }
    limits
}

fn rlimit(reader: &mut Reader<'_>, node: &Node, name: &str) -> Option<Rlimit> {
    if !matches!(node.value, Value::Map(_)) {
        let both = rlimit_value(reader, node, name)?;
        return Some(Rlimit { soft: both, hard: both });
    }
    let table = Table::read(reader, node, &[Level::Rlimit], name);
    let (Some(soft), Some(hard)) = (table.get("soft"), table.get("hard")) else {
        let message = format!("{} needs both `soft` and `hard`", quote(name));
        table.report_missing(reader, "hard", &message, "or write a single number to set both");
        return None;
    };
    let (soft, hard) = (rlimit_value(reader, soft, "soft")?, rlimit_value(reader, hard, "hard")?);
    Some(Rlimit { soft, hard })
}

/// Decodes a number, or `unlimited` as `Some(None)`.
fn rlimit_value(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Option<u64>> {
    let Value::Text { text, .. } = &node.value else {
        return reader.expected(node, key, "a whole number or `unlimited`", "");
    };
    if text == "unlimited" {
        return Some(None);
    }
    match text.parse::<u64>() {
        Ok(number) if !text.starts_with('+') => Some(Some(number)),
        _ => reader.expected(node, key, "a whole number or `unlimited`", ""),
    }
}

fn capabilities(reader: &mut Reader<'_>, node: &Node) -> Vec<String> {
    let hint = "write `capabilities: [net_bind_service]`";
    let mut names = strings(reader, node, "capabilities", hint);
    names.iter_mut().for_each(|name| *name = capability(name));
    // An invalid list keeps its order, so that validation can point at the item.
    if names.iter().all(|name| CAPABILITIES.contains(&name.as_str())) {
        names.sort_unstable();
        names.dedup();
    }
    names
}

/// Normalizes the name of a capability: `CAP_NET_ADMIN` becomes `net_admin`.
pub(super) fn capability(name: &str) -> String {
    let lower = name.to_ascii_lowercase();
    lower.strip_prefix("cap_").unwrap_or(&lower).to_owned()
}

fn isolate(reader: &mut Reader<'_>, node: &Node) -> Isolate {
    if !matches!(node.value, Value::Map(_) | Value::Null) {
        let hint =
            "list the namespaces to isolate: `isolate: {pid: true, ipc: true, mount: true, network: none}`";
        return reader.expected(node, "isolate", "a mapping", hint).unwrap_or_default();
    }
    let table = Table::read(reader, node, &[Level::Isolate], "isolate");
    let mut flag = |key| table.flag(reader, key);
    let (pid, ipc, mount) = (flag("pid"), flag("ipc"), flag("mount"));
    let word = |node| reader.keyword(node, "network", &[("none", true), ("host", false)]);
    let network = table.get("network").and_then(word).unwrap_or(false);
    Isolate { pid, ipc, mount, network }
}

pub(super) fn render_resources(out: &mut YamlWriter, task: &Task) {
    let none = || "none".to_owned();
    let cpu = |millis: u64| show_cpu(u32::try_from(millis).unwrap_or(u32::MAX));
    let (resources, limits) = (&task.resources, &task.limits);
    let (memory, memory_limit) = needs_memory_keys(task);
    // The default reservation never exceeds the limit.
    let default = Task::DEFAULT_RESOURCES.cpu_millis;
    let default_cpu = limits.cpu_millis.map_or(default, |limit| limit.min(default));
    let is_non_default = [
        resources.cpu_millis != default_cpu,
        memory,
        limits.cpu_millis.is_some(),
        memory_limit,
        limits.pids.is_some(),
    ];
    if !out.should_write(is_non_default.contains(&true)) {
        return;
    }
    out.open(8, "resources");
    let values = [
        ("cpu", cpu(resources.cpu_millis)),
        ("memory", show_size(resources.memory_bytes)),
        ("cpu_limit", limits.cpu_millis.map_or_else(none, cpu)),
        ("memory_limit", limits.memory_bytes.map_or_else(none, show_size)),
        ("pids", limits.pids.map_or_else(none, |pids| pids.to_string())),
    ];
    for ((key, value), is_non_default) in values.iter().zip(is_non_default) {
        if out.should_write(is_non_default) {
            out.yaml(10, key, value);
        }
    }
}

/// Returns whether the brief form needs `memory` and `memory_limit`. Each key affects the default of the
/// other.
fn needs_memory_keys(task: &Task) -> (bool, bool) {
    let (reserved, default) = (task.resources.memory_bytes, Task::DEFAULT_RESOURCES.memory_bytes);
    match task.limits.memory_bytes {
        None => (reserved != default, reserved != default),
        Some(limit) if limit == reserved => (true, false),
        Some(limit) => (reserved != limit.min(default), true),
    }
}

pub(super) fn render_rlimits(
    out: &mut YamlWriter,
    indent: usize,
    key: &str,
    limits: &BTreeMap<String, Rlimit>,
) {
    out.open_map(indent, key, limits.is_empty());
    for (name, Rlimit { soft, hard }) in limits {
        let shown = |value: &Option<u64>| value.map_or_else(|| "unlimited".to_owned(), |n| n.to_string());
        let (soft, hard) = (shown(soft), shown(hard));
        let both = format!("{{soft: {soft}, hard: {hard}}}");
        out.yaml(indent + 2, name, if soft == hard { &soft } else { &both });
    }
}

pub(super) fn render_oom_score(out: &mut YamlWriter, score: Option<i16>) {
    match score {
        Some(score) => out.yaml(8, "oom_score_adj", &score.to_string()),
        None => out.comment(8, "oom_score_adj: the kernel's default"),
    }
}

pub(super) fn render_confinement(out: &mut YamlWriter, confinement: &Confinement) {
    render_rlimits(out, 8, "rlimits", &confinement.rlimits);
    match confinement.nice {
        Some(nice) => out.yaml(8, "nice", &nice.to_string()),
        None => out.comment(8, "nice: inherited from the agent"),
    }
    render_oom_score(out, confinement.oom_score_adj);
    match &confinement.capabilities {
        Some(names) => out.list(8, "capabilities", names),
        None => out.comment(8, "capabilities: the user's default"),
    }
    out.flag(8, "new_privileges", confinement.new_privileges);
    render_isolate(out, confinement.isolate);
}

fn render_isolate(out: &mut YamlWriter, isolate: Isolate) {
    if !out.should_write(isolate != Isolate::default()) {
        return;
    }
    out.open(8, "isolate");
    for (key, value) in [("pid", isolate.pid), ("ipc", isolate.ipc), ("mount", isolate.mount)] {
        out.flag(10, key, value);
    }
    if out.should_write(isolate.network) {
        out.yaml(10, "network", if isolate.network { "none" } else { "host" });
    }
}
