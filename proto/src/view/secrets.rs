//! Secrets. Only [`SecretValueView`] holds a value.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::List;
use crate::ids::{JobVersion, Revision};
use crate::time::Timestamp;

/// Maximum size of a secret's value.
pub const SECRET_BYTES: usize = 64 << 10;

/// Secrets in the order of their names, or the versions of one secret, newest first.
pub type SecretList = List<SecretView>;

/// A version of a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretView {
    pub namespace: String,
    pub name: String,
    pub version: u64,
    /// When the version was set.
    pub at: Timestamp,
    /// The token that set the version.
    pub actor: String,
    /// False if the value was destroyed.
    pub has_value: bool,
    /// The jobs that use the secret or may be rolled back to it. In a history, those that use this version.
    pub jobs: Vec<String>,
    /// Those of `jobs` that still run with an older version than the current one.
    pub behind: Vec<String>,
    /// Whether the alert configuration uses this version.
    pub used_by_alerts: bool,
}

/// The result of setting a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretWrite {
    pub namespace: String,
    pub name: String,
    /// False if all secrets of the request already had their values and no deployment began.
    pub changed: bool,
    /// The current version of the secret.
    pub version: u64,
    pub revision: Revision,
    /// The job versions that deploy the value, by job name.
    pub deployments: BTreeMap<String, JobVersion>,
    /// The versions of the batch jobs that run again with the value, and for which those deployments wait.
    #[serde(default)]
    pub prerequisites: BTreeMap<String, JobVersion>,
    /// The jobs that stay on an older value, each with the reason.
    pub skipped: BTreeMap<String, String>,
}

/// The value of a secret.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct SecretValueView {
    pub version: u64,
    pub value_base64: String,
}

impl SecretValueView {
    #[must_use]
    pub fn new(version: u64, value: &[u8]) -> Self {
        Self { version, value_base64: data_encoding::BASE64.encode(value) }
    }

    /// Returns the value, or `None` if it is not valid base64.
    #[must_use]
    pub fn value(&self) -> Option<Vec<u8>> {
        data_encoding::BASE64.decode(self.value_base64.as_bytes()).ok()
    }
}
