//! Resource limits and isolation of a task: `resources`, `rlimits`, `capabilities`, `isolate`.

use std::collections::BTreeMap;

use proto::model::{CAPABILITIES, Confinement, Isolate, Limits, Resources, Rlimit, Task};
use proto::units::{show_cpu, show_size};

use super::emit::Lines;
use super::keys::Shape::{Bool, Cpu, Either, Size, Whole, Words};
use super::keys::{Key, Level, NONE, Shape, key, later, whole};
use super::table::{Table, texts};
use crate::validate::rules::MEMORY_LIMIT_LEAST;
use crate::validate::{NICE, OOM_SCORE, PIDS};
use crate::yaml::{Node, Reader, Value, pairs, quote};

pub(super) const RESOURCES_KEYS: &[Key] = &[
    key("cpu", Cpu, "Reserved on the node: cores or thousandths of one; 50m if it is not written"),
    key("memory", Size, "Reserved on the node and the limit; 32MiB and no limit if it is not written"),
    key("memory_limit", Either(&Size, &NONE), "Beyond this much memory the kernel ends it, at least 1MiB"),
    key("cpu_limit", Either(&Cpu, &NONE), "The most CPU that it gets; `none` if it is not written"),
    key(
        "pids",
        Either(&whole(PIDS), &NONE),
        "Processes and threads it may have; `none` if it is not written",
    ),
    later("disk", "disk is neither reserved nor limited"),
];

pub(super) const RLIMIT: Shape = Either(&Whole(0, i64::MAX), &Words(&["unlimited"]));
pub(super) const RLIMIT_KEYS: &[Key] = &[
    key("soft", RLIMIT, "What applies; the task may raise it up to `hard`"),
    key("hard", RLIMIT, "What `soft` may be raised to"),
];

pub(super) const ISOLATE_KEYS: &[Key] = &[
    key("pid", Bool, "It sees only its own processes"),
    key("ipc", Bool, "Its own message queues, semaphores and shared memory"),
    key("mount", Bool, "Its own mounts, with a /tmp of its own"),
    key(
        "network",
        Words(&["none", "host"]),
        "`none`: nothing but a loopback of its own; `host` if it is not written",
    ),
];

/// Reads `resources`: what is reserved, and what the kernel enforces.
pub(super) fn resources(reader: &mut Reader<'_>, node: &Node) -> (Resources, Limits) {
    let table = Table::read(reader, node, &[Level::Resources], "resources");
    let cpu = table.get("cpu").and_then(|node| reader.cpu(node, "cpu")).map(u64::from);
    let memory = table.get("memory").and_then(|node| reader.size(node, "memory", 1));
    let limits = Limits {
        // `memory` is also the limit, unless `memory_limit` is written.
        memory_bytes: match table.get("memory_limit") {
            None => memory.inspect(|memory| check_implied_limit(reader, &table, *memory)),
            Some(_) => table.written("memory_limit").and_then(|node| reader.size(node, "memory_limit", 0)),
        },
        cpu_millis: table.written("cpu_limit").and_then(|node| reader.cpu(node, "cpu_limit")).map(u64::from),
        pids: table.written("pids").and_then(|_| table.whole(reader, "pids", PIDS)),
    };
    // What is not written is reserved as usual, but never more than may be used.
    let Resources { cpu_millis, memory_bytes } = Task::DEFAULT_RESOURCES;
    let default_cpu = limits.cpu_millis.map_or(cpu_millis, |limit| limit.min(cpu_millis));
    let default_memory = limits.memory_bytes.map_or(memory_bytes, |limit| limit.min(memory_bytes));
    let resources =
        Resources { cpu_millis: cpu.unwrap_or(default_cpu), memory_bytes: memory.unwrap_or(default_memory) };
    (resources, limits)
}

/// Explains a memory limit that is too low at `memory`, because the file has no `memory_limit` to point at.
fn check_implied_limit(reader: &mut Reader<'_>, table: &Table<'_>, memory: u64) {
    if let Some(node) = table.get("memory").filter(|_| memory < MEMORY_LIMIT_LEAST) {
        let message =
            format!("`memory` is below `{}`, which no program fits into", show_size(MEMORY_LIMIT_LEAST));
        reader.fault(node.at, message, "it is the limit, too, unless `memory_limit` is written");
    }
}

/// Reads what sets a task apart from the rest of the machine.
pub(super) fn confinement(reader: &mut Reader<'_>, table: &Table<'_>) -> Confinement {
    // The word `none` says nothing here: no capabilities, or those of its user?
    let given = |key| table.get(key).filter(|node| !matches!(node.value, Value::Null));
    Confinement {
        rlimits: table.get("rlimits").map(|node| rlimits(reader, node, "rlimits")).unwrap_or_default(),
        nice: given("nice").and_then(|_| table.whole(reader, "nice", NICE)),
        oom_score_adj: given("oom_score_adj").and_then(|_| table.whole(reader, "oom_score_adj", OOM_SCORE)),
        capabilities: given("capabilities").map(|node| capabilities(reader, node)),
        new_privileges: table.flag(reader, "new_privileges"),
        isolate: table.get("isolate").map(|node| isolate(reader, node)).unwrap_or_default(),
    }
}

