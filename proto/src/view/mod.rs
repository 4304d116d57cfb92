//! The JSON documents shared by `--json` output, the HTTP API and the gRPC control API.
//!
//! Conventions (docs/reference/api.md): keys are snake_case, IDs are strings, and times are RFC 3339 in UTC with
//! milliseconds. Durations and sizes are integers with the unit in the key. Enum values are lower case. Lists
//! have the form `{items, next, revision}`. Within v1, fields are only ever added.

mod alerts;
mod audit;
mod deployments;
mod doctor;
mod explanation;
mod ingress;
mod job_summary;
mod loss;
mod members;
mod namespaces;
mod nodes;
mod rebalance;
mod recovery;
mod run_records;
mod secrets;
mod service_names;
mod settings;
mod states;
mod tasks;
mod tokens;
mod uptime;
mod usage;
mod versions;

use std::collections::BTreeMap;

pub use alerts::{AlertList, ChannelView, ChatList, ChatView};
pub use audit::{AuditEntry, AuditList, AuditResult};
pub use deployments::{DeploymentList, DeploymentView, GroupDeploymentView, RolloutPlan};
pub use doctor::{Diagnosis, DiagnosisList, Topic};
pub use explanation::{Explanation, ExplanationLine};
pub use ingress::{IngressNode, IngressStatus, RouteTraffic, RouteView};
pub use job_summary::{JobSummary, RunsSummary, ServiceSummary};
pub use loss::{GroupLossView, JobLoss, LossView, Move};
pub use members::{JoinTokenList, JoinTokenView, KeyHolder, KeyStatus, MemberList, MemberView, NewJoinToken};
pub use namespaces::NamespaceContent;
pub use nodes::{
    DrainBlocker, DrainView, HostUsage, MonitoredList, MonitoredView, NodeStatus, ScrapeGroup, ServerList,
    ServerView, SlotView, StateDigest, TransferView, VolumeList, VolumeView,
};
pub use rebalance::{LeftAlloc, MoveStatus, MoveView, RebalanceView};
pub use recovery::{BucketSnapshot, NodeReplacement, RegistryLogin};
pub use run_records::{RunList, RunView, StartedRun};
use schemars::JsonSchema;
pub use secrets::{SECRET_BYTES, SecretList, SecretValueView, SecretView, SecretWrite};
use serde::{Deserialize, Serialize};
pub use service_names::{RoleNames, ServiceName, ServiceNameList, SlotName};
pub use settings::{SettingList, SettingView};
pub use states::{
    ChannelKind, DesiredState, DrainState, MemberRole, TaskPhaseView, TransferPhase, VolumeState,
};
pub use tasks::{ImagePull, ServiceView, SignalResult, TaskUsage};
pub use tokens::{LoginCode, NewToken, TokenList, TokenView};
pub use uptime::{UptimeDay, UptimeList, UptimeView};
pub use usage::{UsagePoint, UsageSeries, UsageView};
pub use versions::{
    Candidate, Change, Choice, Export, GroupPlan, History, ImageNote, ImageState, OpenPort, Plan,
    Publication, RunsPreview, VersionView,
};

use crate::ids::{AllocId, JobVersion, NodeId, Revision};
pub use crate::model::Health;
use crate::model::{
    AllocState, CheckResult, Eligibility, Event, Liveness, OomKills, ReplicationRole, Resources, Run,
    TaskExit,
};
use crate::time::Timestamp;

/// One page of a list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}List")]
pub struct List<T> {
    /// The items, in the order documented for the request.
    pub items: Vec<T>,
    /// The cursor of the next page. Null on the last page.
    pub next: Option<String>,
    /// The state revision that this document reflects.
    pub revision: Revision,
    /// Cluster-wide warnings, such as an active reschedule pause.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// All jobs, with unhealthy jobs first.
pub type JobList = List<JobSummary>;
/// All nodes, sorted by name.
pub type NodeList = List<NodeView>;
/// Events, oldest first.
pub type EventList = List<Event>;

/// The detailed status of a job.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobStatus {
    #[serde(flatten)]
    pub summary: JobSummary,
    /// When it was first submitted.
    pub created_at: Timestamp,
    /// When the current version was submitted.
    pub submitted_at: Timestamp,
    /// The state revision that this document reflects.
    pub revision: Revision,
    /// The images of the current version, as named in the job file, and their pinned digests. Null means that
    /// each node resolves the name itself.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<String, Option<String>>,
    /// The deployment of the current version.
    pub deployment: DeploymentView,
    /// If the current version is an automatic rollback: the deployment that failed.
    pub rolled_back: Option<DeploymentView>,
    /// The version that `minijob revert` would select. Absent if no earlier stable version differs from the current one.
    pub rollback_target: Option<JobVersion>,
    /// The names of the parameters of a run, and whether each one is required.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, bool>,
    /// For a colocated job: its node, and whether the job fails over to another node.
    pub colocation: Option<String>,
    /// The node conditions that affect the job, such as an unreachable registry, and the services whose copies all
    /// share a node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The job's allocations that run on a connected node, but that the servers do not know, as after a restore.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown_allocs: Vec<AllocId>,
    /// The allocations that count as failed although their tasks are still retried: they cannot start, are in a crash
    /// loop, or have missed a deadline.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_starts: Vec<AllocId>,
    /// Explains which groups do not fail over because of anonymous volumes.
    pub volume_note: Option<String>,
    /// The job's UID and GID on nodes whose agent runs as root. Absent if no task of the job uses it.
    pub uid: Option<u32>,
    /// Groups by name.
    pub groups: BTreeMap<String, GroupStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<RouteView>,
    /// Live allocations first, then sorted by group, index and age.
    pub allocs: Vec<AllocView>,
    /// The oldest 20 runs in progress, the last five that ended, and the last result. Newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recent_runs: Vec<Run>,
}

