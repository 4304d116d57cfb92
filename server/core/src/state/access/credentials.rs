//! The certificates and tokens that the cluster has issued or revoked.

use std::sync::Arc;

use proto::ids::NodeId;
use serde::{Deserialize, Serialize};

use crate::state::codec::rows;
use crate::state::{ApiToken, Authority, EnrolledAgent, JoinTokenRecord, OperatorToken, Revocation};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Credentials {
    /// The cluster CA. `None` if the cluster does not use certificates.
    pub authority: Option<Arc<Authority>>,
    /// The join tokens, by ID. Expired ones are removed when a token is created or revoked.
    #[serde(with = "rows")]
    pub join_tokens: imbl::OrdMap<String, JoinTokenRecord>,
    /// The newest certificate of each agent. An entry outlives its node, so that the certificate can be refused.
    #[serde(with = "rows")]
    pub enrolled_agents: imbl::OrdMap<NodeId, EnrolledAgent>,
    /// Revoked members, by id.
    #[serde(with = "rows")]
    pub revoked: imbl::OrdMap<u64, Revocation>,
    /// The admin token. `None` without a cluster key, in which case the server uses a local token.
    pub operator_token: Option<OperatorToken>,
    /// The other API tokens, by hash. Expired tokens are included.
    #[serde(with = "rows")]
    pub tokens: imbl::OrdMap<proto::token::TokenHash, Arc<ApiToken>>,
    /// The browser sessions that were logged out, by the hash of their token. A session is identified by the expiry
    /// time in its cookie, in milliseconds, which a step of the clock must not change.
    #[serde(with = "rows")]
    pub logouts: imbl::OrdMap<proto::token::TokenHash, std::collections::BTreeSet<u64>>,
}
