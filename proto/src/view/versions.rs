//! Views of job versions: history, export and plan.

use std::collections::BTreeMap;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{List, RolloutPlan, Waiting};
use crate::ids::{JobVersion, Revision};
use crate::model::{DeploymentStatus, Protocol};
use crate::time::Timestamp;

/// The retained versions of a job, newest first.
pub type History = List<VersionView>;

/// One version of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VersionView {
    pub version: JobVersion,
    /// Whether this is the current version.
    pub current: bool,
    /// The state of the version's deployment.
    pub deployment: DeploymentStatus,
    /// Whether the version's deployment succeeded.
    pub stable: bool,
    /// When the version was submitted.
    pub at: Timestamp,
    /// The user who submitted the version.
    pub actor: String,
    /// The submitter's comment. May be empty.
    pub message: String,
    /// The job file keys that changed from the previous version, such as `groups.web.count`. Empty for the
    /// oldest retained version.
    pub changes: Vec<String>,
    /// The same keys with their old and new values, as in a plan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diff: Vec<Change>,
    /// Number of changed keys that are not listed.
    pub changes_omitted: u32,
}

/// A job version exported as a job file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Export {
    /// The job's namespace.
    pub namespace: String,
    pub name: String,
    pub version: JobVersion,
    /// The job file, in its full form.
    pub job_file: String,
    /// Where the CLI read the job's latest submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<crate::model::Origin>,
}

/// A changed key of a job file.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// The key's path, such as `groups.web.tasks.web.env.COLOR`. An added or removed group or task counts as
    /// one key.
    pub key: String,
    /// The old value. Absent if the key is added.
    pub before: Option<String>,
    /// The new value. Absent if the key is removed.
    pub after: Option<String>,
}

/// The result of a dry run: how submitting a job would change it, and where its allocations would be placed.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    /// The job's namespace.
    pub namespace: String,
    pub name: String,
    /// The current version. Absent for a new job.
    pub present: Option<JobVersion>,
    /// The version that the job would have.
    pub version: JobVersion,
    /// Whether anything would change.
    pub changed: bool,
    /// Whether the job is stopped and would be started.
    pub starts: bool,
    /// The differences from the current version.
    pub changes: Vec<Change>,
    /// Number of changed keys that are not listed.
    pub changes_omitted: u32,
    /// The plan for each group, including removed groups.
    pub groups: BTreeMap<String, GroupPlan>,
    /// Number of allocations of other jobs that would be preempted, by `namespace/name`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub preempted: BTreeMap<String, u32>,
    /// The image tags that have moved or could not be checked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub image_notes: Vec<ImageNote>,
    /// The service names that another group also registers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Present for a job with a schedule or parameters. Submitting it starts and stops nothing: the placements and
    /// preemptions are those of one run that starts after the runs in progress have ended.
    pub runs: Option<RunsPreview>,
    /// The state revision that the plan is based on.
    pub revision: Revision,
}

/// When a job with a schedule or parameters would run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunsPreview {
    /// The schedule in words. Absent if the job runs only on request.
    pub schedule: Option<String>,
    /// The next three scheduled times, as RFC 3339 with the offset of the schedule's time zone.
    pub next: Vec<String>,
    /// The number of runs that wait to be placed, and would therefore use the planned version. Absent if zero.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queued: Option<usize>,
}

/// The planned changes to one group.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupPlan {
    /// Number of desired allocations.
    pub desired: u32,
    /// Number of allocations that are unaffected.
    pub unchanged: u32,
    /// Number of allocations that are updated in place, without a restart.
    pub in_place: u32,
    /// Number of allocations that are replaced.
    pub replaced: u32,
    /// Number of allocations that are stopped and not replaced.
    pub stopped: u32,
    /// Number of new allocations, including replacements, by node name.
    pub placed: BTreeMap<String, u32>,
    /// Allocations that could not be placed.
    pub waiting: Option<Waiting>,
    /// How running allocations would be replaced. Absent if none would be.
    pub rollout: Option<RolloutPlan>,
    /// The node rankings for the first few new allocations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<Choice>,
    /// The ports that each allocation opens on its node, whether or not the plan changes them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<OpenPort>,
    /// The containers with `network: host`, by task name. They can listen on any port of the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_network: Vec<String>,
}

/// A port that an allocation opens on its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OpenPort {
    pub name: String,
    /// The number of a static port, or the lowest number that a dynamic port can get.
    pub min: u16,
    /// The number of a static port, or the highest number that a dynamic port can get.
    pub max: u16,
    /// How Docker publishes the port, which bypasses host firewalls such as ufw. Null if the task listens on the
    /// node's network itself, and so chooses the protocol and the address.
    pub published: Option<Publication>,
}

/// The protocol and the node address on which Docker publishes a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Publication {
    pub protocol: Protocol,
    /// Null means all addresses.
    pub address: Option<IpAddr>,
}

/// The node ranking for one allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Choice {
    /// The allocation's name, such as `web.0` or `shop.api.0`.
    pub name: String,
    /// Number of nodes that could run the allocation.
    pub feasible: u32,
    /// The three best nodes at most. The first is the selected node.
    pub candidates: Vec<Candidate>,
}

/// A feasible node and its scores. Nodes are compared by the scores in the order listed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Candidate {
    /// The node's name.
    pub node: String,
    /// The sum of the weights of matching affinities. Higher is better.
    pub affinity: i64,
    /// The spread penalty for placing the allocation here, in thousandths of the spread weights. Lower is
    /// better.
    pub spread_cost: i64,
    /// Number of the group's allocations in the node's failure domain, or on the node if it has no failure
    /// domain.
    pub in_domain: u32,
    /// Number of the group's allocations on the node.
    pub anti_affinity: u32,
    /// The node's CPU reservation after the placement, in percent. Fuller and more evenly used nodes are
    /// preferred.
    pub cpu_percent: u32,
    /// The node's memory reservation after the placement, in percent.
    pub memory_percent: u32,
    /// Why the node ranks below the selected one. Empty for the selected node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub behind: String,
}

/// What a submission found out about an image tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageNote {
    /// The image as named in the job.
    pub image: String,
    pub state: ImageState,
    pub message: String,
}

/// How a job's image relates to its tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ImageState {
    /// The tag has moved, and the job gets the new image.
    Updated,
    /// The job gets an image that was built or loaded on a node.
    Local,
    /// The tag has moved, and the job keeps its image.
    Moved,
    /// The registry or the node did not answer, and the job keeps its image.
    Unchecked,
}
