//! Invariant: a deployment never stops a healthy allocation if that leaves fewer than `count` healthy (start
//! first) or `count - max_parallel` (stop first). A new allocation counts once it has been healthy for
//! `min_healthy_time`. Copies that cannot be placed lower that minimum, but not to zero unless a user has resumed the
//! deployment.
//!
//! The check uses none of the scheduler's predicates, and measures how long allocations have been healthy by
//! itself.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::AllocId;
use proto::model::{Desired, Group, Order, StopReason};
use proto::time::Timestamp;
use server_core::state::{Alloc, JobRecord, State};

use crate::group_count::present;
use crate::invariants::{Step, ensure};
use crate::sim::Violation;

const INVARIANT: &str = "healthy_minimum";

#[derive(Default)]
pub struct HealthyMinimum {
    /// Since when each allocation has been passing its checks without interruption.
    passing: BTreeMap<AllocId, Timestamp>,
    /// The orders in which healthy allocations were replaced.
    pub seen_orders: BTreeSet<Order>,
}

impl HealthyMinimum {
    /// `known_healthy` holds the allocations that the scheduler cannot have seen as unhealthy.
    pub fn step(&mut self, step: &Step<'_>, known_healthy: &BTreeSet<AllocId>) -> Result<(), Violation> {
        let passing = step.after.allocs.iter().filter(|(_, alloc)| alloc.passing_since.is_some());
        let since = |id| self.passing.get(&id).copied().unwrap_or(step.after.steady_time());
        self.passing = passing.map(|(id, _)| (id, since(id))).collect();
        for (id, old) in step.before.allocs.iter().filter(|(_, alloc)| is_serving(alloc)) {
            let desired = step.after.allocs.get(id).map(|alloc| alloc.desired);
            if desired == Some(Desired::Stop(StopReason::Replaced))
                && let Some(record) = step.after.jobs.get(&old.job)
                // Without a health gate, an allocation is stopped directly even if it has just become healthy.
                && (record.current().deployment.is_gated() || known_healthy.contains(&id))
            {
                self.check_stop(step, record, old)?;
            }
        }
        step.after.jobs.iter().try_for_each(|(_, record)| check_success(step, record))
    }

    fn check_stop(&mut self, step: &Step<'_>, record: &JobRecord, old: &Alloc) -> Result<(), Violation> {
        let current = record.current();
        let Some(group) = current.job.groups.get(&*old.group) else { return Ok(()) };
        // Batch groups, `restart --at-once`, a change of the group's type and the move of a colocated job are
        // documented exceptions.
        let is_same_type = record.spec_of(old).is_some_and(|spec| spec.kind == group.kind);
        if group.kind.is_batch() || current.at_once || !is_same_type || record.has_moved_from(old) {
            return Ok(());
        }
        let order = order_of(step.after, old);
        self.seen_orders.insert(order);
        // A job that asks for start first never accepts fewer copies.
        let may_dip = order == Order::StopFirst
            && (group.update.order != Some(Order::StartFirst) || old.fence.is_some());
        let dip = if may_dip { group.update.max_parallel as usize } else { 0 };
        let full = count(step.before, record, group, old).saturating_sub(dip);
        let floor = if current.deployment.ignores_missing { 0 } else { full.min(1) };
        let minimum = full.saturating_sub(unplaced(step.before, group, old)).max(floor);
        let counts = |alloc: &&Alloc| {
            let is_new = current.spec_version.get(&*alloc.group) == Some(&alloc.spec_version);
            let is_available =
                |since: &Timestamp| since.plus(group.update.min_healthy_time) <= step.after.steady_time();
            is_serving(alloc) && (!is_new || self.passing.get(&alloc.id).is_some_and(is_available))
        };
        let left: Vec<u64> = peers(step.after, old).filter(counts).map(|alloc| alloc.id.0).collect();
        // One plan can use both orders. Its stop-first stops, also those for a template, have a lower minimum.
        let is_stopped_first = |other: &&Alloc| {
            step.before.allocs.get(other.id).is_some_and(is_serving)
                && matches!(other.desired, Desired::Stop(StopReason::Replaced | StopReason::TemplateChanged))
                && (order, order_of(step.after, other)) == (Order::StartFirst, Order::StopFirst)
        };
        let stopped_first = peers(step.after, old).filter(is_stopped_first).count();
        ensure(INVARIANT, left.len() + stopped_first >= minimum, || {
            let (name, id) = (old.name(), old.id.0);
            format!(
                "stopping {name} (alloc {id}, {order:?}) leaves {left:?} healthy, but the minimum is {minimum}"
            )
        })
    }
}