/// The status of one group of a job.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupStatus {
    /// What one allocation reserves.
    #[serde(default)]
    pub reserved: Resources,
    /// Number of desired allocations.
    pub desired: u32,
    /// Number of running allocations.
    pub running: u32,
    /// Number of healthy allocations.
    pub healthy: u32,
    /// The count that `minijob scale` changes. Absent if the group runs on every node, or if the job has runs.
    pub count: Option<u32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<ServiceSummary>,
    /// Absent for a batch group, and if service names work on no node.
    pub service_name: Option<ServiceName>,
    /// Number of slots that have exited successfully and are not restarted.
    pub complete: u32,
    /// Number of slots that have failed and are not retried.
    #[serde(default)]
    pub failed: u32,
    /// Whether this is a batch group that must complete before a submission of the job has succeeded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub step: bool,
    /// With `on_crash: restart`: for how long a new allocation may crash before it counts as failed.
    pub crash_tolerance_ms: Option<u64>,
    /// Allocations that cannot be placed yet, if any.
    pub waiting: Option<Waiting>,
    /// When the next failed allocation will be rescheduled. Absent if none is due, or if no node could run
    /// it.
    pub next_at: Option<Timestamp>,
}

/// Allocations that cannot be placed, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Waiting {
    /// Number of unplaced allocations.
    pub count: u32,
    /// The causes and the number of nodes that each one excludes. The text only changes when the causes
    /// change.
    pub message: String,
    /// A suggested fix, including a command to run. May be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub advice: String,
    /// Whether the allocations wait only for their own job: for its other groups, or for its preparation on its next
    /// node. Such a wait is part of a normal start or move.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_own_group: bool,
}

impl Waiting {
    /// Joins the message and the advice into one sentence.
    #[must_use]
    pub fn message(&self) -> String {
        if self.advice.is_empty() {
            self.message.clone()
        } else {
            format!("{}; {}", self.message, self.advice)
        }
    }

    #[must_use]
    pub fn eq_ignoring_advice(&self, other: &Self) -> bool {
        (self.count, &self.message) == (other.count, &other.message)
    }
}

/// One allocation.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AllocView {
    pub id: AllocId,
    /// The allocation's name, such as `web.0` or `shop.api.0`.
    pub name: String,
    pub namespace: String,
    pub job: String,
    /// The job version that the allocation runs.
    pub version: JobVersion,
    pub group: String,
    /// The slot index within the group.
    pub index: u32,
    pub role: AllocRole,
    /// The result of the group's `primary` check. Absent if it has none.
    pub replication_role: Option<ReplicationRole>,
    /// Whether the allocation is a canary of a deployment that has not been promoted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub canary: bool,
    /// Whether the allocation is on hold. It starts no task until the allocation that it replaces has stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    pub node: NodeId,
    pub node_name: String,
    pub desired: DesiredState,
    /// Why the servers are stopping the allocation. May be empty.
    #[serde(skip_serializing_if = "String::is_empty", default)]
    pub stop_reason: String,
    /// The state reported by the agent.
    pub state: AllocState,
    /// Whether the servers consider the allocation healthy.
    pub healthy: bool,
    /// Whether the allocation's node is lost.
    pub lost: bool,
    /// Whether the allocation's node is draining.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// When the allocation was placed.
    pub created_at: Timestamp,
    /// When the allocation became terminal.
    pub ended_at: Option<Timestamp>,
    /// The CPU and memory that the allocation reserves on its node.
    #[serde(default)]
    pub reserved: Resources,
    /// Host ports by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", default)]
    pub ports: BTreeMap<String, u16>,
    /// The `host:port` of each TCP port while the allocation runs, unless only its own node can connect to it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", default)]
    pub addresses: BTreeMap<String, String>,
    /// The allocation that this one replaces.
    pub replaces: Option<AllocId>,
    /// Number of times the slot has been rescheduled after failures.
    pub replacements: u32,
    /// Describes what happens next for a failed allocation. Empty if it has not failed or has been replaced.
    #[serde(skip_serializing_if = "String::is_empty", default)]
    pub next: String,
    /// When the step in `next` is due. Absent if none is scheduled.
    pub next_at: Option<Timestamp>,
    /// Sorted by name.
    pub tasks: Vec<TaskView>,
}

