//! The placement keys: `constraints`, `affinities`, `spread`, `distinct` and `node`.

use std::collections::BTreeMap;

use proto::model::{Affinity, DEFAULT_WEIGHT, JobType, Placement, Spread};

use super::emit::YamlWriter;
use super::keys::Shape::{Either, List, Map, Percent, Section, Text};
use super::keys::{Key, Level, integer, key};
use super::table::{Table, check_len, one_or_many};
use crate::validate::{AFFINITY_WEIGHT, PLACEMENT_ENTRIES, SPREAD_WEIGHT};
use crate::yaml::{Node, Reader, Value, pairs};

pub(super) const CONSTRAINTS: Key = key(
    "constraints",
    Either(&List(&Text), &Text),
    "Expressions that a node must match: `meta.rack != \"r1\"`",
);

pub(super) const AFFINITIES: Key = key(
    "affinities",
    Either(&List(&Either(&Text, &Section(Level::Affinity))), &Text),
    "Expressions for nodes to prefer, or to avoid if the weight is negative",
);

pub(super) const SPREAD_OVER: Key = key(
    "spread",
    Either(&List(&Either(&Text, &Section(Level::Spread))), &Text),
    "Node attributes to spread the allocations over: `meta.rack`",
);

pub(super) const NODE: Key = key("node", Text, "Run only on the node with this name or ID");
pub(super) const AFFINITY_KEYS: &[Key] = &[
    key("if", Text, "The expression"),
    key(
        "weight",
        integer(AFFINITY_WEIGHT),
        "Strength of the preference; negative values avoid matching nodes (default: 50)",
    ),
];

pub(super) const SPREAD_KEYS: &[Key] = &[
    key("over", Text, "The node attribute: `meta.rack`"),
    key("weight", integer(SPREAD_WEIGHT), "Weight of this spread in node scoring (default: 50)"),
    key("targets", Map(&Percent), "Target percentage for each attribute value (default: an even spread)"),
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

/// Merges the job's placement into a group's. Constraints and affinities are combined, and the group's
/// `node`, `spread` and `distinct` override the job's. System groups run on every eligible node, so they
/// inherit only `constraints` and `node`.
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
    let node = table
        .get(key)
        .filter(|node| check_len(reader, node, key, PLACEMENT_ENTRIES, "combine expressions with `&&`"));
    node.map(|node| one_or_many(reader, node, decode)).unwrap_or_default()
}

fn affinity(reader: &mut Reader<'_>, node: &Node) -> Option<Affinity> {
    let default = DEFAULT_WEIGHT as i8;
    if let Value::Text { .. } = node.value {
        return Some(Affinity { when: reader.text(node, "affinities")?.to_owned(), weight: default });
    }
    let table = Table::read(reader, node, &[Level::Affinity], "an affinity");
    let weight = table.integer(reader, "weight", AFFINITY_WEIGHT).unwrap_or(default);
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
    let weight = table.integer(reader, "weight", SPREAD_WEIGHT).unwrap_or(DEFAULT_WEIGHT);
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

pub(super) fn render_placement(out: &mut YamlWriter, placement: &Placement) {
    render_entries(out, "constraints", &placement.constraints, |out, text| out.item(6, text));
    render_entries(out, "affinities", &placement.affinities, render_affinity);
    render_entries(out, "spread", &placement.spread, render_spread);
    render_optional(out, "distinct", placement.distinct.as_deref(), "not set");
    render_optional(out, "node", placement.node.as_deref(), "any");
}

fn render_optional(out: &mut YamlWriter, key: &str, value: Option<&str>, otherwise: &str) {
    match value {
        Some(value) => out.text(4, key, value),
        None => out.comment(4, &format!("{key}: {otherwise}")),
    }
}

fn render_entries<T>(out: &mut YamlWriter, key: &str, entries: &[T], write: impl Fn(&mut YamlWriter, &T)) {
    out.open_list(4, key, entries.is_empty());
    entries.iter().for_each(|entry| write(out, entry));
}

fn render_affinity(out: &mut YamlWriter, affinity: &Affinity) {
    out.item_entry(6, "if", &affinity.when);
    out.number(8, "weight", affinity.weight, DEFAULT_WEIGHT as i8);
}

fn render_spread(out: &mut YamlWriter, spread: &Spread) {
    out.item_entry(6, "over", &spread.over);
    out.number(8, "weight", spread.weight, DEFAULT_WEIGHT);
    if !spread.targets.is_empty() {
        out.open(8, "targets");
        for (value, percent) in &spread.targets {
            out.yaml(10, value, &format!("{percent}%"));
        }
    }
}
