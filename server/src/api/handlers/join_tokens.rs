//! Creates, lists and revokes join tokens.

use std::time::Duration;

use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{RequestId, random_request_id};
use proto::names;
use proto::view::{JoinTokenList, JoinTokenView, NewJoinToken, WriteResult};
use server_core::state::{EnrollmentChange, JoinTokenRecord, Kind};

use super::jobs::write_result;
use super::{Caller, Capability};
use crate::cluster::Cluster;
use crate::membership::certificates::Certificates;

const DEFAULT_TTL: Duration = Duration::from_secs(3600);
const MAX_TTL: Duration = Duration::from_secs(365 * 24 * 3600);

/// The limits of a new join token.
#[derive(Debug)]
pub struct JoinTokenLimits {
    pub ttl: Option<Duration>,
    /// Defaults to 1 with `node`, and otherwise to no limit.
    pub uses: Option<u32>,
    pub node: Option<String>,
}

/// Creates a join token. A repeated request returns the same token.
///
/// # Errors
/// `forbidden`, `invalid`, `refused` if the cluster has no key, or an error of [`Cluster::write`].
pub async fn create_join_token(
    (cluster, certificates): (&Cluster, Option<&Certificates>),
    caller: &Caller,
    request: RequestId,
    JoinTokenLimits { ttl, uses, node }: JoinTokenLimits,
) -> Result<NewJoinToken, Error> {
    caller.require(Capability::Admin)?;
    let (ttl, uses) = (ttl.unwrap_or(DEFAULT_TTL), uses.or(node.as_ref().map(|_| 1)));
    if ttl.is_zero() || ttl > MAX_TTL || uses == Some(0) {
        let message = "a join token needs at least one use, and a TTL above zero and of at most 365d";
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    if node.as_deref().is_some_and(|name| !names::is_host_name(name)) {
        return Err(Error::new(ErrorKind::Invalid, "invalid node name").hint(names::HOST_RULE));
    }
    let certificates = certificates.ok_or_else(|| {
        Error::new(ErrorKind::Refused, "this server has no cluster key, so other hosts cannot join it")
            .hint("create a key with `minijob operator key FILE`, and start the server with --key-file")
    })?;
    let request = if request == RequestId::default() { random_request_id() } else { request };
    let token = certificates.join_token(&cluster.snapshot(), request);
    let token = token.ok_or_else(|| Error::new(ErrorKind::Unavailable, "the cluster has no CA yet"))?;
    let (id, hash) = (token.id(), token.hash());
    let change = EnrollmentChange::CreateToken { id: id.clone(), hash, node, uses, ttl };
    cluster.write(caller, request, Kind::Enrollment(change)).await?;
    let view = cluster.snapshot().join_tokens.get(&id).map(|record| view((&id, record)));
    let view =
        view.ok_or_else(|| Error::new(ErrorKind::Conflict, format!("join token `{id}` was revoked")))?;
    let mut servers: Vec<String> = cluster.raft().members().into_iter().map(|it| it.member.addr).collect();
    servers.sort();
    Ok(NewJoinToken { view, token: token.reveal().to_owned(), servers })
}

/// Lists the join tokens that have not expired.
///
/// # Errors
/// `forbidden` for any role but admin.
pub fn list_join_tokens(cluster: &Cluster, caller: &Caller) -> Result<JoinTokenList, Error> {
    caller.require(Capability::Admin)?;
    let (state, now) = (cluster.snapshot(), cluster.now());
    let mut items: Vec<_> = state.join_tokens.iter().map(view).filter(|it| it.expires_at > now).collect();
    items.sort_by_key(|token| token.expires_at);
    Ok(JoinTokenList { items, next: None, revision: state.revision, warnings: Vec::new() })
}

/// Revokes a join token. Agents that have enrolled with it are not affected.
///
/// # Errors
/// `forbidden`, `invalid`, `not_found`, or an error of [`Cluster::write`].
pub async fn revoke_join_token(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    id: String,
) -> Result<WriteResult, Error> {
    caller.require(Capability::Admin)?;
    // The command is logged, so it must not contain the token, or a part of one.
    let id = id.parse::<pki::JoinToken>().map_or(id, |token| token.id());
    if id.len() > 16 {
        return Err(Error::new(ErrorKind::Invalid, "expected a join token or its ID"));
    }
    write_result(
        cluster.write(caller, request, Kind::Enrollment(EnrollmentChange::RevokeToken { id })).await?,
    )
}

fn view((id, record): (&String, &JoinTokenRecord)) -> JoinTokenView {
    let JoinTokenRecord { node, uses, used, expires_at, created_by, hash: _ } = record.clone();
    JoinTokenView { id: id.clone(), node, used, uses, expires_at, created_by }
}
