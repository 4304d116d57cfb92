//! The hard requirements that a group has of a node.

use std::collections::BTreeSet;

use jobspec::expr::{Expr, NodeAttributes, Path};
use proto::ids::{JobVersion, NodeId};
use proto::model::{Eligibility, Group, Liveness, NodeIdentity};
use server_core::state::{JobRecord, NodeRecord, State};

use super::capacity::ClusterCapacity;
use super::reservations::Reservations;

pub struct Rules<'s> {
    record: &'s JobRecord,
    name: String,
    pub group: Group,
    constraints: Vec<Expr>,
    distinct: Option<Path>,
    /// Nodes where the current version failed to start.
    avoid: BTreeSet<NodeId>,
}

impl<'s> Rules<'s> {
    pub fn of(record: &'s JobRecord, group: &str) -> Self {
        Self::of_version(record, group, record.current().version)
    }

    pub fn of_version(record: &'s JobRecord, group: &str, version: JobVersion) -> Self {
        let spec = record.version(version).unwrap().job.groups[group].as_ref().clone();
        let constraints = spec.all_constraints().map(|text| Expr::parse(text).unwrap()).collect();
        let distinct = spec.placement.distinct.as_ref().map(|text| text.parse().unwrap());
        let memory = record.group(group).filter(|_| version == record.current().version);
        let avoid = memory.map(|memory| memory.avoid.clone()).unwrap_or_default();
        Self { record, name: group.to_owned(), group: spec, constraints, distinct, avoid }
    }

    /// Returns whether a node meets the group's pin, volumes and constraints, regardless of capacity and
    /// other allocations.
    pub fn allow(&self, node: &NodeIdentity) -> bool {
        let attributes = NodeAttributes::new(node);
        let pin = self.group.placement.node.as_ref();
        pin.is_none_or(|pin| *pin == node.name || *pin == node.id.to_string())
            && self.group.host_volumes().all(|volume| attributes.has_volume(volume))
            && self.constraints.iter().all(|constraint| constraint.matches(&attributes))
    }

    /// Like `allow`, but ignores requirements that can differ between nodes of one class.
    pub fn allow_class(&self, node: &NodeIdentity) -> bool {
        let attributes = NodeAttributes::for_class(node);
        let of_kind = |constraint: &&Expr| !constraint.is_node_specific();
        self.group.host_volumes().all(|volume| attributes.has_volume(volume))
            && self.constraints.iter().filter(of_kind).all(|constraint| constraint.matches(&attributes))
    }

    /// Returns the nodes that fit another allocation, given that the group already runs on `taken`.
    pub fn fitting_nodes(
        &self,
        state: &State,
        capacities: &ClusterCapacity,
        reservations: &Reservations,
        taken: &[NodeId],
    ) -> Vec<NodeId> {
        let fits = |id: &NodeId| {
            capacities.node(*id).fits(&self.group) && reservations.allow(*id, self.record, &self.name)
        };
        self.eligible_nodes(state, taken).into_iter().filter(fits).collect()
    }

    /// Returns the nodes that would accept another allocation if they had the capacity.
    pub fn eligible_nodes(&self, state: &State, taken: &[NodeId]) -> Vec<NodeId> {
        let takes = |id: &NodeId, node: &NodeRecord| {
            node.liveness == Liveness::Up
                && node.eligibility == Eligibility::Eligible
                && self.allow(&node.identity)
                && !self.avoid.contains(id)
                && self.is_distinct(state, &node.identity, taken)
        };
        state.nodes.iter().filter(|(id, node)| takes(id, node)).map(|(id, _)| *id).collect()
    }

    pub fn has_distinct(&self) -> bool {
        self.distinct.is_some()
    }

    /// Returns whether the node's `distinct` attribute differs from that of every node in `taken`.
    fn is_distinct(&self, state: &State, node: &NodeIdentity, taken: &[NodeId]) -> bool {
        let Some(path) = &self.distinct else { return true };
        let Some(value) = NodeAttributes::new(node).value(path) else { return false };
        !taken.iter().any(|other| attribute(state, *other, path) == Some(value.clone()))
    }
}

/// Returns the value of a node attribute, if the node has it.
pub fn attribute(state: &State, node: NodeId, path: &Path) -> Option<String> {
    NodeAttributes::new(&state.nodes.get(&node)?.identity).value(path)
}
