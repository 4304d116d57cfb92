//! Invariant: nothing waits without a timer, a reported reason or a live lease. At the end of a run, every
//! slot of every group must be accounted for, and the running processes must match the cluster state.

use std::collections::BTreeSet;

use proto::ids::AllocId;
use proto::model::{AllocState, Desired, Liveness};
use server_core::scheduler::{self, DesiredSlots, has_unmet_dependency};
use server_core::state::{Alloc, FailedSlot, JobRecord, NodeRecord, State};

use crate::sim::Sim;

impl Sim {
    /// Describes the first reason why the cluster has not converged, if any.
    pub fn divergence(&self) -> Option<String> {
        if !self.log.is_idle() {
            return Some("a proposal is still pending".into());
        }
        if let Some(behind) = self.server_behind() {
            return Some(behind);
        }
        if let Some(at) = self.clients.requests.iter().position(|request| request.acked.is_none()) {
            return Some(format!("request {at} was never acknowledged"));
        }
        let jobs = self.state.jobs.iter();
        let unsettled = jobs.filter_map(|(_, record)| unsettled(&self.state, record)).next();
        unsettled.or_else(|| unfinished_drain(&self.state)).or_else(|| self.process_mismatch())
    }

    /// Describes the first difference between the running processes and the cluster state.
    fn process_mismatch(&self) -> Option<String> {
        for machine in self.machines.iter().filter(|machine| machine.powered) {
            let node = self.state.nodes.get(&machine.disk.node);
            if !node.is_some_and(|node| node.liveness == Liveness::Up) {
                return Some(format!("n{} is powered on but not up", machine.number));
            }
            let mut running = BTreeSet::new();
            for (attempt, process) in &machine.processes {
                if process.ended.is_none() {
                    running.insert(attempt.alloc);
                } else {
                    return Some(format!("the exit of {attempt:?} was never collected"));
                }
            }
            let desired: BTreeSet<AllocId> = self
                .state
                .allocs
                .iter()
                .filter(|(_, alloc)| alloc.node == machine.disk.node && alloc.state == AllocState::Running)
                .map(|(id, _)| id)
                .collect();
            if running != desired {
                return Some(format!("n{} runs {running:?}, but the state has {desired:?}", machine.number));
            }
        }
        None
    }
}

/// Describes a node that is still draining although it has a deadline or is empty.
fn unfinished_drain(state: &State) -> Option<String> {
    let up = state.nodes.draining().iter().filter_map(|id| state.nodes.get(id));
    let mut up = up.filter(|node| node.liveness == Liveness::Up);
    let is_late = |node: &&std::sync::Arc<NodeRecord>| {
        node.alloc_count == 0 || node.drain.as_ref().is_some_and(|drain| drain.deadline.is_some())
    };
    let late = up.find(is_late)?;
    Some(format!("{} is still draining with {} allocations left", late.identity.name, late.alloc_count))
}

