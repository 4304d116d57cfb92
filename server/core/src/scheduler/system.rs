//! The eligible nodes of a system group, and the desired allocation count of any group.

use proto::ids::NodeId;
use proto::model::Group;

use super::filter::cache::FeasibilityCache;
use super::filter::constraints::{ConstraintViolation, Constraints};
use crate::state::{Alloc, GroupState, JobRecord, State};

/// Evaluates the constraints of a system group against the nodes.
pub(super) struct SystemGroup<'s> {
    state: &'s State,
    constraints: Constraints,
    /// The violation of a node that lacks only Docker.
    lacks_docker: Option<ConstraintViolation>,
}

impl<'s> SystemGroup<'s> {
    pub(super) fn new(
        state: &'s State,
        namespace: &str,
        group: &Group,
        cache: &mut FeasibilityCache,
    ) -> Self {
        let docker = group.all_constraints().position(|text| text == Group::DOCKER_CONSTRAINT);
        Self {
            state,
            lacks_docker: docker.map(ConstraintViolation::Constraint),
            constraints: Constraints::new(state, namespace, group, std::iter::empty(), cache),
        }
    }

    /// Returns whether a node meets the constraints, regardless of its capacity and eligibility.
    pub(super) fn matches(&self, node: NodeId) -> bool {
        self.constraints.allows(self.state, node)
    }

    /// Returns whether an allocation may stay on its node. A container needs no Docker daemon to keep running.
    pub(super) fn keeps(&self, alloc: &Alloc) -> bool {
        let Some(class) = self.state.nodes.class_of(alloc.node) else { return false };
        let violation = self.constraints.violation(self.state, class, alloc.node);
        violation.is_none() || (violation == self.lacks_docker && alloc.running_since.is_some())
    }

    /// Returns the schedulable nodes that meet the constraints.
    pub(super) fn eligible_nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        let table = self.state.nodes.table();
        let open = table.all().filter(|(_, row)| row.schedulable);
        let matching = open.filter(|(row_index, row)| {
            self.constraints.violation(self.state, table.class(*row_index), row.node).is_none()
        });
        matching.map(|(_, row)| row.node)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DesiredSlots {
    /// The number of desired slots, including completed ones.
    pub slots: u32,
    pub done: u32,
}

/// Returns a group's desired and completed slot counts, even if its job is stopped.
///
/// A system group has one slot for each matching node that is schedulable, already runs the group, or is up
/// and has completed it. Counting these scans all nodes.
#[must_use]
pub fn desired_slots(state: &State, record: &JobRecord, name: &str) -> DesiredSlots {
    let Some(group) = record.spec(name) else { return DesiredSlots::default() };
    let nothing = GroupState::default();
    let memory = record.group(name).unwrap_or(&nothing);
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    if record.current().job.has_runs() {
        return DesiredSlots { slots: number(record.runs.admitted().count()), done: 0 };
    }
    if !group.kind.is_per_node() {
        return DesiredSlots { slots: record.count(name), done: number(memory.done.len()) };
    }
    let system_group =
        SystemGroup::new(state, &record.key.namespace, group, &mut FeasibilityCache::default());
    let mut desired = DesiredSlots::default();
    for (_, row) in state.nodes.table().all() {
        let slot = memory.node_slots.slot_of(row.node);
        let is_up = || state.nodes.is_up(row.node);
        let is_done = slot.is_some_and(|slot| memory.done.contains(&slot)) && is_up();
        let occupant = slot.and_then(|slot| state.occupant(record, name, slot));
        let is_kept = occupant.is_some_and(|alloc| alloc.node == row.node && system_group.keeps(alloc));
        if is_kept || ((row.schedulable || occupant.is_some() || is_done) && system_group.matches(row.node)) {
            desired.slots += 1;
            desired.done += u32::from(is_done);
        }
    }
    desired
}
