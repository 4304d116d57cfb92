//! Compares a job with its allocations and lists the placements, stops and updates that it needs, without
//! choosing nodes.
//!
//! A slot is an index of a group. A stopping allocation fills its slot until it has exited, so a group never
//! exceeds its count, except for the replacements of a rollout. A lost allocation is replaced
//! immediately, unless `lost` finds a reason to wait.

mod colocation;
mod count;
mod crash_loop;
mod group;
mod lost;
mod missing;
mod outcome;
mod rebalance;
mod roles;
mod rollout;
mod runs;
mod successors;
mod system;
mod ungated;
mod volumes;

use std::collections::BTreeSet;

use proto::ids::{AllocId, JobVersion, NodeId};
use proto::model::{Desired, Group, StopReason};
use proto::time::Timestamp;

use super::filter::cache::FeasibilityCache;
use super::system::SystemGroup;
use crate::fence::Fences;
use crate::state::{
    Alloc, JobRecord, MoveCause, PlanStop, PlanUpdate, Replacement, RolloutReason, RolloutStep, Stage, State,
};
use group::GroupView;
pub(crate) use missing::fits_elsewhere;
use outcome::Progress;
pub(crate) use outcome::stop_time_of;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupDiff {
    pub(super) group: String,
    pub(super) place: Vec<SlotRequest>,
    pub(super) steps: Vec<RolloutStep>,
    progress: Progress,
    pub(super) stop: Vec<PlanStop>,
    pub(super) update: Vec<PlanUpdate>,
    /// When the group must be reevaluated, for example because a failed slot is due.
    pub(super) wake_at: Option<Timestamp>,
    /// The number of allocations that may not start yet, including replacements of outdated ones.
    pub(super) blocked: u32,
    /// The outdated allocations that wait for a dependency. They count toward `blocked`.
    outdated: BTreeSet<AllocId>,
    /// The message about unmet dependencies, or empty.
    pub(super) dependency_wait: String,
    /// The message about lost allocations that may not be replaced yet, or empty. Those slots count toward
    /// `blocked`.
    pub(super) loss_wait: String,
    /// The message about slots whose version has failed, or empty. Those slots count toward `blocked`.
    pub(super) failure_wait: String,
    /// The colocated job needs a node. This is set in at most one of its diffs.
    pub(super) needs_node: Option<MoveCause>,
    /// The colocated job must leave its node, and only the version that is being deployed fits on another one.
    moves_with_new_version: bool,
    /// The placements that wait for that node.
    pub(super) deferred: Vec<SlotRequest>,
    /// The message about placements that got no node or wait for volumes, or empty. Those slots count toward `blocked`.
    pub(super) node_wait: String,
    /// The message about placements whose next node still prepares the job, or empty. Those slots count toward `blocked`.
    pub(super) preparation_wait: String,
    /// This system group has no eligible node.
    pub(super) has_no_nodes: bool,
}

impl GroupDiff {
    pub(super) fn needs_capacity(&self) -> bool {
        !self.place.is_empty() || self.needs_node.is_some()
    }

    /// Returns how many of `slots` do not count toward `blocked` yet. A drain may replace an outdated allocation.
    pub(super) fn uncounted(&self, slots: &[SlotRequest]) -> u32 {
        let is_counted = |slot: &SlotRequest| slot.replaces.is_some_and(|it| self.outdated.contains(&it.old));
        u32::try_from(slots.iter().filter(|slot| !is_counted(slot)).count()).unwrap_or(u32::MAX)
    }

    pub(super) fn wake_by(&mut self, due: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(due, |at| at.min(due)));
    }
}

/// A slot that needs an allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SlotRequest {
    pub(super) index: u32,
    /// The node on which the slot failed. It is used only if no other node fits.
    pub(super) avoid: Option<NodeId>,
    /// The node on which a user restarted the slot. It is used if it fits.
    pub(super) prefer: Option<NodeId>,
    /// The only node that the slot may use.
    pub(super) only: Option<NodeId>,
    /// Whether `only` is set because of a volume binding.
    pub(super) has_data: bool,
    /// The older version to place while a deployment is unfinished.
    pub(super) fallback: Option<JobVersion>,
    pub(super) replaces: Option<Replace>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Replace {
    pub(super) old: AllocId,
    pub(super) replacement: Replacement,
    /// Whether the replacement may wait for the occupant's own resources and ports.
    pub(super) may_stop_first: bool,
}

/// Returns the nodes that the slots are tied to, or `None` if any slot can run anywhere.
pub(super) fn only_nodes(slot_requests: &[SlotRequest]) -> Option<BTreeSet<NodeId>> {
    slot_requests.iter().map(|slot_request| slot_request.only).collect()
}

