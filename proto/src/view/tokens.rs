//! Views of API tokens.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::List;
use crate::model::access::{Role, Scope};
use crate::time::Timestamp;

/// All tokens, with `admin` first and the others sorted by name.
pub type TokenList = List<TokenView>;

/// An API token without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenView {
    pub name: String,
    pub role: Role,
    /// The jobs that the token may access. Empty means all jobs.
    pub scopes: Vec<Scope>,
    /// The name of the token that created this one. Null for the token `admin`.
    pub created_by: Option<String>,
    /// Null for the token `admin`.
    pub created_at: Option<Timestamp>,
    /// Null if the token never expires.
    pub expires_at: Option<Timestamp>,
    /// When the secrets from before a rotation stop working. Absent if none works.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_secret_expires_at: Option<Timestamp>,
}

/// A token that was just created or rotated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewToken {
    /// The secret, followed by the addresses and the CA's fingerprint if the cluster uses TLS. It cannot be read again.
    pub token: String,
    #[serde(flatten)]
    pub view: TokenView,
}

/// A single-use code with which a browser logs in to the web UI.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoginCode {
    pub code: String,
    /// The setting `public_url`, which may be empty.
    pub public_url: String,
    pub expires_at: Timestamp,
}
