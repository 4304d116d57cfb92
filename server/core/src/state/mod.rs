//! The replicated state. [`State::apply`] is the only way to change it, and a clone is a constant-time
//! snapshot.
//!
//! Each subject has a folder with its records and queries, and with its commands in `apply`.

mod access;
mod alerts;
mod allocs;
mod apply;
mod changes;
mod cluster;
mod codec;
mod command;
mod dedup;
mod deployment;
mod history;
#[cfg(any(test, feature = "testing"))]
mod invariants;
mod jobs;
mod networking;
mod nodes;
mod runs;
mod table;
pub mod volumes;

pub use access::apply::members::MAX_REVOKED_MEMBERS;
pub use access::credentials::Credentials;
pub use access::enrollment::{
    AgentCredential, Certification, EnrolledAgent, EnrollmentChange, JoinTokenRecord,
};
pub use access::logins;
pub use access::members::{Authority, OperatorToken, Revocation};
pub use access::secrets;
pub use access::tokens::{ApiToken, MAX_TOKENS, TokenSpec};
pub use alerts::disruption::{Disruption, DisruptionKind};
pub use alerts::exit_series::{ExitHistory, ExitSeries};
pub use alerts::interruption::Interruption;
pub use alerts::oom::OomSeries;
pub use alerts::uptime;
pub use alerts::{AlertChange, Alerts, MESSAGES_PER_CHANNEL, Outbox, RATE_LIMIT_MESSAGES};
pub use allocs::observation::{FLAP_WINDOW, LinkFault, LinkReport, NO_PROGRESS, Observation, WatchdogStep};
pub use allocs::plan::{
    DecidingScore, PlaceReason, Plan, PlanItem, PlanStep, PlanStop, PlanUpdate, PlanWait, RolloutStep,
    RunnerUp, SlotRange,
};
pub use allocs::record::{Alloc, MIN_HEALTHY_TIME};
pub use allocs::role_trial::{RoleTrial, TrialResult};
pub use allocs::roles::{ELECTION_TIME, Failover, RoleFault, RoleProblem, Roles};
pub use allocs::touched::{Touched, Touches};
pub use allocs::unknown::{Orphan, RECONNECT_TIME, RESTORE_GRACE_PERIOD, SlotHold, UnknownAlloc};
pub use changes::{Applied, Changes, Outcome, RejectedRange, Rejection};
pub use cluster::backup;
pub use cluster::clock::{Clock, MovedRecords};
pub use cluster::epochs::{Epochs, RestorePoint};
pub use cluster::settings::{Setting, SettingChange, SettingRange, SettingValue, Settings, Strategy};
pub use cluster::staging::{RESTORE_BYTES_MAX, Staging};
pub use cluster::version::{DISK_VERSION, MAX_CLUSTER_VERSION, next_cluster_version, own_version};
pub use codec::{RecordError, decode_command, encode_command, read_snapshot, write_snapshot};
pub use command::{COMMAND_BYTES_MAX, Command, DrainStep, Gc, Kind, LivenessChange};
pub use dedup::DedupCache;
pub use deployment::role::{Halt, Replacement, Role, RolloutReason};
pub use deployment::{
    Blocked, Blocker, Deployment, DeploymentAction, GroupDeployment, Phase, Stage, crash_deadline,
    crash_tolerance, keep_counts, steps,
};
pub use history::audit::AuditLog;
pub(crate) use history::events::truncate_tail;
pub use history::events::{EventLog, RecentEvents, list_some};
#[cfg(any(test, feature = "testing"))]
pub use invariants::Violation;
pub use jobs::colocation::{MoveCause, follows_step_after_move, reruns_after_move};
pub use jobs::dependents::Dependents;
pub use jobs::group_state::{FailedSlot, GroupState, Restarting, Wait};
pub use jobs::images;
pub use jobs::indexes::JobIndexes;
pub use jobs::node_slots::NodeSlots;
pub use jobs::passwords;
pub use jobs::rebalance::{Move, Obstacle, Rebalance};
pub use jobs::record::{JobRecord, VersionRecord};
pub use jobs::store::Jobs;
pub use jobs::uids::JobUids;
pub use networking::addresses::Addresses;
pub use networking::ingress;
pub use networking::ports::Ports;
pub use nodes::admission;
pub use nodes::apply::external_services::MAX_MONITORED_PER_NODE;
pub use nodes::classes::{Class, Classes};
pub use nodes::drain::{Drain, DrainAction};
pub use nodes::node_table::{FittingNode, Load, NodeTable, Row, RowIndex, Score, Utilization};
pub use nodes::record::NodeRecord;
pub use nodes::reschedule_pause::ReschedulePause;
pub use nodes::store::{ALLOCS_PER_NODE, Nodes};
pub use runs::problems::{RunProblem, RunProblems};
pub use runs::{ClockStep, Cursor, Next, OpenRun, RUNS_KEPT, Runs, ScheduleStep};
pub use table::{Pages, Table};

use std::sync::Arc;

use proto::ids::{AllocId, ClusterEpoch, Generation, JobKey, LeaderEpoch, NodeId, Revision, ServerId};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use codec::rows;