/// Reads limits of the kernel by name.
pub(super) fn rlimits(reader: &mut Reader<'_>, node: &Node, key: &str) -> BTreeMap<String, Rlimit> {
    let mut limits = BTreeMap::new();
    for (name, value) in pairs(reader, node, key, &format!("write `{key}: {{nofile: 65536}}`")) {
        let (at, Some(written)) = (name.at, reader.text(name, key)) else { continue };
        let name = written.to_ascii_lowercase();
        let name = name.strip_prefix("rlimit_").unwrap_or(&name);
        if limits.contains_key(name) {
            reader.fault(at, format!("{} is written twice", quote(name)), "");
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
        let message = format!("{} wants `soft` and `hard`", quote(name));
        table.lacks(reader, "hard", &message, "a single number stands for both");
        return None;
    };
    let (soft, hard) = (rlimit_value(reader, soft, "soft")?, rlimit_value(reader, hard, "hard")?);
    Some(Rlimit { soft, hard })
}

/// Reads a number, or `unlimited`, which is none.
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
    let mut names = texts(reader, node, "capabilities", hint);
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
            "write what it has to itself: `isolate: {pid: true, ipc: true, mount: true, network: none}`";
        return reader.expected(node, "isolate", "a mapping", hint).unwrap_or_default();
    }
    let table = Table::read(reader, node, &[Level::Isolate], "isolate");
    let mut flag = |key| table.flag(reader, key);
    let (pid, ipc, mount) = (flag("pid"), flag("ipc"), flag("mount"));
    let word = |node| reader.word(node, "network", &[("none", true), ("host", false)]);
    let network = table.get("network").and_then(word).unwrap_or(false);
    Isolate { pid, ipc, mount, network }
}

pub(super) fn render_resources(lines: &mut Lines, task: &Task) {
    let none = || "none".to_owned();
    let cpu = |millis: u64| show_cpu(u32::try_from(millis).unwrap_or(u32::MAX));
    let (resources, limits) = (&task.resources, &task.limits);
    let (memory, memory_limit) = needs_memory_keys(task);
    // What is not written is reserved as usual, but never more than may be used.
    let usual = Task::DEFAULT_RESOURCES.cpu_millis;
    let usual_cpu = limits.cpu_millis.map_or(usual, |limit| limit.min(usual));
    let is_special = [
        resources.cpu_millis != usual_cpu,
        memory,
        limits.cpu_millis.is_some(),
        memory_limit,
        limits.pids.is_some(),
    ];
    if !lines.wants(is_special.contains(&true)) {
        return;
    }
    lines.open(8, "resources");
    let values = [
        ("cpu", cpu(resources.cpu_millis)),
        ("memory", show_size(resources.memory_bytes)),
        ("cpu_limit", limits.cpu_millis.map_or_else(none, cpu)),
        ("memory_limit", limits.memory_bytes.map_or_else(none, show_size)),
        ("pids", limits.pids.map_or_else(none, |pids| pids.to_string())),
    ];
    for ((key, value), is_special) in values.iter().zip(is_special) {
        if lines.wants(is_special) {
            lines.yaml(10, key, value);
        }
    }
}

/// Returns whether `memory` and `memory_limit` have to be written: each stands for the other where that is written alone.
fn needs_memory_keys(task: &Task) -> (bool, bool) {
    let (reserved, usual) = (task.resources.memory_bytes, Task::DEFAULT_RESOURCES.memory_bytes);
    match task.limits.memory_bytes {
        None => (reserved != usual, reserved != usual),
        Some(limit) if limit == reserved => (true, false),
        Some(limit) => (reserved != limit.min(usual), true),
    }
}

pub(super) fn render_rlimits(lines: &mut Lines, indent: usize, key: &str, limits: &BTreeMap<String, Rlimit>) {
    lines.open_map(indent, key, limits.is_empty());
    for (name, Rlimit { soft, hard }) in limits {
        let shown = |value: &Option<u64>| value.map_or_else(|| "unlimited".to_owned(), |n| n.to_string());
        let (soft, hard) = (shown(soft), shown(hard));
        let both = format!("{{soft: {soft}, hard: {hard}}}");
        lines.yaml(indent + 2, name, if soft == hard { &soft } else { &both });
    }
}

pub(super) fn render_oom_score(lines: &mut Lines, score: Option<i16>) {
    match score {
        Some(score) => lines.yaml(8, "oom_score_adj", &score.to_string()),
        None => lines.remark(8, "oom_score_adj: the default of the kernel"),
    }
}

pub(super) fn render_confinement(lines: &mut Lines, confinement: &Confinement) {
    render_rlimits(lines, 8, "rlimits", &confinement.rlimits);
    match confinement.nice {
        Some(nice) => lines.yaml(8, "nice", &nice.to_string()),
        None => lines.remark(8, "nice: the agent's own"),
    }
    render_oom_score(lines, confinement.oom_score_adj);
    match &confinement.capabilities {
        Some(names) => lines.list(8, "capabilities", names),
        None => lines.remark(8, "capabilities: those of its user"),
    }
    lines.flag(8, "new_privileges", confinement.new_privileges);
    render_isolate(lines, confinement.isolate);
}

fn render_isolate(lines: &mut Lines, isolate: Isolate) {
    if !lines.wants(isolate != Isolate::default()) {
        return;
    }
    lines.open(8, "isolate");
    for (key, value) in [("pid", isolate.pid), ("ipc", isolate.ipc), ("mount", isolate.mount)] {
        lines.flag(10, key, value);
    }
    if lines.wants(isolate.network) {
        lines.yaml(10, "network", if isolate.network { "none" } else { "host" });
    }
}