/// Describes the first part of a job that differs from its desired state without a recorded reason.
fn unsettled(state: &State, record: &JobRecord) -> Option<String> {
    let key = &record.key;
    let live = || record.live.iter().filter_map(|id| state.allocs.get(*id));
    let is_node_down = |node| state.nodes.get(&node).is_some_and(|node| node.liveness == Liveness::Down);
    if let Some(alloc) = live().find(|alloc| alloc.lost && !is_node_down(alloc.node)) {
        return Some(format!("{} is lost, but its node is up", alloc.name()));
    }
    let mut present = live().filter(|alloc| !alloc.lost);
    if let Some(alloc) = present.find(|alloc| alloc.desired != Desired::Run) {
        return Some(format!("{} of alloc {} is still stopping", alloc.name(), alloc.id.0));
    }
    let present: Vec<_> = live().filter(|alloc| !alloc.lost).collect();
    if record.stopped {
        // A lost allocation with a fence is retained until its node returns, or for a day.
        let is_fenced = live().any(|alloc| alloc.lost && alloc.fence.is_some());
        let purged = (record.purge && !is_fenced).then(|| format!("{key} should be purged but still exists"));
        return present.first().map(|alloc| format!("{key} is stopped, {} is not", alloc.name())).or(purged);
    }
    for (name, group) in &record.current().job.groups {
        let of_group = || present.iter().filter(|alloc| *alloc.group == **name);
        // Allocations of an older version, even of a service, may keep running while their replacements are
        // blocked.
        let spec_version = record.current().spec_version.get(name);
        if group.kind.is_batch()
            && let Some(alloc) = of_group().find(|alloc| Some(&alloc.spec_version) == spec_version)
        {
            return Some(format!("{} has not finished", alloc.name()));
        }
        let memory = record.group(name);
        let DesiredSlots { slots: desired, done } = scheduler::desired_slots(state, record, name);
        let (desired, done) = (desired as usize, done as usize);
        let per_node = group.kind.is_per_node();
        let exhausted = memory.map_or(0, |memory| {
            let open = |index: &u32| !of_group().any(|alloc| alloc.index == *index);
            // System allocations cannot move to another node.
            let is_avoided = |slot: &FailedSlot| per_node && memory.avoid.contains(&slot.node);
            let is_exhausted = |slot: &FailedSlot| slot.due.is_none() || is_avoided(slot);
            memory.failed.iter().filter(|(index, slot)| is_exhausted(slot) && open(index)).count()
        });
        let waiting = memory.and_then(|memory| memory.wait.as_ref()).map_or(0, |wait| wait.count as usize);
        // A rolling update pauses while a new slot is unplaced or has exhausted its attempts. Continuing
        // would stop healthy allocations.
        let paused = waiting + exhausted > 0;
        // It also skips nodes that cannot accept the replacement.
        let is_closed = |node| per_node && state.nodes.get(&node).is_some_and(|node| !node.is_schedulable());
        let outdated =
            |alloc: &&&Alloc| alloc.version != record.current().version && !paused && !is_closed(alloc.node);
        let unhealthy = of_group().find(|alloc| !alloc.healthy || outdated(alloc));
        if let Some(alloc) = unhealthy {
            let (id, version) = (alloc.id.0, alloc.version);
            return Some(format!("{} (alloc {id}, version {version}) is {:?}", alloc.name(), alloc.state));
        }
        // An outdated allocation whose replacement is blocked counts as both running and waiting.
        let older = of_group().filter(|alloc| Some(&alloc.spec_version) != spec_version).count();
        let held = if has_unmet_dependency(state, record, name) { older.min(waiting) } else { 0 };
        // Completed and failed slots are retained after a scale-down, so their sum may exceed the desired
        // count.
        let migrating = blocked_migrations(state, record, name, of_group().copied());
        let busy = (of_group().count() + waiting).saturating_sub(held + migrating);
        if busy > desired || busy + done + exhausted < desired {
            return Some(format!(
                "{key}.{name}: {desired} desired, {} running, {done} complete, {exhausted} failed, {waiting} waiting",
                of_group().count()
            ));
        }
    }
    None
}

/// Counts the allocations on draining nodes that are both running and reported as waiting. These are up to
/// `max_parallel` allocations of the current spec version whose replacements still have attempts left.
fn blocked_migrations<'s>(
    state: &State,
    record: &JobRecord,
    group: &str,
    present: impl Iterator<Item = &'s Alloc>,
) -> usize {
    let spec = &record.current().job.groups[group];
    if spec.kind.is_per_node() || spec.kind.is_batch() {
        return 0;
    }
    let is_given_up = |index: &u32| {
        record.group(group).and_then(|memory| memory.failed.get(index)).is_some_and(|slot| slot.due.is_none())
    };
    let spec_version = record.current().spec_version.get(group);
    let drained = present
        .filter(|alloc| state.nodes.is_draining(alloc.node) && Some(&alloc.spec_version) == spec_version);
    drained.filter(|alloc| !is_given_up(&alloc.index)).count().min(spec.migrate.max_parallel as usize)
}
