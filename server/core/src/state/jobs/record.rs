//! The records of a job and of its versions.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdSet;
use proto::encoding::is_default;
use proto::ids::{AllocId, JobKey, JobVersion, NodeId, Revision};
use proto::model::{Group, HealthInterval, Job};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::codec::rows;
use crate::state::{Alloc, Deployment, GroupState, RecentEvents};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobRecord {
    pub key: Arc<JobKey>,
    /// A user stopped the job, so none of its allocations should run.
    pub stopped: bool,
    /// Remove the job once all its allocations have stopped.
    pub purge: bool,
    pub created_at: Timestamp,
    pub created: Revision,
    /// The last revision that changed the job's specification.
    pub modified: Revision,
    /// The retained versions, oldest first. Never empty; the last entry is the current version.
    pub versions: Vec<Arc<VersionRecord>>,
    /// Allocations that are not terminal.
    #[serde(skip)]
    pub live: OrdSet<AllocId>,
    /// Terminal allocations that have not been garbage collected.
    #[serde(skip)]
    pub terminal: OrdSet<AllocId>,
    /// The occupant of each slot: an allocation that is neither terminal nor lost.
    #[serde(skip)]
    pub filled: Slots,
    /// The replacement of each slot that is being rolled over.
    #[serde(skip)]
    pub replacements: Slots,
    /// Lost occupants, by slot. One slot can have several after repeated node losses.
    #[serde(skip)]
    pub lost: OrdSet<(Arc<str>, u32, AllocId)>,
    /// Per-group state that outlives individual allocations.
    pub groups: BTreeMap<String, Box<GroupState>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub volumes: crate::state::volumes::JobVolumes,
    /// The node of a colocated job, from its first placement on. The node may have been purged since.
    pub node: Option<NodeId>,
    /// The health history, oldest first. The last entry may briefly lag behind the actual health.
    pub health: Arc<[HealthInterval]>,
    /// The job's recent events, for display only. No decision may depend on them, because their number is limited.
    pub events: RecentEvents,
    /// The task exits of the live and the failed allocations that have had any.
    #[serde(with = "rows")]
    pub exits: imbl::OrdMap<AllocId, Arc<crate::state::ExitHistory>>,
    /// The recent OOM kills, ordered by the latest kill.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub oom_series: Vec<crate::state::OomSeries>,
    /// The completion event of a batch job has been recorded.
    pub completion_recorded: bool,
    /// The last revision at which an allocation stopped serving unexpectedly or the deployment changed. Rollout
    /// decisions from an older state are dropped.
    pub steps_valid_from: Revision,
    /// The version whose failed deployment still needs the operator's attention.
    pub failed_version: Option<JobVersion>,
    /// The ID of the cluster's latest alert when the job was last started. The job's alerts up to this one describe
    /// the time before it was stopped or purged.
    #[serde(default, skip_serializing_if = "is_default")]
    pub last_alert_before_start: u64,
    /// The source of the latest submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Arc<proto::model::Origin>>,
    pub runs: crate::state::Runs,
    #[serde(default, skip_serializing_if = "is_default")]
    pub rebalance: crate::state::Rebalance,
}

/// Maps a group name and a slot index to an allocation.
pub type Slots = BTreeMap<Arc<str>, imbl::OrdMap<u32, AllocId>>;

