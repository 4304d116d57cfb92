//! Finds the copies that a rollout cannot reach, because no available node can take them.
//!
//! The new version is not at fault for these copies. They do not count toward the healthy minimum, and they never
//! make a deployment miss its deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::NodeId;

use super::group::GroupView;
use super::{GroupDiff, SlotRequest};
use crate::scheduler::capacity::ProposedCapacity;
use crate::scheduler::colocation::excludes;
use crate::scheduler::filter::cache::FeasibilityCache;
use crate::scheduler::filter::{FilterReason, Request};
use crate::state::{Alloc, Blocker, JobRecord, RolloutReason, Stage, State, VersionRecord};

/// A rollout waits for a lost allocation that may be replaced within this time, for example after a short fence.
const SHORT_WAIT: Duration = Duration::from_secs(30);

/// The empty slots of a group that cannot be filled now.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Missing {
    pub(super) count: usize,
    /// How many of them have a placement request. The others wait for a lost allocation.
    pub(super) requests: usize,
    /// An unavailable node that could fill one of them.
    pub(super) node: Option<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Now,
    /// Only on a node that is down, cordoned, draining or unable to start tasks.
    OnUnavailable(NodeId),
    Nowhere,
}

impl GroupView<'_> {
    /// Returns the missing copies. Returns none unless the group has a rollout that they could delay.
    pub(super) fn find_missing(&self, cache: &mut FeasibilityCache) -> Missing {
        let present = self.active.len() + self.stopping.len();
        let is_due = |alloc: &&Alloc| {
            self.needs(alloc, RolloutReason::Deployment) || self.needs(alloc, RolloutReason::Template)
        };
        let is_gated = self.deployment.groups.contains_key(self.name);
        let previous_count = if self.deployment.is_successful() {
            self.active.iter().any(is_due).then_some(self.group.count)
        } else {
            self.deployment.previous_counts.get(self.name).copied().or(is_gated.then_some(0))
        };
        let is_short = present < self.target && !self.group.kind.is_batch();
        let Some(previous_count) = previous_count.filter(|_| is_short) else { return Missing::default() };
        let mut empty = GroupDiff::default();
        self.fill(&mut empty);
        let mut missing = Missing::default();
        if empty.blocked > 0 && empty.wake_at.is_none_or(|at| at > self.now.plus(SHORT_WAIT)) {
            missing.count = empty.blocked as usize;
            missing.node = self.lost.last().map(|alloc| alloc.node);
        }
        let mut old_slots = (previous_count as usize).saturating_sub(present + empty.blocked as usize);
        let fallback = self.deployment.fallback.filter(|_| self.deployment.keeps_fallback());
        let fallback = fallback.and_then(|version| self.record.version(version));
        // A replaced copy whose node has returned is about to free its resources and ports.
        let is_clearing = self.lost.iter().any(|alloc| alloc.holds_resources);
        // A replacement beside its occupant may hold the capacity that an empty slot needs, until it takes over.
        let is_doubled =
            self.replacements.iter().any(|new| new.replacement().is_some_and(|it| it.stage == Stage::Beside));
        let mut known = BTreeMap::new();
        let mut fit = |version: &Arc<VersionRecord>, slot: &SlotRequest| {
            let only = self.only_node(cache, version, slot);
            let key = (version.version, only);
            *known.entry(key).or_insert_with(|| self.fit(cache, version, only, None))
        };
        for slot in &empty.place {
            let Some(version) = self.record.slot_version(self.name, slot.index) else { continue };
            let is_old = old_slots > 0;
            old_slots = old_slots.saturating_sub(1);
            match fit(version, slot) {
                Fit::OnUnavailable(node) if is_old || is_gated => missing.node = missing.node.or(Some(node)),
                Fit::Nowhere if is_clearing => continue,
                Fit::Nowhere if is_doubled && self.leaving.is_empty() => {}
                // If only the new version does not fit, the deployment must fail.
                Fit::Nowhere if is_old && fallback.is_none_or(|old| fit(old, slot) == Fit::Nowhere) => {}
                Fit::Now | Fit::OnUnavailable(_) | Fit::Nowhere => continue,
            }
            missing.count += 1;
            missing.requests += 1;
        }
        missing
    }

    /// Returns whether a replacement can be placed, either beside its occupant or in its place.
    pub(super) fn replacement_fit(&self, cache: &mut FeasibilityCache, slot: &SlotRequest) -> Fit {
        let version = slot.fallback.and_then(|it| self.record.version(it)).unwrap_or(self.record.current());
        let only = self.only_node(cache, version, slot);
        let beside = self.fit(cache, version, only, None);
        let old = slot.may_replace_in_place().and_then(|it| self.state.allocs.get(it.old));
        match old.filter(|_| beside != Fit::Now) {
            Some(old) => beside.min(self.fit(cache, version, Some(old.node), Some(old))),
            None => beside,
        }
    }

    /// Returns whether `old` is on a draining node, and only the new version fits on another one. Changing the job
    /// must unblock the drain, so the deployment replaces `old`.
    pub(super) fn moves_only_by_deployment(&self, cache: &mut FeasibilityCache, old: &Alloc) -> bool {
        let mut fits = |version: &Arc<VersionRecord>| self.fit(cache, version, None, None) == Fit::Now;
        self.state.nodes.is_draining(old.node)
            && !self.state.drains_last(old)
            && !self.record.current().job.colocate
            && !self.is_current(old)
            && !self.surplus.contains(&old.index)
            && self.deployment.replaces(old.healthy || old.has_unknown_health())
            && self.record.slot_version(self.name, old.index).is_some_and(|version| !fits(version))
            && fits(self.record.current())
    }

    /// Returns why the healthy occupant `old` must not stop for its replacement while copies are missing.
    pub(super) fn precaution(&self, old: &Alloc, stage: Stage) -> Option<Blocker> {
        if self.missing.count == 0 || !old.is_passing() || self.deployment.ignores_missing {
            return None;
        }
        if self.record.is_tied_to_data(old) || self.record.writes_to_volume(self.group, self.name) {
            return Some(Blocker::Quorum);
        }
        let accepts_downtime = self.group.update.max_parallel as usize >= self.target;
        let is_last = self.target - self.missing.count <= 1;
        (stage == Stage::Held && is_last && !accepts_downtime).then_some(Blocker::LastCopy)
    }

    /// Returns the only node on which a slot can run `version`, if there is such a node.
    fn only_node(
        &self,
        cache: &mut FeasibilityCache,
        version: &VersionRecord,
        slot: &SlotRequest,
    ) -> Option<NodeId> {
        let spec = version.job.groups.get(self.name)?;
        let is_deployed =
            version.version == self.record.current().version && !self.deployment.is_successful();

        // A colocated job without data leaves a node that is down, draining or excluded by the new version.
        let stays = |id: &NodeId| {
            let is_usable = self.state.nodes.get(id).is_some_and(|it| it.is_up() && !it.is_draining());
            let is_excluded = is_deployed && excludes(self.state, self.record, self.name, *id, cache);
            (is_usable && !is_excluded) || self.record.colocated_data().next().is_some()
        };
        let bound = self.record.volumes.node_for(spec, self.name, slot.index);
        slot.only.or(bound).or(self.record.node.filter(stays))
    }

    /// Searches `only` or all nodes. With `old`, the allocation takes over the resources and ports of `old`.
    fn fit(
        &self,
        cache: &mut FeasibilityCache,
        version: &Arc<VersionRecord>,
        only: Option<NodeId>,
        old: Option<&Alloc>,
    ) -> Fit {
        let Some(mut request) = Request::for_version(self.state, self.record, (version, self.name), cache)
        else {
            return Fit::Now;
        };
        if let Some(old) = old {
            request = request.instead_of(self.state, self.record, old, cache);
        }
        let capacity = ProposedCapacity::new(self.state);
        let mut best = Fit::Nowhere;
        for (index, row) in capacity.table.all().filter(|(_, row)| only.is_none_or(|only| only == row.node)) {
            match request.filter_reason_if_schedulable(index, &row, &capacity) {
                None if row.schedulable => return Fit::Now,
                None | Some(FilterReason::Impaired) => best = best.min(Fit::OnUnavailable(row.node)),
                Some(_) => {}
            }
        }
        best
    }
}

/// Returns whether another node could take the slot of `alloc` now.
pub(crate) fn fits_elsewhere(state: &State, record: &JobRecord, alloc: &Alloc) -> bool {
    let Some(version) = record.slot_version(&alloc.group, alloc.index) else { return false };
    let Some(request) =
        Request::for_version(state, record, (version, &alloc.group), &mut FeasibilityCache::default())
    else {
        return false;
    };

    let capacity = ProposedCapacity::new(state);
    let mut others = capacity.table.all().filter(|(_, row)| row.schedulable && row.node != alloc.node);
    others.any(|(index, row)| request.filter_reason_if_schedulable(index, &row, &capacity).is_none())
}
