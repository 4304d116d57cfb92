//! The replicated commands. Each command advances the revision by one.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use proto::encoding::{binary, optional_millis};
use proto::ids::{
    AllocId, ClusterEpoch, Generation, JobKey, JobVersion, NodeId, RequestId, Revision, ServerId,
};
use proto::model::{
    AllocStatus, Eligibility, HealthInterval, Job, Liveness, MonitoredResource, NodeIdentity, Resources,
};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    AlertChange, Authority, DeploymentAction, OperatorToken, Plan, Revocation, SettingChange, Settings,
};
use crate::state::images::{self, Pins};
use crate::state::secrets::{DataKey, RestoredSecrets, SealedValue, SecretId};

/// Maximum size of an encoded command. A follower must receive a log entry within one heartbeat interval, and
/// 256 KiB take 105 ms at 20 Mbit/s.
pub const COMMAND_BYTES_MAX: usize = 256 << 10;

/// The actor of the commands that the servers issue.
pub(super) const SERVER_ACTOR: &str = "server";

/// A replicated change, with its actor and timestamp.
#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    /// The leader's steady time when it proposed the command. It excludes all clock steps, so a command that
    /// is in flight during a step does not undo it. See [`super::State::steady_time`].
    pub now: Timestamp,
    /// The idempotency key of a client write. Unset for internal commands.
    pub request: RequestId,
    /// The name of the client's token, or `server`.
    pub actor: String,
    /// The client's IP address, for the audit log. Empty for internal commands.
    pub source: String,
    pub kind: Kind,
}

impl Command {
    /// Creates a command that is issued by the servers and has no request id.
    #[must_use]
    pub fn internal(now: Timestamp, kind: Kind) -> Self {
        let actor = SERVER_ACTOR.to_owned();
        Self { now, request: RequestId::default(), actor, source: String::new(), kind }
    }
}

