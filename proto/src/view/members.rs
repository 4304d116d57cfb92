//! Views of cluster members, revocations and cluster keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{List, MemberRole};
use crate::ids::ServerId;
use crate::time::Timestamp;

/// All members, with servers first, including revoked members and every agent that has enrolled.
pub type MemberList = List<MemberView>;

/// One member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberView {
    /// The server ID or node ID.
    pub id: ServerId,
    pub role: MemberRole,
    pub name: String,
    /// Whether the member is a server of the cluster or a node. An agent is not until it has registered.
    pub registered: bool,
    /// Whether the agent's node was purged or replaced. The agent needs a new join token to return.
    pub purged: bool,
    /// Whether the member is revoked.
    pub revoked: bool,
    /// When the member's certificates will have expired. The entry may be removed after that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_until: Option<Timestamp>,
}

/// The join tokens that have not expired, ordered by their expiry.
pub type JoinTokenList = List<JoinTokenView>;

/// A join token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinTokenView {
    pub id: String,
    /// The only node name that the token can enroll. Null allows any name that is not in use.
    pub node: Option<String>,
    /// The number of enrollments so far.
    pub used: u32,
    /// The maximum number of enrollments. Null means no limit.
    pub uses: Option<u32>,
    pub expires_at: Timestamp,
    pub created_by: String,
}

/// A join token that was just created. The servers cannot show it again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewJoinToken {
    #[serde(flatten)]
    pub view: JoinTokenView,
    pub token: String,
    /// The addresses of the servers, for `minijob up --join`.
    pub servers: Vec<String>,
    /// The command to run on the new host.
    pub command: String,
}

/// The cluster keys that the servers have. Keys are identified by fingerprints, which reveal nothing about
/// them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyStatus {
    /// The fingerprint of the key that encrypts the cluster's CA. Absent if the leader does not have that
    /// key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed_with: Option<String>,
    /// Sorted by name.
    pub servers: Vec<KeyHolder>,
}

/// The cluster keys of one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyHolder {
    pub name: String,
    /// Key fingerprints, newest first. Empty if the server did not respond or is too old to report them.
    pub keys: Vec<String>,
    /// Whether the server responded while this request was handled.
    pub reachable: bool,
}
