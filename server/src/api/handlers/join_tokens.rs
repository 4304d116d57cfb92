//! Creates, lists and revokes join tokens.

use std::time::Duration;

use proto::api::tokens::{CreateJoinToken, ListJoinTokens, RevokeJoinToken};
use proto::error::Error;
use proto::ids::random_request_id;
use proto::names;
use proto::units::parse_duration;
use proto::view::{JoinTokenList, JoinTokenView, NewJoinToken, WriteResult};
use server_core::state::{EnrollmentChange, JoinTokenRecord, Kind};

use super::{Call, Handler};

const DEFAULT_TTL: Duration = Duration::from_hours(1);
const MAX_TTL: Duration = Duration::from_hours(365 * 24);

/// Creates a join token. A repeated request returns the same token.
///
/// # Errors
/// `invalid`, or `refused` if the cluster has no key.
impl Handler for CreateJoinToken {
    async fn handle(self, call: Call<'_>) -> Result<NewJoinToken, Error> {
        let Call { context, cluster, caller, request, .. } = call;
        let Self { ttl, uses, node } = self;
        let ttl = ttl.as_deref().map(parse_duration).transpose();
        let ttl = ttl.map_err(|error| Error::invalid(format!("invalid `ttl`: {error}")))?;
        let (ttl, uses) = (ttl.unwrap_or(DEFAULT_TTL), uses.or(node.as_ref().map(|_| 1)));
        if ttl.is_zero() || ttl > MAX_TTL || uses == Some(0) {
            let message = "a join token needs at least one use, and a TTL above zero and of at most 365d";
            return Err(Error::invalid(message));
        }
        if node.as_deref().is_some_and(|name| !names::is_host_name(name)) {
            return Err(Error::invalid("invalid node name").hint(names::HOST_RULE));
        }
        let certificates = context.enrollment.as_ref().ok_or_else(|| {
            Error::refused("this server has no cluster key, so other hosts cannot join it")
                .hint("create a key with `minijob operator key FILE`, and start the server with --key-file")
        })?;
        let request = if request.is_none() { random_request_id() } else { request };
        let token = certificates.join_token(&cluster.snapshot(), request);
        let token = token.ok_or_else(|| Error::unavailable("the cluster has no CA yet"))?;
        let (id, hash) = (token.id(), token.hash());
        let change = EnrollmentChange::CreateToken { id: id.clone(), hash, node, uses, ttl };
        cluster.write(caller, request, Kind::Enrollment(change)).await?;
        let view = cluster.snapshot().credentials.join_tokens.get(&id).map(|record| view((&id, record)));
        let view = view.ok_or_else(|| Error::conflict(format!("join token `{id}` was revoked")))?;
        let mut servers: Vec<String> =
            cluster.raft().members().into_iter().map(|it| it.member.addr).collect();
        servers.sort();
        let token = token.reveal().to_owned();
        let command = format!("sudo minijob up --join {} --join-token {token}", servers.join(","));
        Ok(NewJoinToken { view, token, servers, command })
    }
}

/// Lists the join tokens that have not expired.
impl Handler for ListJoinTokens {
    async fn handle(self, Call { cluster, .. }: Call<'_>) -> Result<JoinTokenList, Error> {
        let (state, now) = (cluster.snapshot(), cluster.now());
        let mut items: Vec<_> =
            state.credentials.join_tokens.iter().map(view).filter(|it| it.expires_at > now).collect();
        items.sort_by_key(|token| token.expires_at);
        Ok(JoinTokenList { items, next: None, revision: state.revision, warnings: Vec::new() })
    }
}

/// Revokes a join token. Agents that have enrolled with it are not affected.
impl Handler for RevokeJoinToken {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        // The command is logged, so it must not contain the token, or a part of one.
        let id = self.id.parse::<pki::JoinToken>().map_or(self.id, |token| token.id());
        if id.len() > 16 {
            return Err(Error::invalid("expected a join token or its ID"));
        }
        call.write(Kind::Enrollment(EnrollmentChange::RevokeToken { id })).await
    }
}

fn view((id, record): (&String, &JoinTokenRecord)) -> JoinTokenView {
    let JoinTokenRecord { node, uses, used, expires_at, created_by, hash: _, created: _ } = record.clone();
    JoinTokenView { id: id.clone(), node, used, uses, expires_at, created_by }
}
