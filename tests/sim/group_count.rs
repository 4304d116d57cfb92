//! Invariant: a group never grows beyond its count, or beyond one allocation per node for system groups. Lost
//! allocations are not counted. A slot has two allocations only during a drain, and at most
//! `migrate.max_parallel` slots do so at a time.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{JobKey, NodeId};
use server_core::state::{JobRecord, Kind, State};

use crate::invariants::{Step, ensure};
use crate::sim::Violation;

#[derive(Default)]
pub struct Count;

/// The number of filled slots of a group, and the number of slots with two allocations.
#[derive(Clone, Copy, Default)]
struct Occupancy {
    slots: u32,
    moving: u32,
}

/// A group name, with a node for system groups.
type Scope = (String, Option<NodeId>);

impl Count {
    /// Checks one command. Registrations are exempt, because a returning node may bring back lost
    /// allocations.
    pub fn step(&self, step: &Step<'_>) -> Result<(), Violation> {
        if matches!(step.command.kind, Kind::RegisterNode { .. }) {
            return Ok(());
        }
        for (key, record) in step.after.jobs.iter() {
            let before = step
                .before
                .jobs
                .get(key)
                .map(|before| occupancy(step.before, before, record))
                .unwrap_or_default();
            for (of, now) in occupancy(step.after, record, record) {
                let group = record.current().job.groups.get(&of.0);
                let desired = group.map_or(0, |group| group.count);
                let surge = group.map_or(0, |group| group.migrate.max_parallel);
                let previous = before.get(&of).copied().unwrap_or_default();
                ensure("group_count", now.slots <= desired.max(previous.slots), || {
                    grew(key, &of.0, previous.slots, now.slots, desired)
                })?;
                ensure("group_count", now.moving <= surge.max(previous.moving), || {
                    format!(
                        "{} allocations of {key}.{} are migrating, but the limit is {surge}",
                        now.moving, of.0
                    )
                })?;
                // Only a plan can start a migration, and only while a node is draining.
                let may_begin = matches!(step.command.kind, Kind::ApplyPlan(_))
                    && !step.before.nodes.draining().is_empty();
                ensure("group_count", now.moving <= previous.moving || may_begin, || {
                    format!("{} slots of {key}.{} have two allocations without a drain", now.moving, of.0)
                })?;
            }
        }
        Ok(())
    }
}

fn grew(key: &JobKey, group: &str, previous: u32, count: u32, desired: u32) -> String {
    format!("{key}.{group} grew from {previous} to {count}, but the desired count is {desired}")
}

/// Counts the allocations of each group. Groups that are system groups in `by` are counted per node.
fn occupancy(state: &State, record: &JobRecord, by: &JobRecord) -> BTreeMap<Scope, Occupancy> {
    let mut counts: BTreeMap<Scope, Occupancy> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    let groups = &by.current().job.groups;
    for alloc in record.live.iter().filter_map(|id| state.allocs.get(*id)).filter(|alloc| !alloc.lost) {
        let per_node = groups.get(&*alloc.group).is_some_and(|group| group.kind.is_per_node());
        let scope = (alloc.group.to_string(), per_node.then_some(alloc.node));
        let count = counts.entry(scope.clone()).or_default();
        match seen.insert((scope, alloc.index)) {
            true => count.slots += 1,
            false => count.moving += 1,
        }
    }
    counts
}
