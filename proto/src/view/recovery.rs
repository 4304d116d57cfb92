//! The documents about what a new host or a new cluster needs.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// A login to a container registry, without its password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegistryLogin {
    pub registry: String,
    /// Null if the login applies to all namespaces.
    pub namespace: Option<String>,
    pub username: String,
}

/// A snapshot that the leader has downloaded and verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketSnapshot {
    pub url: String,
    pub taken_at: Timestamp,
    pub jobs: u64,
    pub nodes: u64,
    /// The names of all snapshots in the bucket, newest first.
    pub available: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeReplacement {
    /// What the replacement does.
    pub steps: Vec<String>,
    /// The slots that wait for a restore of their data, such as `prod/db.0`.
    pub waiting: Vec<String>,
}
