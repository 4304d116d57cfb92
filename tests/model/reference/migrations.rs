//! Migration off draining nodes. A migrating slot has two allocations, and the old one stops when the new one
//! is healthy.

use std::collections::BTreeSet;

use proto::ids::AllocId;
use proto::model::{Desired, Group, StopReason};
use server_core::state::{Alloc, Drain, JobRecord, State};

use super::reconcile::{GroupAllocs, GroupDiff, SlotRequest};
use super::volumes;

/// Returns the unfinished drain of the allocation's node.
pub fn drain_of<'s>(state: &'s State, alloc: &Alloc) -> Option<&'s Drain> {
    state.nodes.get(&alloc.node)?.drain.as_ref().filter(|drain| drain.completed_at.is_none())
}

/// Removes and returns the older allocation of every slot that has two.
pub fn take_leaving<'s>(allocs: &mut GroupAllocs<'s>) -> Vec<&'s Alloc> {
    let all: Vec<&Alloc> = allocs.active.iter().chain(&allocs.stopping).copied().collect();
    let has_younger = |one: &&Alloc| all.iter().any(|other| other.index == one.index && other.id > one.id);
    let leaving: Vec<&'s Alloc> = all.iter().copied().filter(has_younger).collect();
    let is_staying = |one: &&Alloc| leaving.iter().all(|other| other.id != one.id);
    allocs.active.retain(is_staying);
    allocs.stopping.retain(is_staying);
    leaving
}

/// Advances each migration. The old allocation stops once the new one has been healthy for long enough. The
/// new one stops if it misses its deadline or the drain was canceled.
pub fn advance(
    state: &State,
    spec: &Group,
    leaving: &[&Alloc],
    allocs: &mut GroupAllocs<'_>,
    diff: &mut GroupDiff,
) {
    for old in leaving.iter().filter(|old| old.desired == Desired::Run) {
        let mut fillers = allocs.active.iter().chain(&allocs.stopping);
        let new = *fillers.find(|new| new.index == old.index).unwrap();
        let is_unwanted = match new.desired {
            // This decision may have stopped it.
            Desired::Run => diff.stops.contains(&new.id),
            Desired::Stop(StopReason::ScaledDown) => true,
            // The old allocation gets its slot back once the new one has stopped.
            Desired::Stop(_) => continue,
        };
        let since = new.running_since.filter(|_| new.healthy);
        let is_healthy = since.is_some_and(|at| at.plus(spec.migrate.min_healthy_time) <= state.now);
        let is_late = new.created_at.plus(spec.migrate.healthy_deadline) <= state.now;
        if is_unwanted || is_healthy {
            diff.stops.insert(old.id);
        } else if since.is_none() && (is_late || drain_of(state, old).is_none()) {
            allocs.stop(new.id, diff);
        }
    }
}

/// Starts migrations of up-to-date allocations, oldest drain first, up to `max_parallel`. Batch groups and
/// groups with local data do not migrate.
pub fn start(
    state: &State,
    record: &JobRecord,
    group: &str,
    leaving: &[&Alloc],
    allocs: &GroupAllocs<'_>,
    diff: &mut GroupDiff,
) {
    let spec = &record.current().job.groups[group];
    let spec_version = record.current().spec_version[group];
    let moving: BTreeSet<u32> = leaving.iter().map(|alloc| alloc.index).collect();
    let mut here: Vec<_> = allocs
        .active
        .iter()
        .filter(|alloc| alloc.spec_version == spec_version && !moving.contains(&alloc.index))
        .filter_map(|alloc| Some((drain_of(state, alloc)?.started_at, alloc.node, alloc.id, alloc.index)))
        .collect::<Vec<(_, _, AllocId, u32)>>();
    here.sort();
    let failed = |index: u32| record.group(group).and_then(|memory| memory.failed.get(&index));
    // After a failed replacement, a slot is retried only when its reschedule is due.
    let is_due = |index: u32| failed(index).is_none_or(|slot| slot.due.is_some_and(|due| due <= state.now));
    let budget = (spec.migrate.max_parallel as usize).saturating_sub(leaving.len());
    // No migration starts while the group has surplus allocations.
    let has_surplus = allocs.active.len() + allocs.stopping.len() > spec.count as usize;
    let budget =
        if spec.kind.is_batch() || has_surplus || volumes::has_local_data(spec) { 0 } else { budget };
    for (.., index) in here.into_iter().filter(|(.., index)| is_due(*index)).take(budget) {
        let avoid = failed(index).map(|slot| slot.node);
        diff.requests.push(SlotRequest { index, avoid, prefer: None, only: None });
    }
}
