//! The hard requirements that a group has of a node.

use jobspec::expr::{Expr, NodeAttributes, Path};
use proto::ids::{AllocId, JobVersion, NodeId};
use proto::model::{Eligibility, Group, Liveness, NodeIdentity};
use server_core::state::{Alloc, JobRecord, NodeRecord, State};

use super::capacity::ClusterCapacity;
use super::reservations::Reservations;

pub struct Rules<'s> {
    record: &'s JobRecord,
    name: String,
    pub group: Group,
    constraints: Vec<Expr>,
    distinct: Option<Path>,
    version: JobVersion,
}

impl<'s> Rules<'s> {
    pub fn of(record: &'s JobRecord, group: &str) -> Self {
        Self::of_version(record, group, record.current().version)
    }

    pub fn of_version(record: &'s JobRecord, group: &str, version: JobVersion) -> Self {
        let spec = record.version(version).unwrap().job.groups[group].as_ref().clone();
        let constraints = spec.all_constraints().map(|text| Expr::parse(text).unwrap()).collect();
        let distinct = spec.placement.distinct.as_ref().map(|text| text.parse().unwrap());
        Self { record, name: group.to_owned(), group: spec, constraints, distinct, version }
    }

    /// Returns whether a node meets the group's pin, volumes and constraints, regardless of capacity and
    /// other allocations.
    pub fn allow(&self, node: &NodeIdentity) -> bool {
        let attributes = NodeAttributes::new(node);
        let pin = self.group.placement.node.as_ref();
        pin.is_none_or(|pin| *pin == node.name || *pin == node.id.to_string())
            && self
                .group
                .host_volumes()
                .all(|volume| attributes.has_volume(&self.record.key.namespace, volume))
            && self.constraints.iter().all(|constraint| constraint.matches(&attributes))
    }

    /// Like `allow`, but ignores requirements that can differ between nodes of one class.
    pub fn allow_class(&self, node: &NodeIdentity) -> bool {
        let attributes = NodeAttributes::for_class(node);
        let of_kind = |constraint: &&Expr| !constraint.is_node_specific();
        self.group.host_volumes().all(|volume| attributes.has_volume(&self.record.key.namespace, volume))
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
        let with_old_copy = state.nodes_with_stale_data(&self.record.key.namespace, &self.group);
        let takes = |node: &NodeRecord| {
            node.liveness == Liveness::Up
                && node.eligibility == Eligibility::Eligible
                && self.allow(&node.identity)
                && !with_old_copy.contains(&node.identity.id)
                && node.start_blocker(&self.group).is_none()
                && self.is_distinct(state, &node.identity, taken)
        };
        state.nodes.iter().filter(|(_, node)| takes(node)).map(|(id, _)| *id).collect()
    }

    /// Returns the group's latest allocation on `node` if this specification failed to start there within the last
    /// hour and has not been healthy there since.
    pub fn last_attempt_after_failure(&self, state: &State, node: NodeId) -> Option<AllocId> {
        let version = self.record.version(self.version).unwrap();
        let all = state.allocs.iter().map(|(_, alloc)| alloc);
        let here: Vec<&Alloc> = all
            .filter(|it| it.node == node && it.job == self.record.key && *it.group == self.name)
            .filter(|it| version.has_spec_of(it))
            .collect();
        let is_recent = |alloc: &Alloc| alloc.ended_at.is_some_and(|at| state.now.since(at).as_secs() < 3600);
        let failed = here.iter().filter(|it| it.failed_to_start() && is_recent(it)).map(|it| it.id).max()?;
        let has_recovered = here.iter().any(|it| it.id > failed && it.healthy);
        here.iter().map(|it| it.id).max().filter(|_| !has_recovered)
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
