//! Lists the servers and agents of the cluster, and revokes or reinstates their certificates.

use std::collections::BTreeMap;
use std::time::Duration;

use pki::ca::CERTIFICATE_VALIDITY;
use proto::api::cluster::{ListMembers, ReinstateMember, RevokeMember};
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::ServerId;
use proto::view::{MemberList, MemberRole, MemberView, WriteResult};
use server_core::state::{Kind, Revocation, State};

use super::{Call, Handler, resolve, servers};
use crate::raft::MemberStatus;

/// How long a revocation outlives the certificate. A lagging server, whose clock may be ahead, may have
/// renewed it once more.
const REVOCATION_MARGIN: Duration = Duration::from_hours(24);

/// Lists all members, including revoked ones and agents that are not nodes. Servers come first, and each role is sorted by name.
impl Handler for ListMembers {
    async fn handle(self, Call { cluster, .. }: Call<'_>) -> Result<MemberList, Error> {
        let state = cluster.snapshot();
        let mut items: Vec<_> = all_members(&state, &cluster.raft().members()).into_values().collect();
        let is_agent = |member: &MemberView| member.role != MemberRole::Server;
        items.sort_by(|one, other| (is_agent(one), &one.name).cmp(&(is_agent(other), &other.name)));
        Ok(MemberList { items, next: None, revision: state.revision, warnings: Vec::new() })
    }
}

/// Revokes a member by name or ID. The ID need not belong to a known member. A server is first removed from
/// the Raft configuration. The member's connections are closed, and its handshakes and requests are rejected.
/// Revoking it again changes nothing.
///
/// # Errors
/// `invalid` if the name is ambiguous. `refused` if the cluster has no key, the member is the leader, or the
/// remaining servers would have no quorum.
impl Handler for RevokeMember {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        if call.context.membership.is_none() {
            let message = "this cluster has no key, so its members have no certificates to revoke";
            let hint = "anyone with the token counts as a member: change the server's `token` file instead";
            return Err(Error::refused(message).hint(hint));
        }
        let (state, servers) = (call.cluster.snapshot(), call.cluster.raft().members());
        let found = find(&all_members(&state, &servers), &self.name, false)?;
        if let Some(status) = servers.iter().find(|status| status.member.id == found.id.0) {
            if found.id == call.cluster.member().server {
                let message = format!("server {} is the leader and cannot revoke itself", found.name);
                return Err(Error::refused(message)
                .hint("stop it so that another server becomes the leader, then try again; the only server of a cluster cannot be revoked"));
            }
            servers::remove(call, &servers, &status.member).await?;
        } else if found.revoked {
            return Ok(unchanged(&state));
        }
        let until = call.cluster.now().plus(CERTIFICATE_VALIDITY).plus(REVOCATION_MARGIN);
        let revoked = Some(Revocation { role: found.role.to_string(), name: found.name.clone(), until });
        let done = call.write(Kind::RevokeMember { id: found.id.0, revoked }).await;
        // A removed server can no longer be found by name, so suggest retrying with its ID.
        done.map_err(|error| match error.kind {
            ErrorKind::Unavailable | ErrorKind::NotLeader => {
                error.hint(format!("try again with `minijob operator member revoke {}`", found.id))
            }
            _ => error,
        })
    }
}

/// Reinstates a revoked member by name or ID. An agent reconnects by itself. A server has been removed and
/// must join as a new one. Changes nothing if the member is not revoked.
///
/// # Errors
/// `invalid` if the name is ambiguous. `refused` for a purged agent that is not revoked.
impl Handler for ReinstateMember {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let state = call.cluster.snapshot();
        let found = find(&all_members(&state, &call.cluster.raft().members()), &self.name, true)?;
        if found.purged && !found.revoked {
            let error = Error::refused(format!("node {} was purged, not revoked", found.name));
            return Err(error.hint("restart its agent with a new token from `minijob join-token create`"));
        }
        if !found.revoked {
            return Ok(unchanged(&state));
        }
        call.write(Kind::RevokeMember { id: found.id.0, revoked: None }).await
    }
}

fn unchanged(state: &State) -> WriteResult {
    WriteResult { revision: state.revision, ..WriteResult::default() }
}

fn unregistered(id: u64, role: MemberRole, name: &str) -> MemberView {
    let id = ServerId(id);
    let name = name.to_owned();
    MemberView { id, role, name, registered: false, purged: false, revoked: false, revoked_until: None }
}

/// Returns all servers, nodes, enrolled agents and revoked members by ID.
fn all_members(state: &State, servers: &[MemberStatus]) -> BTreeMap<ServerId, MemberView> {
    let view = |id: u64, role: MemberRole, name: &str| MemberView {
        registered: true,
        ..unregistered(id, role, name)
    };
    let of_servers =
        servers.iter().map(|status| view(status.member.id, MemberRole::Server, &status.member.name));
    let of_nodes = state.nodes.iter().map(|(id, node)| view(id.0, MemberRole::Agent, &node.identity.name));
    let mut all: BTreeMap<_, _> = of_servers.chain(of_nodes).map(|view| (view.id, view)).collect();
    for (id, agent) in &state.credentials.enrolled_agents {
        let new = || unregistered(id.0, MemberRole::Agent, &agent.name);
        all.entry(ServerId(id.0)).or_insert_with(new).purged = agent.purged.is_some();
    }
    for (id, revocation) in &state.credentials.revoked {
        let role = MemberRole::from_name(&revocation.role).unwrap_or(MemberRole::Unknown);
        let member = all.entry(ServerId(*id)).or_insert_with(|| unregistered(*id, role, &revocation.name));
        (member.revoked, member.revoked_until) = (true, Some(revocation.until));
    }
    all
}