/// What a command does. The log encoding is derived, so renaming a variant or a field changes the disk format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant)]
pub enum Kind {
    /// Starts a leader epoch, which is identified by this command's revision.
    EstablishLeadership {
        server: ServerId,
        /// Changes each time the server process starts.
        boot_nonce: u64,
        /// The cluster epoch to use if the cluster does not have one yet.
        cluster_epoch: ClusterEpoch,
    },
    /// Moves the state time to the leader's wall clock. Every timer keeps its remaining time.
    StepClock {
        to: Timestamp,
    },
    /// Only advances the state time, so that a restarted server knows how long an idle cluster has run.
    Tick,
    /// Appends entries for requests that are not commands to the audit log.
    Audit(Vec<proto::view::AuditEntry>),
    PutJob {
        job: Box<Job>,
        /// If set, the command is rejected unless the job is at this version. 0 requires that the job does
        /// not exist.
        expected: Option<JobVersion>,
        /// The user's description of the change.
        message: String,
        /// The nodes on which the volumes of new slots already exist.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        found: Vec<(super::volumes::Slot, NodeId)>,
    },
    StopJob {
        key: JobKey,
        /// Also remove the job once its allocations have stopped.
        purge: bool,
    },
    /// Changes the count of one group, which creates a new job version.
    ScaleJob {
        key: JobKey,
        /// May be empty if the job has only one group.
        group: String,
        count: u32,
    },
    /// Starts a stopped job with its current specification.
    StartJob {
        key: JobKey,
    },
    /// Rolls back by copying an earlier version into a new version.
    RevertJob {
        key: JobKey,
        /// `None` selects [`super::JobRecord::revert_target`], and keeps the current counts.
        to: Option<JobVersion>,
    },
    /// Promotes, pauses, resumes or fails the deployment of the current version.
    ChangeDeployment {
        key: JobKey,
        /// If set, the command is rejected unless this is the current version.
        version: Option<JobVersion>,
        action: DeploymentAction,
    },
    /// Creates a new version that replaces all allocations with identical ones.
    RestartJob {
        key: JobKey,
        /// Replace only the allocations of this group.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        group: Option<String>,
        /// Replace all allocations at once instead of rolling.
        at_once: bool,
    },
    /// Pins the job's images to new digests. Creates a new version if any digest changed.
    RenewImages {
        key: JobKey,
        /// Replace all allocations at once instead of rolling.
        at_once: bool,
        /// The current digests. Images that the job no longer uses are ignored.
        pins: Pins,
        /// Also restarts the groups whose images stay the same, like [`Self::RestartJob`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restart: Option<images::Restart>,
    },
    /// Stops an allocation, unless it is already terminal, and places a new one in its slot.
    RestartAlloc {
        alloc: AllocId,
    },
    /// Moves each allocation to the given node through a rollout.
    Rebalance {
        moves: Vec<(AllocId, NodeId)>,
        allow_downtime: bool,
    },
    /// Creates a run of a periodic or parameterized job at a user's request.
    StartRun {
        key: JobKey,
        /// The values that the user gave.
        parameters: std::collections::BTreeMap<String, String>,
        /// If a kept run has this key, that run is returned instead.
        idempotency_key: Option<String>,
    },
    /// Creates the records of the scheduled times that have passed.
    AdvanceSchedules(Vec<super::ScheduleStep>),
    /// Replaces the external services and node conditions that a node monitors.
    PutMonitored {
        node: NodeId,
        /// The session that sent the report.
        generation: Generation,
        resources: Vec<MonitoredResource>,
    },
    RecordJobHealth(Vec<(JobKey, HealthInterval)>),
    Watchdog(Vec<super::WatchdogStep>),
    /// Updates alert routing or the delivery state of notifications.
    ChangeAlerts(Box<AlertChange>),
    /// Changes or releases the volume bindings of slots that have no allocation.
    RebindVolume {
        key: JobKey,
        /// `None` selects all groups.
        group: Option<String>,
        /// `None` selects all slots.
        index: Option<u32>,
        /// The node that now has the data. `None` releases the binding, so the slots can be placed anywhere.
        to: Option<NodeId>,
    },
    /// Advances a move, an export or a restore of a job's volumes.
    TransferVolumes {
        key: JobKey,
        id: u64,
        step: Box<super::volumes::Step>,
    },
    /// Stores or removes a login to a registry or a bucket.
    PutLogin {
        id: super::access::logins::LoginId,
        login: Option<super::access::logins::Login>,
    },
    /// Records that the uploads of snapshots fail, or work again.
    ReportUpload {
        url: String,
        failure: Option<String>,
    },
    /// Gives the roles of a node that is down to another one.
    ReplaceNode {
        old: NodeId,
        new: NodeId,
    },
    /// Lets a job start on the data that its volumes on a node hold now.
    AcceptData {
        key: JobKey,
        node: NodeId,
        ids: proto::model::DataIds,
    },
    /// Records that the data of a volume has been deleted.
    RemoveVolume {
        name: String,
        node: NodeId,
    },
    ApplyPlan(Plan),
    /// Starts a new agent session.
    RegisterNode {
        identity: NodeIdentity,
        /// The agent's allocations, including terminal ones, with their resources.
        reported: Vec<(ClusterEpoch, AllocStatus, Resources)>,
        /// The revision that the agent was given before it listed its allocations. The command is rejected if
        /// the node has registered since then. `None` skips the check.
        seen: Option<Revision>,
    },
    /// Marks nodes as up or down after their leases started or expired.
    NodeLiveness(Vec<LivenessChange>),
    NodeEligibility {
        node: NodeId,
        eligibility: Eligibility,
    },
    DrainNode {
        node: NodeId,
        step: DrainStep,
    },
    /// Removes a node that is down.
    PurgeNode {
        node: NodeId,
    },
    /// Stops the allocations that run on a node but are unknown to the servers, or only those of `job`.
    StopUnknown {
        node: NodeId,
        job: Option<JobKey>,
    },
    /// Records that a second agent uses a node's ID or name. `None` records that it is gone.
    ReportDuplicate {
        node: NodeId,
        message: Option<String>,
    },
    /// Records the allocation statuses that an agent reported.
    AllocStatus {
        node: NodeId,
        /// The session that sent the report.
        generation: Generation,
        statuses: Vec<AllocStatus>,
    },
    /// Marks allocations as healthy after they have passed their checks for long enough.
    PutHealth {
        healthy: Vec<AllocId>,
    },
    /// Replaces all settings without checking their ranges. Tests and simulations use it to reach limits quickly.
    PutSettings(Settings),
    /// Changes the listed settings and keeps all others.
    SetSettings(Vec<SettingChange>),
    /// Garbage collects terminal and lost allocations.
    Gc(Gc),
    /// Stores the cluster CA. Once a CA exists, only a re-encrypted copy of it is accepted.
    PutAuthority(Authority),
    /// Creates or revokes a join token, or records an agent's certificate.
    Enrollment(super::EnrollmentChange),
    RevokeMember {
        /// The id of a server or a node.
        id: u64,
        /// The revocation record. `None` reinstates the member.
        revoked: Option<Revocation>,
    },
    /// Pauses rescheduling: if these nodes are lost, their allocations are not replaced immediately.
    PauseRescheduling(Vec<NodeId>),
    ResumeRescheduling,
    /// Raises the cluster version. A server that does not support the new version stops at this command.
    RaiseClusterVersion(u32),
    /// Replaces the admin token. An initial token is stored only if no token exists.
    PutOperatorToken(OperatorToken),
    /// Stores the hash of a new API token.
    CreateToken {
        hash: proto::token::TokenHash,
        spec: super::TokenSpec,
    },
    /// Gives the token of `spec` a new secret. Its earlier secrets keep working for at most `grace`.
    RotateToken {
        hash: proto::token::TokenHash,
        spec: super::TokenSpec,
        #[serde(with = "proto::encoding::millis")]
        grace: Duration,
    },
    RevokeToken {
        name: String,
    },
    /// Ends a browser session. See [`super::Credentials::logouts`].
    LogOut {
        hash: proto::token::TokenHash,
        session: u64,
    },
    ChangeIngress(Box<super::networking::ingress::IngressChange>),
    /// Stores the key that encrypts secrets, if the current one has the ID `replaces`.
    PutDataKey {
        key: DataKey,
        replaces: Option<u64>,
    },
    /// Sets all of the secrets or none, and deploys each job that uses them once. `no_rollback` destroys their older
    /// values.
    PutSecrets {
        values: Vec<(SecretId, SealedValue)>,
        no_rollback: bool,
    },
    /// Removes a secret that is not in use.
    RemoveSecret {
        id: SecretId,
    },
    /// Stages one chunk of a backup for a restore. A duplicate chunk is ignored.
    RestoreChunk {
        /// Identifies the upload that the chunk belongs to.
        upload: u64,
        /// The byte offset of the chunk. Offset 0 of a new upload discards any other staged upload.
        offset: u64,
        #[serde(with = "binary")]
        data: Bytes,
    },
    /// Replaces the state with the staged backup and starts a new cluster epoch.
    Restore {
        /// Identifies the staged upload.
        upload: u64,
        bytes: u64,
        cluster_epoch: ClusterEpoch,
        /// Restore even if this overwrites the jobs of a different cluster.
        force: bool,
        #[serde(default)]
        secrets: RestoredSecrets,
    },
    /// Continues the state as a new cluster after the loss of the quorum. It is never proposed: `operator raft
    /// recover` appends it to the log of a stopped server.
    Recover {
        /// The new cluster epoch, which is also the new cluster id.
        cluster_epoch: ClusterEpoch,
        survivor: String,
    },
}

