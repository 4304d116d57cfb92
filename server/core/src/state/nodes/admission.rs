//! Decides whether an agent may register under its node ID and name.
//!
//! A clone can share the node ID, the machine ID, the certificate and even the boot ID with its original. The
//! only proof of two agents is therefore that the connected one responds after the second one has arrived.

use std::time::Duration;

use proto::ids::{AllocId, ClusterEpoch, NodeId};
use proto::model::{Liveness, MonitoredKind, MonitoredResource, NodeIdentity};
use proto::time::Timestamp;
use proto::view::NodeStatus;

use crate::fence::fence_wait;
use crate::state::{Alloc, LinkFault, NO_PROGRESS, NodeRecord, State};

/// The name of the node condition that is raised while a duplicate agent tries to register.
pub const DUPLICATE_AGENT: &str = "duplicate-agent";
/// The name of the node condition that is raised while the node runs allocations that only an operator may stop.
pub const UNKNOWN_ALLOCS: &str = "unknown-allocations";
/// The attribute of a node whose name was taken over. Its value is the ID of the successor.
pub(in crate::state) const REPLACED_BY: &str = "replaced_by";

/// How long a node must be down before its name or ID passes to an agent that was refused it. The two are known
/// to be different machines, so a restart of the first agent must not be enough.
const TAKEOVER_GRACE: Duration = Duration::from_secs(30);

/// The part of its identity that an agent shares with another agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duplicate {
    NodeId,
    Name,
}

/// What a registering agent says about its own history.
#[derive(Clone, Copy, Debug, Default)]
pub struct Claim {
    /// Its data directory was copied, and the original still exists on the same host.
    pub is_copy: bool,
    /// The reason for an earlier refusal.
    pub refused: Option<Duplicate>,
}

/// The result of probing the session of a node after a registration has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The node has no session, or the registering process has abandoned it.
    Absent,
    /// Another process has a session and did not respond.
    Silent,
    Responding,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Accept,
    /// Probe again, until this node responds or its lease expires.
    Wait(NodeId),
    /// `is_confirmed` means that the agent of `node` is running too.
    Refuse {
        node: NodeId,
        duplicate: Duplicate,
        is_confirmed: bool,
    },
}

/// Returns the nodes whose ID or name a registration uses. The node with the same ID comes first.
pub fn contested<'s>(state: &'s State, identity: &NodeIdentity) -> Vec<&'s NodeRecord> {
    let namesakes = state.nodes.named(&identity.name).filter(|node| node.identity.id != identity.id);
    state.nodes.get(&identity.id).into_iter().chain(namesakes).map(AsRef::as_ref).collect()
}

/// Decides about a registration. `presence` is called for the [`contested`] nodes that are up.
#[must_use]
pub fn decide(
    state: &State,
    identity: &NodeIdentity,
    claim: Claim,
    now: Timestamp,
    presence: impl Fn(NodeId) -> Presence,
) -> Admission {
    for record in contested(state, identity) {
        let (node, is_up) = (record.identity.id, record.is_up());
        let presence = if is_up { presence(node) } else { Presence::Absent };
        let is_confirmed = presence == Presence::Responding;
        let is_recent = is_up || state.age_of(record.since, now) < TAKEOVER_GRACE;
        let (duplicate, is_refused, must_wait) = if node == identity.id {
            let is_other_host = record.identity.machine_id != identity.machine_id;
            // The two machines have different data in their volumes, so an operator must choose between them.
            let has_volumes = || state.reject_if_volumes_bound(node, &identity.name).is_some();
            let is_refused = is_other_host
                || (claim.refused == Some(Duplicate::NodeId)
                    && (is_recent || claim.is_copy || has_volumes()));
            (Duplicate::NodeId, is_refused, presence == Presence::Silent || (is_up && claim.is_copy))
        } else {
            (Duplicate::Name, is_recent && claim.refused == Some(Duplicate::Name), is_up)
        };
        if is_confirmed || is_refused {
            return Admission::Refuse { node, duplicate, is_confirmed };
        }
        if must_wait {
            return Admission::Wait(node);
        }
    }
    Admission::Accept
}

/// Returns whether the servers raise and clear this condition. An agent's report does not change it.
#[must_use]
pub fn is_raised_by_servers(resource: &MonitoredResource) -> bool {
    resource.kind == MonitoredKind::Agent
        && [DUPLICATE_AGENT, UNKNOWN_ALLOCS, NO_PROGRESS, NodeStatus::DRAIN_FAILED]
            .into_iter()
            .chain(LinkFault::ALL.map(LinkFault::name))
            .any(|name| name == resource.name)
}

impl NodeRecord {
    /// Returns the node condition with this name, if it is raised.
    #[must_use]
    pub fn condition(&self, name: &str) -> Option<&MonitoredResource> {
        self.monitored.iter().find(|it| it.kind == MonitoredKind::Agent && it.name == name)
    }

