//! Lists and removes servers.

use std::collections::BTreeMap;

use futures::future::join_all;
use proto::api::cluster::{GetVersion, ListServers, RemoveServer};
use proto::error::Error;
use proto::ids::ServerId;
use proto::view::{ServerList, Version, WriteResult};
use server_core::membership::bootstrap::may_remove;

use super::{Call, Handler, resolve};
use crate::raft::{Member, MemberStatus};
use crate::status;

/// Lists the servers and probes whether each is reachable.
impl Handler for ListServers {
    async fn handle(self, Call { context, cluster, .. }: Call<'_>) -> Result<ServerList, Error> {
        Ok(status::servers(cluster, context.membership.as_ref(), &context.name, &context.address).await)
    }
}

impl Handler for GetVersion {
    async fn handle(self, _: Call<'_>) -> Result<Version, Error> {
        Ok(status::version())
    }
}

/// Removes a server from the cluster by name or ID. An unknown ID changes nothing, but an unknown name is an
/// error.
///
/// # Errors
/// `refused` if the remaining servers would have no quorum, or `unavailable` if a quorum does not confirm it.
impl Handler for RemoveServer {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let name_or_id = self.name.as_str();
        let members = call.cluster.raft().members();
        let names = members.iter().map(|it| (it.member.id, it.member.name.as_str()));
        resolve::check_unambiguous(name_or_id, names)?;
        let found = members.iter().find(|status| {
            status.member.name == name_or_id
                || ServerId(status.member.id).to_string() == name_or_id.to_ascii_lowercase()
        });
        if let Some(status) = found {
            remove(call, &members, &status.member).await?;
        } else if name_or_id.parse::<ServerId>().is_err() {
            let mut names: Vec<&str> = members.iter().map(|status| status.member.name.as_str()).collect();
            names.sort_unstable();
            let error = Error::not_found(format!("server `{name_or_id}` not found"));
            return Err(error.hint(format!("the servers are {}", names.join(", "))));
        }
        let revision = call.cluster.snapshot().revision;
        Ok(WriteResult { changed: found.is_some(), revision, ..WriteResult::default() })
    }
}

/// Removes a server, provided that the remaining servers still have a quorum.
pub(super) async fn remove(call: Call<'_>, members: &[MemberStatus], target: &Member) -> Result<(), Error> {
    let Call { context, cluster, caller, .. } = call;
    let membership = context.membership.as_ref();
    let own = cluster.member().server;
    let probes = join_all(members.iter().map(|status| status::probe(membership, own, status))).await;
    let voters = members.iter().zip(&probes).filter(|(status, _)| status.is_voter);
    let voters =
        voters.map(|(status, probe)| (status.member.id, probe.is_some() || status.member.id == own.0));
    let voters: BTreeMap<u64, bool> = voters.collect();
    let refused = |reason| Error::refused(format!("cannot remove server {}: {reason}", target.name));
    may_remove(&voters, target.id).map_err(refused)?;
    let membership = membership.ok_or_else(|| Error::refused("this is the only server"))?;
    cluster.audit(caller, "server remove", &target.name).await?;
    membership.remove(target.id).await
}
