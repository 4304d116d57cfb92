//! The rows of the state's tables.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdSet;
use proto::encoding::{is_default, optional_millis};
use proto::ids::{AllocId, Generation, JobKey, JobVersion, NodeId, Revision};
use proto::model::{
    AllocState, BlockedStarts, Desired, Eligibility, Group, HealthInterval, Job, Liveness, MonitoredResource,
    NodeIdentity, Resources, TaskStatus,
};
use proto::names::alloc_name;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::codec::rows;
use super::{Deployment, Drain, GroupState, PlaceReason, Ports, RecentEvents, Role};

/// How long all tasks must run and pass their checks before the allocation counts as healthy.
pub const MIN_HEALTHY_TIME: Duration = Duration::from_secs(1);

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
    pub volumes: super::volumes::JobVolumes,
    /// The node of a colocated job, from its first placement on. The node may have been purged since.
    pub node: Option<NodeId>,
    /// The health history, oldest first. The last entry may briefly lag behind the actual health.
    pub health: Arc<[HealthInterval]>,
    /// The job's recent events, for display only. No decision may depend on them, because their number is limited.
    pub events: RecentEvents,
    /// The task exits of the live and the failed allocations that have had any.
    #[serde(with = "rows")]
    pub exits: imbl::OrdMap<AllocId, Arc<super::ExitHistory>>,
    /// The recent OOM kills, ordered by the latest kill.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub oom_series: Vec<super::OomSeries>,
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
    pub runs: super::Runs,
    #[serde(default, skip_serializing_if = "is_default")]
    pub rebalance: super::Rebalance,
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
    pub(super) fn sync_slot(&mut self, alloc: &Alloc) {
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

    pub(super) fn remove_alloc(&mut self, alloc: &Alloc) {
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

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The identity that the agent reported. It is in an `Arc` because the record is cloned on the first
    /// write after each snapshot.
    pub identity: Arc<NodeIdentity>,
    /// Increases with every registration.
    pub generation: Generation,
    pub liveness: Liveness,
    pub eligibility: Eligibility,
    /// When `liveness` last changed.
    pub since: Timestamp,
    /// The number of unplanned losses in a row, each within [`FLAP_WINDOW`](super::FLAP_WINDOW) after a return.
    #[serde(default, skip_serializing_if = "proto::encoding::is_default")]
    pub losses: u8,
    pub registered_at: Timestamp,
    /// The number of allocations that hold resources on the node.
    #[serde(skip)]
    pub alloc_count: usize,
    /// The resources held by allocations, including orphans.
    #[serde(skip)]
    pub used: Resources,
    #[serde(skip)]
    pub ports: Ports,
    /// The node's allocations that have not been garbage collected.
    #[serde(skip)]
    pub allocs: OrdSet<AllocId>,
    /// Allocations that the node runs but this state does not know.
    pub orphans: BTreeMap<AllocId, super::Orphan>,
    /// The orphans that an operator has asked to stop, or that the state once had.
    pub orphans_to_stop: Vec<AllocId>,
    /// Fenced allocations that an earlier executor of this node may still run. They stay lost, their fences are
    /// not renewed, and reports about them are ignored, until a registration after their fences have expired.
    pub inherited: Vec<AllocId>,
    /// The usage at the last registration. It can exceed the capacity, because an agent keeps its allocations
    /// running after its host shrinks or when the servers do not know them. The servers only reject further
    /// placements.
    pub usage_at_register: Resources,
    /// The revision of the last registration.
    pub registered: Revision,
    /// The running or completed drain, if any.
    pub drain: Option<Drain>,
    /// When the node's latest maintenance times out, or when it ended. See [`Self::planned_until`].
    pub maintenance_until: Option<Timestamp>,
    pub interruption: Option<Arc<super::Interruption>>,
    /// The external services and node conditions that the agent monitors.
    pub monitored: Arc<[MonitoredResource]>,
}

impl NodeRecord {
    #[must_use]
    pub fn free(&self) -> Resources {
        Resources {
            cpu_millis: self.identity.capacity.cpu_millis.saturating_sub(self.used.cpu_millis),
            memory_bytes: self.identity.capacity.memory_bytes.saturating_sub(self.used.memory_bytes),
        }
    }

    #[must_use]
    pub fn is_up(&self) -> bool {
        self.liveness == Liveness::Up
    }

    /// Adds one allocation's resources and ports to the usage.
    pub(super) fn add_usage(&mut self, resources: Resources, ports: &[(String, u16)]) {
        self.alloc_count += 1;
        self.used = self.used.plus(resources);
        ports.iter().for_each(|(_, port)| self.ports.insert(*port));
    }

    /// Returns whether the node has a drain that is not complete.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.drain.as_ref().is_some_and(|drain| drain.completed_at.is_none())
    }

    /// Returns a condition that prevents the tasks of `group` from starting on the node, such as a full disk.
    #[must_use]
    pub fn start_blocker(&self, group: &Group) -> Option<&MonitoredResource> {
        self.monitored.iter().find(|condition| match condition.blocks {
            Some(BlockedStarts::All) => true,
            Some(BlockedStarts::Containers) => group.has_containers(),
            None => false,
        })
    }

    /// Returns whether the node has a Docker daemon that no longer responds.
    #[must_use]
    pub fn has_docker_outage(&self) -> bool {
        self.condition("docker").is_some()
    }

    /// Returns whether the node is up and eligible for new allocations.
    #[must_use]
    pub fn is_schedulable(&self) -> bool {
        self.liveness == Liveness::Up && self.eligibility == Eligibility::Eligible
    }
}

