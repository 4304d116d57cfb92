//! Formats the node list and the status of a node.

use std::time::Duration;

use proto::model::{Eligibility, Liveness, Resources};
use proto::time::Timestamp;
use proto::units::{show_cpu, show_duration};
use proto::view::{DrainView, NodeStatus, NodeView};

use crate::commands::events;
use crate::commands::status::{job, monitored};
use crate::exit::Failure;
use crate::output::{Cell, Out, Table, Tone, ago, cells, until, with_due_time, wrap_after};

/// Maximum number of allocation names on one line. The rest are shown as a count.
const MAX_NAMES: usize = 5;

pub(super) fn list(out: &mut Out, nodes: &[NodeView], now: Timestamp) -> Result<(), Failure> {
    if nodes.is_empty() {
        return out.line("no nodes; run `minijob agent` on a host to add one");
    }
    let rows = nodes.iter().map(|node| {
        let name = Cell::strong(&node.name);
        let since = ago(now, node.since);
        let cpu = cpu(node.used, node.capacity);
        let memory = memory(node.used, node.capacity);
        cells![name, state_cell(node), since, &node.address, &node.version, cpu, memory, node.allocs]
    });
    out.table(&["NODE", "STATE", "SINCE", "ADDRESS", "VERSION", "CPU", "MEMORY", "ALLOCATIONS"], rows)
}

/// Prints a node's attributes, allocations, monitored resources and recent events.
pub(super) fn details(out: &mut Out, status: &NodeStatus, now: Timestamp) -> Result<(), Failure> {
    let node = &status.node;
    let state = state_cell(node).painted(out.paint);
    out.line(&format!("{}  {state}", out.paint.text(Tone::Strong, &node.name)))?;
    let mut fields = vec![
        ("id", node.id.to_string()),
        ("address", node.address.clone()),
        ("version", node.version.clone()),
        ("since", ago(now, node.since)),
        ("cpu", cpu(node.used, node.capacity)),
        ("memory", memory(node.used, node.capacity)),
    ];
    let usage =
        node.usage.map(|it| format!("cpu {}, memory {}", cpu(it.used, it.total), memory(it.used, it.total)));
    fields.extend(usage.map(|usage| ("in use", usage)));
    fields.extend(node.drain.as_ref().map(|item| ("drain", drain_summary(item, now))));
    fields.extend(node.failure_domain.clone().map(|domain| ("failure domain", domain)));
    fields.extend(node.attributes.iter().map(|(key, value)| (key.as_str(), value.clone())));
    let width = fields.iter().map(|(key, _)| key.chars().count()).max().unwrap_or(0) + 2;
    fields.iter().try_for_each(|(key, value)| out.field(key, width, value))?;
    if !status.running.is_empty() {
        let mut table = Table::new(out, &["ALLOCATION", "ID", "VERSION", "STATE", "SINCE"]);
        for alloc in &status.running {
            let id = format!("{:.8}", alloc.id);
            let state = job::state(alloc, alloc.tasks.first().filter(|_| alloc.tasks.len() == 1));
            table.row(cells![&alloc.name, id, alloc.version, state, ago(now, alloc.created_at)]);
        }
        out.section(&table.render())?;
    }
    if !status.monitored.is_empty() {
        let all = status.monitored.iter().map(|item| (node.name.as_str(), item));
        out.section(&monitored::table(out, all, now))?;
    }
    let maintenance = node.drain.as_ref().map(|drain| maintenance(&node.name, drain, now));
    for note in drain_blockers(status).chain(waiting(status)).chain(maintenance) {
        out.line("")?;
        out.toned(Tone::Warn, &note)?;
    }
    if !status.events.is_empty() {
        out.line("")?;
    }
    for event in &status.events {
        let tone = events::tone(event.severity);
        let text = wrap_after(&format!("{:>10}  ", ago(now, event.time)), &event.message, out.width);
        out.toned(tone, &text)?;
    }
    Ok(())
}

/// Describes the allocations that are waiting for volumes on this node, if there are any.
pub(super) fn waiting(status: &NodeStatus) -> Option<String> {
    let names = first_names(status.waiting.iter().map(|slot| slot.name.as_str()));
    let (verb, whose) =
        if status.waiting.len() == 1 { ("is waiting", "its") } else { ("are waiting", "their") };
    let text = format!("{names} {verb} for this node, because {whose} data is here");
    (!status.waiting.is_empty()).then_some(text)
}