/// Finds a member by ID or name. If several share the name, prefers those whose revocation state equals
/// `revoked`, and among them those that were not purged.
fn find(
    members: &BTreeMap<ServerId, MemberView>,
    name_or_id: &str,
    revoked: bool,
) -> Result<MemberView, Error> {
    let names = members.values().map(|member| (member.id.0, member.name.as_str()));
    resolve::check_unambiguous(name_or_id, names)?;
    let by_id = name_or_id.parse::<ServerId>().ok();
    if let Some(member) = by_id.and_then(|id| members.get(&id)) {
        return Ok(member.clone());
    }
    let named: Vec<&MemberView> = members.values().filter(|member| member.name == name_or_id).collect();
    let mut preferred: Vec<&MemberView> =
        named.iter().copied().filter(|one| one.revoked == revoked).collect();
    if preferred.iter().any(|one| !one.purged) {
        preferred.retain(|one| !one.purged);
    }
    match (preferred.as_slice(), named.as_slice(), by_id) {
        ([one], _, _) | ([], [one, ..], _) => Ok((*one).clone()),
        ([], [], Some(id)) => Ok(unregistered(id.0, MemberRole::Unknown, &id.to_string())),
        ([], [], None) => {
            let error = Error::not_found(format!("member `{name_or_id}` not found"));
            Err(error.hint("run `minijob operator member list` to see all members and their ids"))
        }
        (several, _, _) => {
            let ids = several.iter().map(|one| format!("{} {}", one.role, one.id));
            let ids = ids.collect::<Vec<_>>().join(", ");
            let error = Error::invalid(format!("several members are named `{name_or_id}`: {ids}"));
            Err(error.hint("specify the member by its id"))
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn members(list: &[(u64, MemberRole, &str, bool)]) -> BTreeMap<ServerId, MemberView> {
        let view = |(id, role, name, revoked): &(u64, MemberRole, &str, bool)| MemberView {
            revoked: *revoked,
            ..unregistered(*id, *role, name)
        };
        list.iter().map(view).map(|view| (view.id, view)).collect()
    }

    #[test]
    fn name_lookup_prefers_the_expected_revocation_state() {
        let all = members(&[
            (1, MemberRole::Agent, "vm1", true),
            (2, MemberRole::Agent, "vm1", false),
            (3, MemberRole::Server, "s1", false),
        ]);
        assert_eq!(find(&all, "vm1", false).expect("the new one").id, ServerId(2));
        assert_eq!(find(&all, "vm1", true).expect("the old one").id, ServerId(1));
        assert_eq!(find(&all, "s1", true).expect("not revoked, but still found").id, ServerId(3));
        assert_eq!(find(&all, &ServerId(1).to_string(), false).expect("by id").id, ServerId(1));
    }

    #[test]
    fn name_lookup_prefers_a_member_that_was_not_purged() {
        let mut all = members(&[(1, MemberRole::Agent, "vm1", false), (2, MemberRole::Agent, "vm1", false)]);
        all.get_mut(&ServerId(1)).expect("listed").purged = true;
        assert_eq!(find(&all, "vm1", false).expect("the successor").id, ServerId(2));
        all.remove(&ServerId(2));
        assert_eq!(find(&all, "vm1", false).expect("the purged one").id, ServerId(1));
    }

    #[test]
    fn ambiguous_name_lists_ids() {
        let all = members(&[(1, MemberRole::Agent, "vm1", false), (2, MemberRole::Server, "vm1", false)]);
        let refused = find(&all, "vm1", false).expect_err("two");
        assert_eq!(refused.kind, ErrorKind::Invalid);
        for id in [1, 2].map(|id| ServerId(id).to_string()) {
            assert!(refused.message.contains(&id), "{refused:?}");
        }
    }

    #[test]
    fn a_name_that_spells_another_id_is_ambiguous() {
        let id = ServerId(1).to_string();
        for name in [id.as_str(), &id.to_uppercase(), &id[..4]] {
            let all = members(&[(1, MemberRole::Server, "s1", false), (2, MemberRole::Agent, name, false)]);
            assert_eq!(find(&all, name, false).expect_err(name).kind, ErrorKind::Invalid);
        }
    }

    #[test]
    fn unknown_id_is_accepted_but_unknown_name_is_not() {
        let unknown = find(&members(&[]), &ServerId(7).to_string(), false).expect("by id");
        assert_eq!((unknown.id, unknown.role), (ServerId(7), MemberRole::Unknown));
        let refused = find(&members(&[]), "vm9", false).expect_err("nobody");
        assert!(refused.kind == ErrorKind::NotFound && refused.hint.contains("member list"), "{refused:?}");
    }
}