impl Kind {
    /// Returns the command without the image digests and ciphertexts that the server added, because they may
    /// differ when the client retries.
    #[must_use]
    pub fn without_digests(&self) -> Cow<'_, Self> {
        match self {
            Self::PutJob { job, expected, message, found }
                if !found.is_empty()
                    || images::pins(job).values().any(|pin| *pin != images::Pin::default()) =>
            {
                let mut job = job.clone();
                images::unpin(&mut job);
                Cow::Owned(Self::PutJob {
                    job,
                    expected: *expected,
                    message: message.clone(),
                    found: Vec::new(),
                })
            }
            Self::RenewImages { key, at_once, restart, .. } => {
                let (key, at_once, restart) = (key.clone(), *at_once, restart.clone());
                Cow::Owned(Self::RenewImages { key, at_once, pins: Pins::new(), restart })
            }
            Self::PutSecrets { values, no_rollback } => {
                let mut values = values.clone();
                values.iter_mut().for_each(|(_, value)| value.sealed = Bytes::new());
                Cow::Owned(Self::PutSecrets { values, no_rollback: *no_rollback })
            }
            Self::Restore { .. } => {
                let mut restore = self.clone();
                if let Self::Restore { secrets: RestoredSecrets::Rewrapped(key), .. } = &mut restore {
                    key.wrapped.clear();
                }
                Cow::Owned(restore)
            }
            _ => Cow::Borrowed(self),
        }
    }
}

/// The objects to garbage collect. Objects that are in use again are skipped without an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gc {
    /// Terminal or lost allocations.
    pub allocs: Vec<AllocId>,
}

/// A change of a node's liveness after its lease started or expired. It is stored without field names, so that the
/// loss of 10,000 nodes fits in one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LivenessChange {
    pub node: NodeId,
    /// The session that the lease belongs to.
    pub generation: Generation,
    pub liveness: Liveness,
}

impl<'de> Deserialize<'de> for LivenessChange {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (node, generation, liveness) = Deserialize::deserialize(deserializer)?;
        Ok(Self { node, generation, liveness })
    }
}

impl Serialize for LivenessChange {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.node, self.generation, self.liveness).serialize(serializer)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainStep {
    /// Starts a drain, or changes the deadline of a running drain.
    Begin {
        /// The deadline, relative to the command's time. `None` means no deadline.
        #[serde(with = "optional_millis")]
        deadline: Option<Duration>,
        /// `None` keeps the value of an existing drain, or else uses the setting.
        #[serde(with = "optional_millis")]
        maintenance_timeout: Option<Duration>,
        message: String,
    },
    /// Cancels the drain and leaves the remaining allocations on the node.
    Cancel,
    /// Performs the drain action that is due, as computed from the state.
    Advance,
    /// Has the leader move all volumes off the node, and then begin the drain.
    Evacuate(super::volumes::Evacuation),
    /// Ends those moves.
    Evacuated { failure: Option<String> },
}
