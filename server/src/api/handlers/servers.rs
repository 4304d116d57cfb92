//! Lists and removes servers.

use std::collections::BTreeMap;

use futures::future::join_all;
use proto::error::{Error, Kind};
use proto::ids::ServerId;
use proto::view::{ServerList, Written};
use server_core::membership::bootstrap::may_remove;

use super::{Caller, Capability};
use crate::cluster::Cluster;
use crate::membership::Membership;
use crate::raft::{Member, MemberStatus};
use crate::status;

/// Lists the servers, each asked at this moment whether it is there; `name` and `address` are those of this one. Without `forming` it is alone.
///
/// # Errors
/// Forbidden.
pub async fn list_servers(
    cluster: &Cluster,
    forming: Option<&Membership>,
    caller: &Caller,
    name: &str,
    address: &str,
) -> Result<ServerList, Error> {
    caller.need(Capability::Read)?;
    Ok(status::servers(cluster, forming, name, address).await)
}

/// Removes a server from the cluster: by its name or its id. One that is not there changes nothing only by its id; a name must be known.
///
/// # Errors
/// Forbidden; not found; refused when the servers that remain could decide nothing; `unavailable` when no majority confirms it.
pub async fn remove_server(
    cluster: &Cluster,
    forming: Option<&Membership>,
    caller: &Caller,
    which: &str,
) -> Result<Written, Error> {
    caller.need(Capability::Operator)?;
    let members = cluster.raft().members();
    let found = members.iter().find(|status| {
        status.member.name == which || ServerId(status.member.id).to_string() == which.to_ascii_lowercase()
    });
    let changed = match (found, which.parse::<ServerId>()) {
        (Some(status), _) => {
            remove(cluster, forming, &members, &status.member).await?;
            true
        }
        (None, Ok(_)) => false,
        (None, Err(_)) => {
            let mut names: Vec<&str> = members.iter().map(|status| status.member.name.as_str()).collect();
            names.sort_unstable();
            let error = Error::new(Kind::NotFound, format!("there is no server `{which}`"));
            return Err(error.hint(format!("the servers are {}", names.join(", "))));
        }
    };
    Ok(Written { changed, revision: cluster.snapshot().revision, ..Written::default() })
}

/// Removes one of these members, if those that remain can still decide.
pub(super) async fn remove(
    cluster: &Cluster,
    forming: Option<&Membership>,
    members: &[MemberStatus],
    gone: &Member,
) -> Result<(), Error> {
    let own = cluster.member().server;
    let met = join_all(members.iter().map(|status| status::probe(forming, own, status))).await;
    let voters: BTreeMap<u64, bool> = members
        .iter()
        .zip(&met)
        .filter(|(status, _)| status.votes)
        .map(|(status, met)| (status.member.id, met.is_some() || status.member.id == own.0))
        .collect();
    let refused = |why| Error::new(Kind::Refused, format!("server {} is not removed: {why}", gone.name));
    may_remove(&voters, gone.id).map_err(refused)?;
    let forming = forming.ok_or_else(|| Error::new(Kind::Refused, "this server is alone"))?;
    forming.remove(gone.id).await
}
