//! The placement keys: `constraints`, `affinities`, `spread`, `distinct` and `node`.

use std::collections::BTreeMap;

use proto::model::{Affinity, DEFAULT_WEIGHT, JobType, Placement, Spread};

use super::emit::Lines;
use super::keys::Shape::{Either, List, Map, Percent, Section, Text};
use super::keys::{Key, Level, key, whole};
use super::table::{Table, is_within, one_or_many};
use crate::validate::{AFFINITY_WEIGHT, PLACEMENT_ENTRIES, SPREAD_WEIGHT};
use crate::yaml::{Node, Reader, Value, pairs};

pub(super) const CONSTRAINTS: Key = key(
    "constraints",
    Either(&List(&Text), &Text),
    "Expressions that must hold on a node: `meta.rack != \"r1\"`",
);

pub(super) const AFFINITIES: Key = key(
    "affinities",
    Either(&List(&Either(&Text, &Section(Level::Affinity))), &Text),
    "Expressions that make a node better, or with a weight below 0 worse",
);

pub(super) const SPREAD_OVER: Key = key(
    "spread",
    Either(&List(&Either(&Text, &Section(Level::Spread))), &Text),
    "Facts over whose values the allocations are spread: `meta.rack`",
);

pub(super) const NODE: Key = key("node", Text, "The only node that takes it, by its name or id");
pub(super) const AFFINITY_KEYS: &[Key] = &[
    key("if", Text, "The expression"),
    key(
        "weight",
        whole(AFFINITY_WEIGHT),
        "How much it counts; 50 if it is not written, below 0 for nodes that are liked less",
    ),
];

pub(super) const SPREAD_KEYS: &[Key] = &[
    key("over", Text, "The fact: `meta.rack`"),
    key("weight", whole(SPREAD_WEIGHT), "How much it counts; 50 if it is not written"),
    key("targets", Map(&Percent), "The share of each value; all the same if it is not written"),
];

/// Decodes the placement keys of a job or a group.
pub(super) fn placement(reader: &mut Reader<'_>, table: &Table<'_>) -> Placement {
    let node = table.get("node").filter(|node| !matches!(node.value, Value::Null));
    Placement {
        constraints: entries(reader, table, "constraints", |reader, node| {
            reader.text(node, "constraints").map(str::to_owned)
        }),
        affinities: entries(reader, table, "affinities", affinity),
        spread: entries(reader, table, "spread", spread),
        distinct: table.text(reader, "distinct"),
        node: node.and_then(|_| table.text(reader, "node")),
    }
}

/// Adds what a job says for all of its groups to what one of them says for itself: both constraints hold, and what a group says of
/// its node, its spread and its affinities comes first. Where a group runs once per node there is nothing to choose: only what
/// rules nodes out counts.
pub(super) fn inherited(job: &Placement, group: Placement, kind: JobType) -> Placement {
    if kind.is_per_node() {
        return Placement {
            constraints: job.constraints.iter().cloned().chain(group.constraints).collect(),
            node: group.node.or_else(|| job.node.clone()),
            ..group
        };
    }
    Placement {
        constraints: job.constraints.iter().cloned().chain(group.constraints).collect(),
        affinities: group.affinities.into_iter().chain(job.affinities.iter().cloned()).collect(),
        spread: if group.spread.is_empty() { job.spread.clone() } else { group.spread },
        distinct: group.distinct.or_else(|| job.distinct.clone()),
        node: group.node.or_else(|| job.node.clone()),
    }
}

fn entries<T>(
    reader: &mut Reader<'_>,
    table: &Table<'_>,
    key: &str,
    decode: fn(&mut Reader<'_>, &Node) -> Option<T>,
) -> Vec<T> {
    let node =
        table.get(key).filter(|node| is_within(reader, node, key, PLACEMENT_ENTRIES, "join some with `&&`"));
    node.map(|node| one_or_many(reader, node, decode)).unwrap_or_default()
}

fn affinity(reader: &mut Reader<'_>, node: &Node) -> Option<Affinity> {
    let default = DEFAULT_WEIGHT as i8;
    if let Value::Text { .. } = node.value {
        return Some(Affinity { when: reader.text(node, "affinities")?.to_owned(), weight: default });
    }
    let table = Table::read(reader, node, &[Level::Affinity], "an affinity");
    let weight = table.whole(reader, "weight", AFFINITY_WEIGHT).unwrap_or(default);
    table.require(
        reader,
        "if",
        "an affinity has no `if`",
        "for example `{if: 'meta.gpu == \"yes\"', weight: 50}`",
    );
    Some(Affinity { when: table.text(reader, "if")?, weight })
}

fn spread(reader: &mut Reader<'_>, node: &Node) -> Option<Spread> {
    if let Value::Text { .. } = node.value {
        let over = reader.text(node, "spread")?.to_owned();
        return Some(Spread { over, weight: DEFAULT_WEIGHT, targets: BTreeMap::new() });
    }
    let table = Table::read(reader, node, &[Level::Spread], "a spread");
    let weight = table.whole(reader, "weight", SPREAD_WEIGHT).unwrap_or(DEFAULT_WEIGHT);
    let targets = table.get("targets").map(|node| targets(reader, node)).unwrap_or_default();
    table.require(reader, "over", "a spread has no `over`", "for example `{over: meta.rack}`");
    Some(Spread { over: table.text(reader, "over")?, weight, targets })
}

fn targets(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, u8> {
    let mut targets = BTreeMap::new();
    for (key, value) in pairs(reader, node, "targets", "write `targets: {r1: 50%, r2: 30%}`") {
        let Some(name) = reader.text(key, "targets") else { continue };
        let Some(share) = reader.percent(value, name) else { continue };
        targets.insert(name.to_owned(), share);
    }
    targets
}

pub(super) fn render_placement(lines: &mut Lines, placement: &Placement) {
    render_entries(lines, "constraints", &placement.constraints, |lines, text| lines.item(6, text));
    render_entries(lines, "affinities", &placement.affinities, render_affinity);
    render_entries(lines, "spread", &placement.spread, render_spread);
    render_optional(lines, "distinct", placement.distinct.as_deref(), "nothing");
    render_optional(lines, "node", placement.node.as_deref(), "any");
}

fn render_optional(lines: &mut Lines, key: &str, value: Option<&str>, otherwise: &str) {
    match value {
        Some(value) => lines.text(4, key, value),
        None => lines.remark(4, &format!("{key}: {otherwise}")),
    }
}

fn render_entries<T>(lines: &mut Lines, key: &str, entries: &[T], write: impl Fn(&mut Lines, &T)) {
    lines.open_list(4, key, entries.is_empty());
    entries.iter().for_each(|entry| write(lines, entry));
}

fn render_affinity(lines: &mut Lines, affinity: &Affinity) {
    lines.first_text(6, "if", &affinity.when);
    lines.number(8, "weight", affinity.weight, DEFAULT_WEIGHT as i8);
}

fn render_spread(lines: &mut Lines, spread: &Spread) {
    lines.first_text(6, "over", &spread.over);
    lines.number(8, "weight", spread.weight, DEFAULT_WEIGHT);
    if !spread.targets.is_empty() {
        lines.open(8, "targets");
        for (value, percent) in &spread.targets {
            lines.yaml(10, value, &format!("{percent}%"));
        }
    }
}