impl AllocView {
    #[must_use]
    pub fn has_overdue_check(&self) -> bool {
        self.tasks.iter().filter_map(|task| task.health.as_ref()).any(CheckResult::is_overdue)
    }
}

/// The role of an allocation in its slot. A slot can have several allocations during a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AllocRole {
    /// The allocation fills the slot, or filled it until it ended.
    Occupant,
    /// The allocation takes the slot over once it is healthy or, if it is on hold, prepared.
    Replacement,
    /// The allocation no longer belongs to the slot. It was replaced, or it is an abandoned replacement.
    Leaving,
}

/// One task of an allocation.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TaskView {
    pub name: String,
    pub phase: TaskPhaseView,
    /// Number of starts so far.
    pub attempt: u32,
    /// The attempt number within the current restart interval.
    pub restart_attempt: u32,
    /// Number of attempts allowed per restart interval. Null means unlimited.
    #[serialize_always]
    pub max_attempts: Option<u32>,
    /// The process ID while the task is running.
    pub pid: Option<u32>,
    /// When the current or most recent attempt started.
    pub started_at: Option<Timestamp>,
    /// When the task will restart.
    pub next_start_at: Option<Timestamp>,
    /// The result of the most recent finished attempt.
    pub last_exit: Option<TaskExit>,
    /// Human-readable form of `last_exit`. May be empty.
    pub last_exit_text: String,
    /// The processes that the kernel killed for lack of memory, in all attempts so far.
    pub oom_kills: Option<OomKills>,
    /// The health check result, if the task is running and has checks.
    pub health: Option<CheckResult>,
    /// Current resource usage. Only present when a single allocation is requested and its node responds.
    pub usage: Option<TaskUsage>,
    /// Progress of the image pull or artifact download. Only present during it, if the node responds.
    pub pull: Option<ImagePull>,
}

/// One node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeView {
    pub id: NodeId,
    pub name: String,
    pub address: String,
    /// Whether the node is up.
    pub liveness: Liveness,
    /// Whether the node accepts new allocations.
    pub eligibility: Eligibility,
    /// The agent's version.
    pub version: String,
    /// The total resources available to tasks.
    pub capacity: Resources,
    /// The resources reserved by tasks.
    pub used: Resources,
    /// The measured usage. Absent if the agent is not connected to the server that responds, and in the first seconds
    /// of a connection.
    pub usage: Option<HostUsage>,
    /// Number of non-terminal allocations.
    pub allocs: u32,
    /// When `liveness` last changed.
    pub since: Timestamp,
    /// Whether the agent has not registered since a restore, so that this document describes the backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_report: bool,
    pub attributes: BTreeMap<String, String>,
    /// If absent, the node is its own failure domain.
    pub failure_domain: Option<String>,
    /// Present if the node is draining or has been drained.
    pub drain: Option<DrainView>,
}

/// The placement result after a job was written.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Placement {
    pub groups: BTreeMap<String, GroupPlacement>,
}

/// The placement result for one group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupPlacement {
    /// Number of desired allocations.
    pub desired: u32,
    /// Number of allocations by node name, including unchanged ones.
    pub placed: BTreeMap<String, u32>,
    /// Number of placed allocations that existed before the write.
    #[serde(default)]
    pub unchanged: u32,
    /// Number of allocations that the write stopped.
    #[serde(default)]
    pub stopped: u32,
    /// Whether the submission starts slots again that had exited or failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub started_again: bool,
    /// Whether the write removed the group from the job. `stopped` then includes the allocations that keep running
    /// until the deployment has succeeded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// Allocations that cannot be placed yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Waiting>,
}

/// The result of a write.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WriteResult {
    /// Whether the write changed anything. Submitting the same job twice does not, even if it starts ended
    /// slots again.
    pub changed: bool,
    /// The job's version after the write, or 0 if the write does not concern a job.
    pub version: JobVersion,
    /// The state revision that contains the write.
    pub revision: Revision,
    /// The placement result, for `run`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,
    /// For `run`: images that could not be pinned to a digest and run by tag instead, each with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unpinned_images: BTreeMap<String, String>,
    /// The image tags that have moved or could not be checked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub image_notes: Vec<ImageNote>,
    /// For `run`: risks to the job's data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The result for one job of a job file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PutItem {
    pub namespace: String,
    pub name: String,
    #[serde(flatten)]
    pub result: WriteResult,
}

/// The output of `minijob version`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Version {
    /// The program version.
    pub version: String,
    /// The newest supported wire protocol version.
    pub wire: u32,
    /// The newest supported state version.
    pub state: u32,
    /// The newest supported disk format.
    pub disk: u32,
}
