//! API tokens. The state holds only their hashes.

use std::time::Duration;

use proto::encoding::optional_millis;
use proto::model::access::{ADMIN_TOKEN, Role, Scope};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::State;

/// Maximum number of API tokens.
pub const MAX_TOKENS: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenSpec {
    pub name: String,
    pub role: Role,
    /// Empty means all jobs.
    pub scopes: Vec<Scope>,
    /// `None` if the token never expires.
    #[serde(with = "optional_millis")]
    pub ttl: Option<Duration>,
}

/// One secret of a token. Each name has exactly one secret that is not replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiToken {
    pub spec: TokenSpec,
    pub created_by: String,
    /// For a clock step, this is a record and not a timer, so the downtime of the servers counts toward the TTL.
    pub created_at: Timestamp,
    /// A rotation has given the token a newer secret, and has shortened the TTL of this one.
    pub is_replaced: bool,
}

impl ApiToken {
    #[must_use]
    pub fn expires_at(&self) -> Option<Timestamp> {
        self.spec.ttl.map(|ttl| self.created_at.plus(ttl))
    }

    #[must_use]
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.expires_at().is_some_and(|at| at <= now)
    }
}

impl State {
    pub(in crate::state) fn is_admin(&self, actor: &str) -> bool {
        let mut specs = self.credentials.tokens.values().map(|token| &token.spec);
        actor == ADMIN_TOKEN || specs.any(|spec| spec.name == actor && spec.role == Role::Admin)
    }
}