/// Checks that a new version of a working service becomes stable only while it has a healthy allocation. A
/// rollback could otherwise restore a version that has never run.
fn check_success(step: &Step<'_>, record: &JobRecord) -> Result<(), Violation> {
    let current = record.current();
    let was_on_trial = step.before.jobs.get(&record.key).is_some_and(|before| {
        before.current().version == current.version && before.current().deployment.keeps_fallback()
    });
    if !was_on_trial || !current.deployment.is_successful() {
        return Ok(());
    }
    for (name, _) in current.deployment.groups.iter().filter(|(_, group)| group.healthy_at_start > 0) {
        let is_idle =
            current.job.groups[name].count == 0 || record.group(name).is_some_and(|it| !it.done.is_empty());
        let mut allocs = present(step.after, record).filter(|alloc| *alloc.group == **name);
        ensure(
            INVARIANT,
            is_idle || allocs.any(|alloc| is_serving(alloc) && current.has_spec_of(alloc)),
            || format!("version {} of {} is stable, but {name} does not run it", current.version, record.key),
        )?;
    }
    Ok(())
}

/// Returns the number of empty slots, if a node is unavailable or the group is reported as waiting for one.
fn unplaced(state: &State, group: &Group, old: &Alloc) -> usize {
    let memory = state.jobs.get(&old.job).and_then(|record| record.group(&old.group));
    let has_reason = memory.is_some_and(|memory| memory.wait.is_some())
        || state.nodes.iter().any(|(_, node)| !node.is_schedulable());
    let filled = peers(state, old).filter(|alloc| alloc.is_occupant()).count();
    if has_reason && !group.kind.is_per_node() { (group.count as usize).saturating_sub(filled) } else { 0 }
}

/// Returns the order in which an allocation that has just been stopped is replaced.
fn order_of(state: &State, old: &Alloc) -> Order {
    let is_running = |new: &Alloc| new.index == old.index && new.desired == Desired::Run && new.has_started();
    if peers(state, old).any(is_running) { Order::StartFirst } else { Order::StopFirst }
}

fn is_serving(alloc: &Alloc) -> bool {
    alloc.healthy && alloc.desired == Desired::Run && !alloc.lost
}

/// Returns the allocations of the same group that are neither terminal nor lost.
fn peers<'s>(state: &'s State, of: &'s Alloc) -> impl Iterator<Item = &'s Alloc> {
    let all = state.allocs.iter().map(|(_, alloc)| alloc);
    all.filter(|alloc| alloc.job == of.job && alloc.group == of.group && !alloc.is_terminal() && !alloc.lost)
}

/// Returns the count without the slots that have completed. For a system group, this is the number of nodes
/// that run it.
fn count(state: &State, record: &JobRecord, group: &Group, old: &Alloc) -> usize {
    if group.kind.is_per_node() {
        let running = peers(state, old).filter(|alloc| alloc.is_occupant() && alloc.desired == Desired::Run);
        return running.map(|alloc| alloc.node).collect::<BTreeSet<_>>().len();
    }
    (group.count as usize).saturating_sub(record.group(&old.group).map_or(0, |memory| memory.done.len()))
}
