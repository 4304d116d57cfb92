//! Allocations that run on a node but are missing from the state, and the slots that wait because of them.
//!
//! A restored state does not know the allocations that were placed after its backup. One of them may write to the
//! volume, or hold the fence, of a slot that the state considers empty.

use std::time::Duration;

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{AllocOrigin, Desired, Liveness, Resources, StopReason, VolumeSource};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::fence::fence_wait;
use crate::state::{Alloc, JobRecord, NodeRecord, State};

/// Time that nodes have to reconnect after a restore. Their agents may need new server addresses.
pub const RESTORE_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// The time after a restore in which the agents reconnect, including those of nodes that the backup does not have.
pub const RECONNECT_TIME: Duration = Duration::from_secs(10);
/// How often a slot that waits for the reports of the nodes is evaluated.
const REPORT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An allocation that a node runs, but that the state does not have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orphan {
    pub resources: Resources,
    /// `None` if the agent has lost its record of the allocation.
    pub origin: Option<AllocOrigin>,
    /// The kept anonymous volumes that its tasks use.
    pub kept_volumes: Vec<String>,
    /// Whether the node has reported it since its first registration in this cluster epoch. No allocation becomes
    /// unknown later and keeps running, so any other report may come from a stolen key, and gives no access to services.
    #[serde(default, skip_serializing_if = "proto::encoding::is_default")]
    pub is_trusted: bool,
}

impl Orphan {
    #[must_use]
    pub fn belongs_to(&self, job: &JobKey) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.job == *job)
    }
}

/// An [`Orphan`] whose job is known.
#[derive(Clone, Copy, Debug)]
pub struct UnknownAlloc<'s> {
    pub id: AllocId,
    pub node: &'s NodeRecord,
    pub origin: &'s AllocOrigin,
}

impl UnknownAlloc<'_> {
    /// Says that the allocation runs, and how to choose between it and the restored `job`. Without a final period.
    #[must_use]
    pub fn describe(&self, job: &JobKey) -> String {
        let (own, node) = (&self.origin.job, &self.node.identity.name);
        let is_visible = own.namespace == job.namespace;
        let name = match is_visible {
            true => format!("the unknown allocation {}", self.origin.name()),
            false => "an unknown allocation of another namespace".to_owned(),
        };
        if self.node.orphans_to_stop.contains(&self.id) {
            return format!("{name} is stopping on {node}");
        }
        if self.node.liveness == Liveness::Down {
            return format!(
                "{name} may still be running on {node}, which is down; start that node, or remove it with \
                 `minijob node purge {node}`"
            );
        }
        let only = if is_visible { format!(" --job {own}") } else { String::new() };
        let stop = format!("`minijob node stop-unknown {node}{only}`");
        match own == job {
            true => {
                format!("{name} runs on {node}; submit the job file that you want to keep, then run {stop}")
            }
            false => format!("{name} writes to the same volume on {node}; stop this job, or run {stop}"),
        }
    }

    /// Returns when a fenced allocation on a lost node has certainly stopped.
    fn fenced_until(&self) -> Option<Timestamp> {
        let fence = self.origin.fence.filter(|_| self.node.liveness == Liveness::Down)?;
        Some(self.node.since.plus(fence_wait(fence)))
    }
}

/// The reason why a slot stays empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotHold {
    /// When to evaluate the group again, unless that depends on a report or on an operator.
    pub until: Option<Timestamp>,
    pub message: String,
}

impl State {
    /// Returns whether a node has not registered since the last restore. Its allocations are then those of the backup.
    #[must_use]
    pub fn awaits_report(&self, node: &NodeRecord) -> bool {
        self.epochs.restored.is_some_and(|restored| node.registered <= restored.revision)
    }

