//! Views of cluster members, revocations and cluster keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::List;
use crate::ids::ServerId;
use crate::time::Timestamp;

/// All members, with servers first, including revoked members.
pub type MemberList = List<MemberView>;

/// One member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberView {
    /// The server ID or node ID.
    pub id: ServerId,
    /// `server` or `agent`, or `unknown` for a revoked ID that matches no member.
    pub role: String,
    pub name: String,
    /// Whether the member is revoked.
    pub revoked: bool,
    /// When the member's certificates will have expired. The entry may be removed after that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_until: Option<Timestamp>,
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