pub(super) fn first_names<'n>(mut names: impl Iterator<Item = &'n str>) -> String {
    let shown = names.by_ref().take(MAX_NAMES).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Describes each group that holds up the node's drain, with its remedy.
pub(super) fn drain_blockers(status: &NodeStatus) -> impl Iterator<Item = String> {
    let at = status.node.drain.as_ref().and_then(|drain| drain.deadline);
    let deadline = at.map(|at| format!("; the drain stops it at {at}")).unwrap_or_default();
    status.drain_blockers.iter().map(move |it| {
        let deadline = if it.outlasts_deadline { "" } else { &deadline };
        format!("{}{deadline}\n  {}", it.message, it.advice)
    })
}

/// Says for how long a drained node raises no alerts, and how to end its maintenance.
pub(super) fn maintenance(node: &str, drain: &DrainView, now: Timestamp) -> String {
    let timeout = show_duration(Duration::from_millis(drain.maintenance_timeout_ms));
    let resume = match drain.complete_at {
        _ if drain.maintenance_until <= now => format!("resumed {}", ago(now, drain.maintenance_until)),
        Some(_) => {
            format!("resume {} (--maintenance-timeout {timeout})", until(now, drain.maintenance_until))
        }
        None => format!("resume {timeout} after the drain (--maintenance-timeout)"),
    };
    format!(
        "alerts for the node and the jobs that wait for it {resume}; after the maintenance, run `minijob node uncordon {node}`"
    )
}

fn state_cell(node: &NodeView) -> Cell {
    if let Some(state) = node.drain.as_ref().map(|drain| drain.state) {
        return match node.liveness {
            Liveness::Down => Cell::toned(Tone::Bad, format!("down, {state}")),
            Liveness::Up => Cell::toned(Tone::Warn, state),
        };
    }
    match (node.liveness, node.eligibility) {
        (Liveness::Down, Eligibility::Cordoned) => Cell::toned(Tone::Bad, "down, cordoned"),
        (Liveness::Down, Eligibility::Eligible) => Cell::toned(Tone::Bad, "down"),
        (Liveness::Up, Eligibility::Cordoned) => Cell::toned(Tone::Warn, "cordoned"),
        (Liveness::Up, Eligibility::Eligible) => Cell::toned(Tone::Good, "up"),
    }
}

/// Formats CPU usage, such as `250m of 4`.
fn cpu(used: Resources, capacity: Resources) -> String {
    let shown = |millis: u64| show_cpu(u32::try_from(millis).unwrap_or(u32::MAX));
    format!("{} of {}", shown(used.cpu_millis), shown(capacity.cpu_millis))
}

/// Formats memory usage, such as `64MiB of 7.8GiB`.
fn memory(used: Resources, capacity: Resources) -> String {
    format!("{} of {}", size(used.memory_bytes), size(capacity.memory_bytes))
}

/// Formats a memory size, rounded down to whole MiB or tenths of a GiB.
fn size(bytes: u64) -> String {
    const MIB: u64 = 1 << 20;
    match bytes / MIB {
        0 => format!("{bytes}B"),
        mib @ 1..1024 => format!("{mib}MiB"),
        mib => format!("{}.{}GiB", mib / 1024, mib % 1024 * 10 / 1024),
    }
}

fn drain_summary(drain: &DrainView, now: Timestamp) -> String {
    let note = if drain.message.is_empty() { String::new() } else { format!(": {}", drain.message) };
    let progress = match (drain.complete_at, drain.deadline) {
        (Some(at), _) => format!("completed {}", ago(now, at)),
        (None, _) if drain.overdue => {
            format!("{} remaining, stopping because the deadline has passed", drain.remaining)
        }
        (None, at @ Some(_)) => with_due_time(&format!("{} remaining, deadline", drain.remaining), at, now),
        (None, None) => format!("{} remaining, no deadline", drain.remaining),
    };
    format!("{progress}; started by {}, {}{note}", drain.by, ago(now, drain.started_at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_sizes_are_rounded_down() {
        assert_eq!([0, 32 << 20, 8 << 30, 8_345_088_000].map(size), ["0B", "32MiB", "8.0GiB", "7.7GiB"]);
    }
}