    /// Returns whether a reinstalled machine has taken over the name of this node.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.liveness == Liveness::Down && self.identity.attributes.contains_key(REPLACED_BY)
    }
}

impl State {
    /// Returns whether an allocation is listed in [`NodeRecord::inherited`].
    #[must_use]
    pub fn is_inherited(&self, alloc: &Alloc) -> bool {
        alloc.lost && self.nodes.get(&alloc.node).is_some_and(|node| node.inherited.contains(&alloc.id))
    }

    /// Returns when the fence of a lost allocation expires. Returns `None` if it has expired at `now`, or if the
    /// allocation is terminal, not lost or not fenced.
    #[must_use]
    pub fn fenced_until(&self, id: AllocId, now: Timestamp) -> Option<Timestamp> {
        let alloc = self.allocs.get(id).filter(|alloc| !alloc.is_terminal())?;
        Some(alloc.lost_at?.plus(fence_wait(alloc.fence?))).filter(|until| *until > now)
    }

    /// Returns whether the fence of an inherited allocation has expired. The node's session must then end, so
    /// that the agent reports the allocation in a new registration.
    #[must_use]
    pub fn must_register_again(&self, node: NodeId, now: Timestamp) -> bool {
        let has_expired = |id: &AllocId| self.fenced_until(*id, now).is_none();
        self.nodes.get(&node).is_some_and(|node| node.inherited.iter().any(has_expired))
    }

    /// Returns whether this state once contained an allocation and has removed it. Only then may the servers
    /// stop an allocation that they have no record of. `epoch` is the cluster epoch in which it was placed.
    #[must_use]
    pub fn has_removed(&self, epoch: ClusterEpoch, id: AllocId) -> bool {
        let is_before_backup = self.epochs.previous == Some(epoch)
            && self.epochs.restored.is_some_and(|restored| id.0 < restored.next_id);
        let is_ours = self.epochs.current == Some(epoch) && id.0 < self.next_id;
        (is_ours || is_before_backup) && self.allocs.get(id).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::Admission::{Accept, Wait};
    use super::Presence::{Absent, Responding, Silent};
    use super::*;
    use crate::testing::{World, node_identity};

    fn outcomes(world: &World, identity: &NodeIdentity, claim: Claim) -> [Admission; 3] {
        [Absent, Silent, Responding]
            .map(|presence| decide(&world.state, identity, claim, world.state.now, |_| presence))
    }

    #[test]
    fn same_node_id_is_refused_only_if_the_connected_agent_responds() {
        let mut world = World::new(1);
        let (node, clone) = (world.node(0), node_identity(0));
        let refuse = |is_confirmed| Admission::Refuse { node, duplicate: Duplicate::NodeId, is_confirmed };
        let (copy, refused) = (
            Claim { is_copy: true, refused: None },
            Claim { is_copy: false, refused: Some(Duplicate::NodeId) },
        );
        assert_eq!(outcomes(&world, &clone, Claim::default()), [Accept, Wait(node), refuse(true)]);
        assert_eq!(outcomes(&world, &clone, copy), [Wait(node), Wait(node), refuse(true)]);
        assert_eq!(outcomes(&world, &clone, refused), [refuse(false), refuse(false), refuse(true)]);
        world.lose(node);
        assert_eq!(outcomes(&world, &clone, copy), [Accept; 3]);
        assert_eq!(outcomes(&world, &clone, refused), [refuse(false); 3]);
        world.state.now = world.state.now.plus(TAKEOVER_GRACE);
        assert_eq!(outcomes(&world, &clone, refused), [Accept; 3]);
        assert_eq!(outcomes(&world, &clone, Claim { is_copy: true, ..refused }), [refuse(false); 3]);
        let other_host = NodeIdentity { machine_id: "another".into(), ..clone };
        assert_eq!(outcomes(&world, &other_host, Claim::default()), [refuse(false); 3]);
    }

    #[test]
    fn name_passes_on_once_its_node_is_down() {
        let mut world = World::new(1);
        let (node, twin) = (world.node(0), NodeIdentity { id: NodeId(77), ..node_identity(0) });
        let refuse = |is_confirmed| Admission::Refuse { node, duplicate: Duplicate::Name, is_confirmed };
        let refused = Claim { is_copy: false, refused: Some(Duplicate::Name) };
        assert_eq!(outcomes(&world, &twin, Claim::default()), [Wait(node), Wait(node), refuse(true)]);
        world.lose(node);
        assert_eq!(outcomes(&world, &twin, Claim::default()), [Accept; 3]);
        assert_eq!(outcomes(&world, &twin, refused), [refuse(false); 3]);
        world.state.now = world.state.now.plus(TAKEOVER_GRACE);
        assert_eq!(outcomes(&world, &twin, refused), [Accept; 3]);
    }
}
