//! Views of deployments.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::List;
use crate::ids::JobVersion;
use crate::model::{DeploymentStatus, Order, RolloutFailure};
use crate::time::Timestamp;

/// Deployments, newest first.
pub type DeploymentList = List<DeploymentView>;

/// The deployment of one job version. The job and the version identify it.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeploymentView {
    pub namespace: String,
    pub job: String,
    pub version: JobVersion,
    pub status: DeploymentStatus,
    /// One line about the state, such as `deploying v15: 1 of 3 updated` or `v15 failed and was rolled back to
    /// v14`. It does not include the cause of a failure.
    pub message: String,
    /// Whether the deployment replaces allocations of a working service, so that a failure ends its rollout. False
    /// for a first deployment, a batch job, and a version that replaces nothing.
    pub health_gated: bool,
    pub started_at: Timestamp,
    pub ended_at: Option<Timestamp>,
    /// The version that a rollback restores. Absent if there is none, or if its specification is the same.
    pub fallback: Option<JobVersion>,
    /// For an automatic rollback: the version that failed.
    pub rollback_of: Option<JobVersion>,
    /// Why the deployment failed. A paused deployment has this field if a failure paused it.
    pub failure: Option<RolloutFailure>,
    /// Further sentences for the user: what a rollback did not undo, why an attempt is being retried, and
    /// which command to run next.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Whether all canaries are healthy and the deployment waits for `deployment promote`. Always false with
    /// `auto_promote`.
    #[serde(default)]
    pub awaiting_promotion: bool,
    /// With `on_crash: restart`: whether all new allocations are healthy and have never crashed, and the
    /// deployment only waits for a `min_healthy_time` of at most 10 seconds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serving: bool,
    /// The progress of each group that the deployment covers.
    pub groups: BTreeMap<String, GroupDeploymentView>,
}

/// The progress of a deployment in one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupDeploymentView {
    /// Number of desired allocations.
    pub desired: u32,
    /// Number of allocations that run the new version and have been healthy for `min_healthy_time`. Canaries
    /// count only after the promotion.
    pub updated: u32,
    /// Number of desired canaries. 0 after the promotion.
    pub canaries: u32,
    pub healthy_canaries: u32,
    /// Number of allocations that cannot be placed while a node is down, cordoned or drained. The deployment can
    /// succeed without them.
    #[serde(default)]
    pub missing: u32,
    /// Number of allocations of a system group that keep running an older version, because their node is cordoned.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub skipped: u32,
    /// How long the group has had no healthy allocation during the deployment. For an automatic rollback,
    /// this includes the failed deployment.
    pub downtime_ms: u64,
    /// Whether the group has no healthy allocation now, so that `downtime_ms` is still growing.
    pub down: bool,
}

/// How a deployment would replace the allocations of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutPlan {
    pub order: Order,
    /// Why the old allocation stops first, as a clause that follows "because". Empty for `start_first`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Whether the group would have no healthy allocation for a time.
    pub downtime: bool,
    pub max_parallel: u32,
    pub min_healthy_time_ms: u64,
    /// Number of canaries that start before any allocation is replaced.
    pub canaries: u32,
    /// How long an old allocation keeps running after it was deregistered.
    pub shutdown_delay_ms: u64,
    /// Whether that delay is the default for services with Traefik tags.
    pub traefik_delay: bool,
}