/// Everything that is replicated. All tables are persistent, so that `clone` is O(1) and readers never block the writer.
///
/// The snapshot format is derived. [`read_snapshot`] restores the skipped fields here and in the records.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    pub epochs: Epochs,
    /// The number of commands applied so far.
    pub revision: Revision,
    /// The id of the next allocation.
    pub next_id: u64,
    /// The state time: the latest timestamp of any applied command, plus [`Clock::offset_ms`]. It follows the
    /// leader's wall clock, and only [`Kind::StepClock`] can decrease it.
    pub now: Timestamp,
    pub clock: Clock,
    /// Selects the behavior of `apply`. The leader raises it when all servers support a higher version.
    #[serde(skip)]
    pub cluster_version: u32,
    /// The current leader and the revision at which its leadership began.
    pub leader_epoch: Option<LeaderEpochRecord>,
    /// The sequence number of the last plan applied in this leader epoch, even if some of its placements were
    /// rejected.
    pub last_plan_seq: u64,
    pub settings: Settings,
    pub credentials: Credentials,
    /// The reschedule pause after a mass node loss. If `None`, lost allocations are replaced immediately.
    pub reschedule_pause: Option<Arc<ReschedulePause>>,
    pub volumes: volumes::Volumes,
    /// All jobs, including stopped ones.
    #[serde(with = "rows")]
    pub jobs: Jobs,
    /// The UIDs of all jobs, and of a bounded number of purged ones.
    #[serde(with = "rows")]
    pub job_uids: JobUids,
    pub addresses: Addresses,
    #[serde(skip)]
    pub job_indexes: JobIndexes,
    pub ingress: ingress::Ingress,
    /// All registered nodes that have not been purged.
    #[serde(with = "rows")]
    pub nodes: Nodes,
    /// All allocations, including terminal ones that have not been garbage collected.
    #[serde(with = "rows")]
    pub allocs: Pages<Alloc>,
    /// Allocations that pass their checks but are not yet marked healthy, ordered by the time they started
    /// passing.
    #[serde(skip)]
    pub stabilizing: imbl::OrdSet<(Timestamp, AllocId)>,
    /// Recent node and cluster events. Job events are stored in the job records.
    pub events: EventLog,
    /// Who changed what, and the denied requests.
    #[serde(with = "rows")]
    pub audit: AuditLog,
    pub alerts: Alerts,
    /// The encrypted secrets of all namespaces.
    pub secrets: secrets::Secrets,
    /// The outcomes of recent writes, which make retries idempotent.
    #[serde(with = "rows")]
    pub dedup: DedupCache,
    /// The chunks received so far of a backup that is being restored.
    pub staging: Option<Staging>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderEpochRecord {
    /// The revision at which the leader epoch began.
    pub epoch: LeaderEpoch,
    pub server: ServerId,
    /// Changes each time the server process starts.
    pub boot_nonce: u64,
}

impl Default for State {
    fn default() -> Self {
        Self {
            epochs: Epochs::default(),
            revision: Revision(0),
            next_id: 1,
            now: Timestamp(0),
            clock: Clock::default(),
            cluster_version: 1,
            leader_epoch: None,
            last_plan_seq: 0,
            settings: Settings::default(),
            credentials: Credentials::default(),
            reschedule_pause: None,
            volumes: volumes::Volumes::default(),
            jobs: Jobs::default(),
            job_uids: JobUids::default(),
            addresses: Addresses::default(),
            job_indexes: JobIndexes::default(),
            ingress: ingress::Ingress::default(),
            nodes: Nodes::default(),
            allocs: Pages::default(),
            stabilizing: imbl::OrdSet::default(),
            events: EventLog::default(),
            audit: AuditLog::default(),
            alerts: Alerts::default(),
            secrets: secrets::Secrets::default(),
            dedup: DedupCache::default(),
            staging: None,
        }
    }
}

impl State {
    /// Returns the cluster id that the servers use among themselves. Unlike the cluster epoch, it does not
    /// change on restore.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterEpoch> {
        self.epochs.stable_id.or(self.epochs.current)
    }

    /// Returns whether this state was restored from the given cluster epoch or replaced it. Agents from such
    /// an epoch belong to this cluster.
    #[must_use]
    pub fn descends_from(&self, epoch: ClusterEpoch) -> bool {
        self.epochs.previous == Some(epoch) || self.epochs.ancestors.contains(&epoch)
    }

    /// Returns whether `generation` identifies the node's current session.
    #[must_use]
    pub fn is_current(&self, node: NodeId, generation: Generation) -> bool {
        self.nodes.get(&node).is_some_and(|record| record.generation == generation)
    }

    /// Returns the name of a node, or its ID if the node is unknown.
    #[must_use]
    pub fn node_name(&self, id: NodeId) -> String {
        self.nodes.get(&id).map_or_else(|| id.to_string(), |node| node.identity.name.clone())
    }

    /// Returns the allocation that occupies a slot.
    #[must_use]
    pub fn occupant(&self, record: &JobRecord, group: &str, index: u32) -> Option<&Alloc> {
        self.allocs.get(record.occupant_of(group, index)?)
    }

    /// Returns a job's non-terminal allocations, oldest first.
    pub fn live_allocs<'s>(&'s self, record: &JobRecord) -> impl Iterator<Item = &'s Alloc> + Clone {
        record.live.iter().filter_map(|id| self.allocs.get(*id))
    }

    /// Returns a job's non-terminal allocations, followed by the terminal ones that are still stored.
    pub fn all_allocs<'s>(&'s self, record: &JobRecord) -> impl Iterator<Item = &'s Alloc> {
        record.live.iter().chain(&record.terminal).filter_map(|id| self.allocs.get(*id))
    }

    /// Like [`State::all_allocs`], but looks the job up. An unknown job has no allocations.
    pub fn allocs_of<'s>(&'s self, key: &JobKey) -> impl Iterator<Item = &'s Alloc> + use<'s> {
        self.jobs.get(key).into_iter().flat_map(|record| self.all_allocs(record))
    }

    /// Returns the stored allocations of a node, including terminal ones.
    pub fn allocs_on<'s>(&'s self, node: &NodeRecord) -> impl Iterator<Item = &'s Alloc> {
        node.allocs.iter().filter_map(|id| self.allocs.get(*id))
    }
}