/// One placed instance of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Alloc {
    pub id: AllocId,
    pub job: Arc<JobKey>,
    /// The job version that the allocation runs.
    pub version: JobVersion,
    /// The job version of the group's last destructive change when the allocation was placed.
    pub spec_version: JobVersion,
    pub group: Arc<str>,
    /// The slot index within the group.
    pub index: u32,
    /// The node, which never changes.
    pub node: NodeId,
    #[serde(default, skip_serializing_if = "is_default")]
    pub role: Role,
    /// The status that the servers want.
    pub desired: Desired,
    /// The state that the agent last reported.
    pub state: AllocState,
    /// The task statuses that the agent last reported.
    pub tasks: Arc<[TaskStatus]>,
    /// The node generation and sequence number of the last applied report.
    pub reported: (Generation, u64),
    /// The node was lost. The allocation may still be running there.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lost: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub lost_at: Option<Timestamp>,
    /// The allocation has passed its checks for at least the minimum healthy time.
    pub healthy: bool,
    /// What other nodes see of the allocation, if that differs from its own reports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub observation: Option<Box<super::Observation>>,
    /// Since when all tasks have been running.
    pub running_since: Option<Timestamp>,
    /// Since when all tasks have been running and passing their checks. Equals `running_since` if there are
    /// no checks.
    pub passing_since: Option<Timestamp>,
    /// The time from which `healthy_deadline` counts: when the allocation was allowed to start, or when it last
    /// stopped being healthy.
    pub awaited_since: Timestamp,
    /// When a task was first reported to wait for its restart after a crash. `crash_deadline` never counts from an
    /// earlier time, so a slow image pull does not shorten it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub first_crash_at: Option<Timestamp>,
    /// Whether the allocation counts toward its node's usage. True until it is reported terminal or its node
    /// is lost.
    pub holds_resources: bool,
    /// The reserved resources. A replacement on hold omits those that the occupant holds on the same node.
    pub resources: Resources,
    /// The reserved static ports, with the same exception, and the dynamic ports that the agent has reported.
    /// Sorted by name.
    pub ports: Arc<[(String, u16)]>,
    pub created_at: Timestamp,
    pub created: Revision,
    /// The last revision with a change that the agent must receive.
    pub modified: Revision,
    #[serde(default, skip_serializing_if = "is_default")]
    pub ended_at: Option<Timestamp>,
    pub reason: PlaceReason,
    /// The allocation that this one replaces.
    #[serde(default, skip_serializing_if = "is_default")]
    pub previous: Option<AllocId>,
    /// How many times the slot has been rescheduled after a failure, including this allocation.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replacements: u32,
    /// The longest time that the allocation keeps running after its node's last contact, or `None` if it is
    /// not fenced. The value is fixed at placement, so shortening the lease later cannot shorten the wait for
    /// a replacement.
    #[serde(default, skip_serializing_if = "is_default", with = "optional_millis")]
    pub fence: Option<Duration>,
    /// The run that the allocation belongs to, if its job is periodic or parameterized.
    #[serde(default, skip_serializing_if = "is_default")]
    pub run: Option<u64>,
}

impl Alloc {
    /// Returns whether the allocation should run and is neither terminal nor lost.
    #[must_use]
    pub fn is_active(&self) -> bool {
        !self.is_terminal() && !self.lost && self.desired == Desired::Run
    }

    /// Returns whether all tasks run and pass their checks. The allocation then serves requests, although it may
    /// not count as healthy, for example just after its node has returned or while a check is overdue.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        self.passing_since.is_some() || self.has_unknown_health()
    }

    /// Returns whether all tasks have stopped and will not be restarted.
    #[must_use]
    pub fn is_terminal(&self) -> bool {
        self.state.is_terminal()
    }

    /// Returns the part of `needed` that exceeds the allocation's own resources.
    #[must_use]
    pub fn additional(&self, needed: Resources) -> Resources {
        needed.max_each(self.resources).minus(self.resources).unwrap_or_default()
    }

    #[must_use]
    pub fn holds_port(&self, port: u16) -> bool {
        self.ports.iter().any(|(_, own)| *own == port)
    }

    /// Returns the known host ports by name, including the static ones that the allocation does not hold yet.
    #[must_use]
    pub fn host_ports(&self, spec: &Group) -> Vec<(String, u16)> {
        let reserved = |name: &String| self.ports.iter().find(|(own, _)| own == name).map(|(_, port)| *port);
        let ports = spec.ports.iter();
        ports.filter_map(|(name, port)| Some((name.clone(), reserved(name).or(port.number)?))).collect()
    }

    /// Returns the name, such as `web.0` or `shop.api.0`.
    #[must_use]
    pub fn name(&self) -> String {
        alloc_name(&self.job.name, &self.group, self.index)
    }
}
