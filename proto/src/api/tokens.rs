//! The operations on API tokens and join tokens.

use super::DurationParam;
use crate::model::access::{Role, Scope};
use crate::token::TokenHash;
use crate::view::{JoinTokenList, LoginCode, NewJoinToken, NewToken, TokenList, TokenView, WriteResult};

operations! {
    /// List API tokens
    ListTokens -> TokenList, Needs(Admin), LeaderRead, get "/v1/tokens" {}

    /// Create an API token
    CreateToken -> NewToken, Needs(Admin), LeaderWrite, post "/v1/tokens" {
        body {
            name: String,
            role: Role,
            /// Each is `NAMESPACE` or `NAMESPACE/JOB-GLOB`. Without scopes, the token may access all jobs.
            #[serde(default)] scopes: Vec<Scope>,
            /// The token's lifetime, such as `30d`. By default, it never expires.
            ttl: Option<DurationParam>,
            /// The secret. By default, the server generates it. With the same secret, the request can be retried.
            token: Option<String>,
        }
    }

    /// Give an API token a new secret, while the old one keeps working for a time
    RotateToken -> NewToken, Needs(Admin), LeaderWrite, post "/v1/tokens/{name}/rotate" {
        path { name: String }
        body {
            /// The lifetime of the new secret. Defaults to that of the old one.
            ttl: Option<DurationParam>,
            /// How long the old secret keeps working, unless it expires earlier. Defaults to `7d`.
            grace: Option<DurationParam>,
            /// The new secret. By default, the server generates it. With the same secret, the request can be retried.
            token: Option<String>,
        }
    }

    /// Revoke an API token
    RevokeToken -> WriteResult, Needs(Admin), LeaderWrite, post "/v1/tokens/{name}/revoke" {
        path { name: String }
        body + request_id {}
    }

    /// Get the name, role and scopes of the caller's token
    WhoAmI -> TokenView, Needs(Read), LeaderRead, get "/v1/whoami" {}

    /// Create a single-use code with which a browser logs in to the web UI with the caller's token
    CreateLoginCode -> LoginCode, Needs(Read), LocalWrite {}

    /// Replace the admin token, given the hash of the new one
    SetOperatorToken -> WriteResult, NeedsOrKey(Admin), LeaderWrite {
        body { hash: TokenHash }
    }

    /// List join tokens
    ListJoinTokens -> JoinTokenList, Needs(Admin), LeaderRead, get "/v1/join-tokens" {}

    /// Create a join token for agents
    CreateJoinToken -> NewJoinToken, Needs(Admin), LeaderWrite, post "/v1/join-tokens" {
        body + request_id {
            /// How long the token is valid, such as `10m`. Defaults to `1h`.
            ttl: Option<String>,
            /// The maximum number of enrollments. Defaults to 1 with `node`, and otherwise to no limit.
            uses: Option<u32>,
            /// The only name that the token can enroll. The agent may replace an existing node of this name.
            node: Option<String>,
        }
    }

    /// Revoke a join token
    RevokeJoinToken -> WriteResult, Needs(Admin), LeaderWrite, post "/v1/join-tokens/{id}/revoke" {
        path { id: String }
        body + request_id {}
    }
}