    /// Returns the unknown allocations of a job that may still be running at `now`.
    pub fn unknown_allocs<'s>(
        &'s self,
        job: &'s JobKey,
        now: Timestamp,
    ) -> impl Iterator<Item = UnknownAlloc<'s>> {
        self.all_unknown_allocs(now).filter(move |unknown| unknown.origin.job == *job)
    }

    fn all_unknown_allocs(&self, now: Timestamp) -> impl Iterator<Item = UnknownAlloc<'_>> {
        let all = self.nodes.with_orphans().flat_map(|node| node.unknown_allocs());
        all.filter(move |unknown| unknown.fenced_until().is_none_or(|until| until > now))
    }

    /// Returns the unknown allocations that a new allocation of `group` must not run beside. `node` is the node of the
    /// new allocation, which matters only to a system group.
    pub fn unknown_rivals<'s>(
        &'s self,
        record: &'s JobRecord,
        group: &'s str,
        node: Option<NodeId>,
        now: Timestamp,
    ) -> impl Iterator<Item = UnknownAlloc<'s>> {
        let groups = &record.current().job.groups;
        let is_per_node = groups.get(group).is_some_and(|spec| spec.kind.is_per_node());
        let is_rival = move |UnknownAlloc { origin, node, .. }: &UnknownAlloc| {
            if origin.job != *record.key {
                // Another job may be this one under a later name.
                return record.may_write_on(group, node.identity.id, &origin.volumes);
            }
            // The same holds for a group that the job does not have.
            (origin.group == group || !groups.contains_key(&origin.group))
                && (origin.fence.is_some() || record.is_exclusive(group))
        };
        let is_relevant =
            move |unknown: &UnknownAlloc| !is_per_node || node == Some(unknown.node.identity.id);
        self.all_unknown_allocs(now).filter(is_relevant).filter(is_rival)
    }

    /// Returns why no allocation of `group` may start, if an allocation that the state does not know runs or may run.
    /// See [`State::unknown_rivals`] for `node`.
    #[must_use]
    pub fn slot_hold(
        &self,
        record: &JobRecord,
        group: &str,
        node: Option<NodeId>,
        now: Timestamp,
    ) -> Option<SlotHold> {
        if let Some(rival) = self.unknown_rivals(record, group, node, now).next() {
            return Some(SlotHold { until: rival.fenced_until(), message: rival.describe(&record.key) });
        }
        let restored = self.epochs.restored.filter(|_| record.is_exclusive(group))?;
        let spec = record.spec(group)?;
        let is_relevant = |other: &NodeId| !spec.kind.is_per_node() || node == Some(*other);

        // A replacement in the backup may have taken over since, and still use the slot's data.
        let may_have_taken_over = |alloc: &&Alloc| {
            let is_running = alloc.has_started() && !alloc.lost;
            let has_no_slot = alloc.is_held() || alloc.desired == Desired::Stop(StopReason::Abandoned);
            *alloc.group == *group && alloc.id.0 < restored.next_id && is_running && has_no_slot
        };
        if let Some(alloc) =
            self.live_allocs(record).filter(may_have_taken_over).find(|it| is_relevant(&it.node))
        {
            let message = format!("{} from before the restore is still running", alloc.name());
            return Some(SlotHold { until: None, message });
        }

        let silent = self.nodes.iter().filter(|(id, node)| is_relevant(id) && self.awaits_report(node));
        let (up, down): (Vec<_>, Vec<_>) = silent.partition(|(_, node)| node.is_up());
        if let Some((_, node)) = up.first() {
            let message = format!("node {} has not reported since the restore", node.identity.name);
            return Some(SlotHold { until: Some(now.plus(REPORT_POLL_INTERVAL)), message });
        }
        if spec.kind.is_per_node() {
            return None;
        }
        // A fenced allocation stops by itself if its agent does not register, even on a node that the state lacks.
        let fence = spec.fence(self.settings.node_timeout).map_or(Duration::ZERO, fence_wait);
        let wait = if down.is_empty() { fence.min(RESTORE_GRACE_PERIOD) } else { fence };
        let until = restored.at.plus(wait.max(RECONNECT_TIME));
        let message = "the nodes are reconnecting after the restore, and one of them may still run it";
        (until > now).then(|| SlotHold { until: Some(until), message: message.to_owned() })
    }
}

impl NodeRecord {
    pub fn unknown_allocs(&self) -> impl Iterator<Item = UnknownAlloc<'_>> {
        let orphans = self.orphans.iter();
        orphans.filter_map(|(id, it)| Some(UnknownAlloc { id: *id, node: self, origin: it.origin.as_ref()? }))
    }

    /// Returns the unknown allocations that may use and serve service names. See [`Orphan::is_trusted`].
    pub fn trusted_unknown_allocs(&self) -> impl Iterator<Item = UnknownAlloc<'_>> {
        self.unknown_allocs().filter(|unknown| self.orphans[&unknown.id].is_trusted)
    }

    /// Returns the allocations that the state does not have, and that have not been asked to stop.
    pub fn unstopped_orphans(&self) -> impl Iterator<Item = (&AllocId, &Orphan)> {
        self.orphans.iter().filter(|(id, _)| !self.orphans_to_stop.contains(id))
    }
}

impl JobRecord {
    /// Returns whether an allocation of `group` could write to one of `volumes` on `node`.
    pub(super) fn may_write_on(&self, group: &str, node: NodeId, volumes: &[VolumeSource]) -> bool {
        let Some(spec) = self.spec(group) else { return false };
        let is_possible = |index| self.volumes.node_for(spec, group, index).is_none_or(|it| it == node);
        volumes.iter().any(|volume| spec.writes_to(volume))
            && (spec.kind.is_per_node() || (0..spec.count).any(|index| is_possible(self.data_slot(index))))
    }

    /// Returns whether a second copy of a slot would write to the same volume, break a fence, or split a colocated job.
    pub(in crate::state) fn is_exclusive(&self, group: &str) -> bool {
        let job = &self.current().job;
        let is_exclusive = |spec| job.colocate || self.writes_to_volume(spec, group) || spec.has_fence();
        job.groups.get(group).map(|spec| &**spec).is_some_and(is_exclusive)
    }
}
