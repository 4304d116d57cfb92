//! Keeps the names of members apart from the IDs of other members. Jobs and commands accept either, and an agent
//! chooses both.

use proto::ids::{NodeId, spells_id};

use crate::state::{Rejection, State};

impl State {
    /// Rejects a member whose name spells the ID of another member, or whose ID spells the name of one. A node
    /// that is registered under this name already is accepted. `servers` has the IDs and names of the servers,
    /// which are not in the state.
    #[must_use]
    pub fn reject_ambiguous_member(&self, id: u64, name: &str, servers: &[(u64, &str)]) -> Option<Rejection> {
        if self.nodes.get(&NodeId(id)).is_some_and(|node| node.identity.name == name) {
            return None;
        }
        let nodes = self.nodes.iter().map(|(id, node)| (id.0, node.identity.name.as_str()));
        let enrolled = self.credentials.enrolled_agents.iter().map(|(id, agent)| (id.0, agent.name.as_str()));
        let enrolled = enrolled.filter(|(id, _)| !self.credentials.revoked.contains_key(id));
        let mut others = nodes.chain(enrolled).chain(servers.iter().copied()).filter(|other| other.0 != id);
        let (other_id, other_name) =
            others.find(|other| spells_id(name, other.0) || spells_id(other.1, id))?;
        if spells_id(name, other_id) {
            let other = NodeId(other_id);
            let message =
                format!("the name {name} can be confused with the ID of member {other_name}, {other}");
            return Some(Rejection::forbidden(message).hint("choose another --name"));
        }
        let message = format!("the ID {} can be confused with the name of member {other_name}", NodeId(id));
        let hint =
            "delete `node_id` in the agent's data directory, or empty that of a new server, and restart it";
        Some(Rejection::forbidden(message).hint(hint))
    }
}