/// Enters `alloc` in its slot or removes it. A different allocation in the slot is never removed. A group's
/// entry is removed with its last slot.
fn set_slot(list: &mut Slots, alloc: &Alloc, is_present: bool) {
    if is_present {
        list.entry(alloc.group.clone()).or_default().insert(alloc.index, alloc.id);
        return;
    }
    let Some(slots) = list.get_mut(&alloc.group) else { return };
    if slots.get(&alloc.index) == Some(&alloc.id) {
        slots.remove(&alloc.index);
    }
    if slots.is_empty() {
        list.remove(&alloc.group);
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VersionRecord {
    pub version: JobVersion,
    pub job: Arc<Job>,
    pub at: Timestamp,
    /// The user who submitted the version.
    pub actor: String,
    /// The user's description of the change.
    pub message: String,
    pub revision: Revision,
    /// For each group, the job version of its last destructive change. Allocations with an older spec version
    /// are replaced.
    pub spec_version: BTreeMap<String, JobVersion>,
    /// Outdated allocations are replaced all at once instead of rolling.
    pub at_once: bool,
    pub deployment: Deployment,
}

impl JobRecord {
    /// Returns the current version.
    ///
    /// # Panics
    /// Panics if `versions` is empty, which cannot happen because the current version is never dropped.
    #[must_use]
    pub fn current(&self) -> &Arc<VersionRecord> {
        self.versions.last().expect("a job has a version")
    }

    /// Returns the given version if it is still retained.
    #[must_use]
    pub fn version(&self, version: JobVersion) -> Option<&Arc<VersionRecord>> {
        self.versions.iter().rev().find(|record| record.version == version)
    }

    #[must_use]
    pub fn spec(&self, group: &str) -> Option<&Group> {
        self.current().job.groups.get(group).map(|spec| &**spec)
    }

    /// Updates the slot indexes for `alloc`. Must be called whenever its state, role or `lost` flag changes.
    pub(in crate::state) fn sync_slot(&mut self, alloc: &Alloc) {
        let lost = (alloc.group.clone(), alloc.index, alloc.id);
        if !alloc.is_terminal() && alloc.lost && alloc.is_occupant() {
            self.lost.insert(lost);
        } else {
            self.lost.remove(&lost);
        }
        let is_present = !alloc.is_terminal() && !alloc.lost;
        set_slot(&mut self.filled, alloc, is_present && alloc.is_occupant());
        set_slot(&mut self.replacements, alloc, is_present && alloc.replacement().is_some());
    }

    #[must_use]
    pub fn occupant_of(&self, group: &str, index: u32) -> Option<AllocId> {
        self.filled.get(group)?.get(&index).copied()
    }

    /// Returns the allocation that is meant to take a slot over.
    #[must_use]
    pub fn replacement_of(&self, group: &str, index: u32) -> Option<AllocId> {
        self.replacements.get(group)?.get(&index).copied()
    }

    /// Returns the newest lost allocation of a slot.
    #[must_use]
    pub fn lost_of(&self, group: &str, index: u32) -> Option<AllocId> {
        if self.lost.is_empty() {
            return None;
        }
        let group: Arc<str> = Arc::from(group);
        let slot = (group.clone(), index, AllocId(0))..=(group, index, AllocId(u64::MAX));
        self.lost.range(slot).next_back().map(|(_, _, id)| *id)
    }

    /// Returns the group name, sharing the string with the group's existing allocations if there are any.
    #[must_use]
    pub fn group_name(&self, name: &str) -> Arc<str> {
        self.filled.get_key_value(name).map_or_else(|| Arc::from(name), |(shared, _)| shared.clone())
    }

    pub(in crate::state) fn remove_alloc(&mut self, alloc: &Alloc) {
        self.live.remove(&alloc.id);
        self.terminal.remove(&alloc.id);
        self.exits.remove(&alloc.id);
        set_slot(&mut self.filled, alloc, false);
        set_slot(&mut self.replacements, alloc, false);
        self.lost.remove(&(alloc.group.clone(), alloc.index, alloc.id));
    }

    #[must_use]
    pub fn group(&self, name: &str) -> Option<&GroupState> {
        self.groups.get(name).map(|group| &**group)
    }

    /// Returns the number of a group's slots that have an occupant.
    pub(crate) fn filled_count(&self, group: &str) -> usize {
        self.filled.get(group).map_or(0, imbl::OrdMap::len)
    }

    /// Returns the number of a group's slots that have completed.
    pub(crate) fn done_count(&self, group: &str) -> usize {
        self.group(group).map_or(0, |it| it.done.len())
    }
}
