//! Counts the desired, running, healthy and complete allocations of each group.

use std::collections::BTreeMap;

use proto::ids::AllocId;

use crate::scheduler::{DesiredSlots, desired_slots};
use crate::state::{Alloc, JobRecord, State};

/// The allocation counts of one group. A current allocation has the group's latest spec version; the others
/// are being replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupCounts {
    /// The desired number of allocations. Zero for a stopped job.
    pub desired: u32,
    /// Active allocations whose tasks are all running.
    pub running: u32,
    /// Active allocations that are healthy.
    pub healthy: u32,
    /// Batch slots that have completed.
    pub complete: u32,
    /// Current active allocations.
    pub current: u32,
    /// Current active allocations that are healthy.
    pub current_healthy: u32,
}

impl GroupCounts {
    /// Adds the counts of another group.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            desired: self.desired.saturating_add(other.desired),
            running: self.running + other.running,
            healthy: self.healthy + other.healthy,
            complete: self.complete + other.complete,
            current: self.current + other.current,
            current_healthy: self.current_healthy + other.current_healthy,
        }
    }

    /// Returns whether every slot has completed.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.complete >= self.desired
    }

    /// Returns whether every desired slot has a healthy current allocation or has completed.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.complete + self.current_healthy >= self.desired
    }
}

/// Returns the counts for each group of the current version, and for removed groups that still have active
/// allocations.
#[must_use]
pub fn group_counts<'r>(state: &'r State, record: &'r JobRecord) -> BTreeMap<&'r str, GroupCounts> {
    let mut counts_by_group: BTreeMap<&str, GroupCounts> = BTreeMap::new();
    for name in record.current().job.groups.keys() {
        let DesiredSlots { slots, done } = desired_slots(state, record, name);
        let desired = if record.stopped { 0 } else { slots };
        counts_by_group.insert(name, GroupCounts { desired, complete: done, ..GroupCounts::default() });
    }
    for alloc in
        live(state, record).filter(|alloc| alloc.is_active() && represents_slot(state, record, alloc))
    {
        let counts = counts_by_group.entry(&alloc.group).or_default();
        let current = is_current(record, alloc);
        counts.running += u32::from(alloc.running_since.is_some());
        counts.healthy += u32::from(alloc.healthy);
        counts.current += u32::from(current);
        counts.current_healthy += u32::from(current && alloc.healthy);
    }
    counts_by_group
}

/// Returns whether an allocation is the one counted for its slot. During a migration, the healthier of the
/// two is counted.
fn represents_slot(state: &State, record: &JobRecord, alloc: &Alloc) -> bool {
    let Some(old) = record.migrating_from(&alloc.group, alloc.index) else { return true };
    let new = record.occupant_of(&alloc.group, alloc.index);
    let active =
        |id: Option<AllocId>| id.and_then(|id| state.allocs.get(id)).filter(|active| active.is_active());
    let rank = |one: &Alloc| (one.healthy, one.running_since.is_some());
    match (active(Some(old)), active(new)) {
        (Some(old), Some(new)) => (alloc.id == new.id) == (rank(new) >= rank(old)),
        _ => true,
    }
}

/// Returns a job's non-terminal allocations, oldest first.
pub fn live<'r>(state: &'r State, record: &'r JobRecord) -> impl Iterator<Item = &'r Alloc> {
    record.live.iter().filter_map(|id| state.allocs.get(*id))
}

/// Returns whether an allocation has its group's current spec version.
pub fn is_current(record: &JobRecord, alloc: &Alloc) -> bool {
    record.current().spec_version.get(&*alloc.group) == Some(&alloc.spec_version)
}