impl SlotRequest {
    /// Returns the occupant whose resources the allocation takes over if it is placed on `node`.
    pub(super) fn shared_on<'s>(&self, state: &'s State, node: NodeId) -> Option<&'s Alloc> {
        let replace = self.replaces.filter(|it| it.replacement.stage == Stage::Held)?;
        state.allocs.get(replace.old).filter(|old| old.node == node)
    }

    pub(super) fn is_rebalanced(&self) -> bool {
        self.replaces.is_some_and(|it| it.replacement.cause == RolloutReason::Rebalance)
    }

    pub(super) fn is_drained(&self) -> bool {
        self.replaces.is_some_and(|it| it.replacement.cause == RolloutReason::Drain)
    }

    /// Returns the replacement if it may take the place of its occupant on the same node.
    pub(super) fn may_replace_in_place(&self) -> Option<Replace> {
        self.replaces.filter(|it| it.may_stop_first && !self.is_drained())
    }

    pub(super) const fn new(index: u32) -> Self {
        Self { index, avoid: None, prefer: None, only: None, has_data: false, fallback: None, replaces: None }
    }

    /// Ties the slot to the node that has its volumes.
    const fn bound_to(self, node: NodeId) -> Self {
        Self { only: Some(node), has_data: true, avoid: None, prefer: None, ..self }
    }
}

/// Compares a job's specification with its allocations and returns the changes for each group.
pub(super) fn reconcile(
    state: &State,
    record: &JobRecord,
    now: Timestamp,
    fences: &Fences,
    cache: &mut FeasibilityCache,
) -> Vec<GroupDiff> {
    let live: Vec<&Alloc> = state.live_allocs(record).collect();
    let job = &record.current().job;
    if let Some((name, group)) = job.groups.first_key_value().filter(|_| job.has_runs() && !record.stopped) {
        let mut diffs = vec![GroupView::new(state, fences, now, record, name, group, &live).diff_runs()];
        volumes::restrict(state, record, &live, &mut diffs);
        return diffs;
    }
    let mut groups: BTreeSet<&str> = live.iter().map(|alloc| alloc.group.as_ref()).collect();
    groups.extend(job.groups.keys().map(String::as_str));
    let mut diff_group = |name: &str| {
        let allocs: Vec<&Alloc> = live.iter().copied().filter(|alloc| alloc.group.as_ref() == name).collect();
        match job.groups.get(name) {
            Some(group) if !record.stopped => {
                let view = GroupView::new(state, fences, now, record, name, group, &allocs);
                if group.kind.is_per_node() {
                    let system_group = SystemGroup::new(state, &record.key.namespace, group, cache);
                    view.diff_system(&system_group, cache)
                } else {
                    view.diff(cache)
                }
            }
            Some(_) => stop_all(name, &allocs, StopReason::JobStopped),
            None => {
                let surplus = allocs.iter().filter(|alloc| !outlives_group(record, alloc));
                stop_all(name, &surplus.copied().collect::<Vec<_>>(), StopReason::ScaledDown)
            }
        }
    };
    let mut diffs: Vec<GroupDiff> = groups.into_iter().map(&mut diff_group).collect();
    crash_loop::watch(state, record, &mut diffs, now);
    colocation::prefer_new_version(state, record, &mut diffs, cache);
    outcome::decide(state, record, &mut diffs, now);
    rebalance::watch(state, record, &mut diffs, now);
    successors::wait_for_removed((state, fences), record, &live, &mut diffs, now);
    volumes::restrict(state, record, &live, &mut diffs);
    if job.colocate {
        colocation::restrict(state, record, &mut diffs, cache);
    }
    diffs
}

/// Returns whether an allocation of a removed group keeps running during the deployment, because the group may only have been
/// renamed. It runs until the deployment has succeeded. If it cannot overlap with a copy, it runs only until the steps
/// have completed and the canaries are promoted. [`successors`] stops it earlier if another group needs its volume.
fn outlives_group(record: &JobRecord, alloc: &Alloc) -> bool {
    let current = record.current();
    let Some(spec) = record.spec_of(alloc) else { return false };
    if record.stopped || !current.deployment.keeps_fallback() || !alloc.is_occupant() {
        return false;
    }
    let mut groups = current.job.groups.iter().map(|(name, group)| (name, &**group));
    let is_unfinished_step = |(name, step): (&String, &Group)| {
        step.kind.is_batch()
            && current.deployment.groups.contains_key(name)
            && record.done_count(name) < step.count as usize
    };
    let mut ports = groups.clone().flat_map(|(_, group)| group.reserved_ports());
    let is_held = |port| spec.reserved_ports().any(|held| held.conflicts_with(&port));
    current.deployment.has_canaries()
        || groups.any(is_unfinished_step)
        || (spec.stop_first_reason().is_none() && !ports.any(is_held))
}

fn stop_all(name: &str, allocs: &[&Alloc], reason: StopReason) -> GroupDiff {
    let running = allocs.iter().filter(|alloc| alloc.desired == Desired::Run);
    let stop = running.map(|alloc| PlanStop { alloc: alloc.id, reason }).collect();
    GroupDiff { group: name.to_owned(), stop, ..GroupDiff::default() }
}
