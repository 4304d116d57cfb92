//! Feasibility: checks whether an allocation fits on a node, and reports the reason if it does not.

pub(super) mod cache;
pub(super) mod constraints;

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{Group, Port, Resources};

use super::capacity::ProposedCapacity;
use super::precedence::Precedence;
use super::score::spread::Spreads;
use crate::state::{
    Alloc, Class, FittingNode, JobRecord, Load, NodeTable, Row, RowIndex, State, VersionRecord,
};
use cache::FeasibilityCache;
use constraints::{ConstraintViolation, Constraints};

/// The requirements of one allocation of a group.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) job: Arc<JobKey>,
    pub(super) group: String,
    pub(super) need: Resources,
    pub(super) static_ports: Vec<Port>,
    /// The allocation that stops first, so that its ports are no obstacle.
    pub(super) takes_over: Option<AllocId>,
    /// The nodes that cannot start the group's tasks.
    pub(super) impaired: BTreeSet<NodeId>,
    /// The job's position in the scheduling order.
    pub(super) precedence: Precedence,
    pub(super) constraints: Constraints,
    pub(super) version: Arc<VersionRecord>,
}

impl Request {
    /// Builds the request for a group of the current version. Returns `None` if the group does not exist.
    pub(super) fn new(
        state: &State,
        record: &JobRecord,
        group: &str,
        cache: &mut FeasibilityCache,
    ) -> Option<Self> {
        Self::for_version(state, record, (record.current(), group), cache)
    }

    /// Like `new`, for any version of the job.
    pub(super) fn for_version(
        state: &State,
        record: &JobRecord,
        (version, group): (&Arc<VersionRecord>, &str),
        cache: &mut FeasibilityCache,
    ) -> Option<Self> {
        let spec = version.job.groups.get(group)?;
        let impaired = state.nodes.impaired().filter(|node| node.start_blocker(spec).is_some());
        let others = group_allocs(state, record, group);
        Some(Self {
            job: record.key.clone(),
            group: group.to_owned(),
            need: spec.resources(),
            static_ports: spec.reserved_ports().collect(),
            takes_over: None,
            impaired: impaired.map(|node| node.identity.id).collect(),
            precedence: Precedence::of(record),
            constraints: Constraints::new(state, &record.key.namespace, spec, others.clone(), cache)
                .with_node_per_slot(&version.job, spec, others),
            version: version.clone(),
        })
    }

    /// Returns what an allocation needs on the node of `old`, beyond what it takes over when `old` has stopped.
    pub(super) fn instead_of(
        &self,
        state: &State,
        record: &JobRecord,
        old: &Alloc,
        cache: &mut FeasibilityCache,
    ) -> Self {
        let others = group_allocs(state, record, &self.group).filter(|alloc| alloc.index != old.index);
        let ports = self.static_ports.iter().copied();
        Self {
            need: old.additional(self.spec().resources()),
            static_ports: ports.filter(|port| !state.hands_over_port(old, *port)).collect(),
            takes_over: Some(old.id),
            constraints: Constraints::new(state, &record.key.namespace, self.spec(), others.clone(), cache)
                .with_node_per_slot(&self.version.job, self.spec(), others),
            ..self.clone()
        }
    }

    /// Returns the request of a slot whose capacity is held. Only a reservation for a higher priority blocks it, because
    /// no other job counts on that capacity.
    pub(super) fn for_held_slot(&self) -> Self {
        Self { precedence: self.precedence.first_of_priority(), ..self.clone() }
    }

    /// Returns whether capacity is the only requirement. This is the common case and skips the per-node
    /// checks.
    pub(super) fn needs_capacity_only(&self) -> bool {
        self.static_ports.is_empty() && self.impaired.is_empty() && self.constraints.is_empty()
    }

    /// Returns the filter by node class, or `None` if capacity is the only requirement and no node is
    /// reserved.
    pub(super) fn class_filter(&self, capacity: &ProposedCapacity<'_>) -> Option<ClassFilter> {
        let by_node = !self.static_ports.is_empty()
            || !self.impaired.is_empty()
            || !capacity.reservations.is_empty()
            || self.constraints.needs_node_check();
        (!self.needs_capacity_only() || !capacity.reservations.is_empty()).then(|| ClassFilter {
            by_class: self.constraints.by_class(capacity.state),
            by_node,
            all: self.constraints.allows_all_classes(),
        })
    }

    /// Returns whether a schedulable node with enough capacity meets the remaining requirements.
    pub(super) fn is_allowed_on(&self, class: Class, node: NodeId, capacity: &ProposedCapacity<'_>) -> bool {
        let meets_requirements = || {
            !self.impaired.contains(&node)
                && self.constraints.violation(capacity.state, class, node).is_none()
                && self.conflicting_port(node, capacity).is_none()
        };
        capacity.reservations.blocking(node, self).is_none()
            && (self.needs_capacity_only() || meets_requirements())
    }

    pub(super) fn fits(&self, row_index: RowIndex, capacity: &ProposedCapacity<'_>) -> bool {
        let row = capacity.table.row(row_index);
        row.fits(self.need) && self.is_allowed_on(capacity.table.class(row_index), row.node, capacity)
    }

    /// Like `fits`, but checks only the resources and the static ports.
    pub(super) fn has_capacity(&self, row_index: RowIndex, capacity: &ProposedCapacity<'_>) -> bool {
        let row = capacity.table.row(row_index);
        row.fits(self.need) && self.conflicting_port(row.node, capacity).is_none()
    }

    /// Returns the group's spreads, with `others` already counted.
    pub(super) fn spreads<'a>(&self, state: &State, others: impl Iterator<Item = &'a Alloc>) -> Spreads {
        let group = self.spec();
        Spreads::new(state, &group.placement.spread, group.count, others)
    }

    /// Returns the group's specification. The group always exists, because `new` checks it.
    pub(super) fn spec(&self) -> &Group {
        &self.version.job.groups[&self.group]
    }

    fn conflicting_port(&self, node: NodeId, capacity: &ProposedCapacity<'_>) -> Option<u16> {
        self.static_ports.iter().find(|port| capacity.is_port_taken(node, **port, self))?.number
    }

    /// Returns an allocation on the node that conflicts with a required port of this number.
    pub(super) fn port_holder<'s>(&self, state: &'s State, node: NodeId, number: u16) -> Option<&'s Alloc> {
        let ports = self.static_ports.iter().filter(|port| port.number == Some(number));
        ports.flat_map(|port| state.port_holders(node, *port)).find(|it| Some(it.id) != self.takes_over)
    }

    /// Returns whether every required static port on the node is free or held by an allocation for which
    /// `will_stop` is true.
    pub(super) fn ports_will_be_free(
        &self,
        node: NodeId,
        capacity: &ProposedCapacity<'_>,
        will_stop: impl Fn(&Alloc) -> bool,
    ) -> bool {
        let leaves = |holder: &Alloc| Some(holder.id) == self.takes_over || will_stop(holder);
        let comes_free = |port: &Port| {
            !capacity.is_port_proposed(node, *port)
                && !capacity.state.is_ingress_port(node, *port)
                && capacity.state.port_holders(node, *port).all(leaves)
        };
        self.static_ports.iter().all(comes_free)
    }

    /// Returns the first reason why one more allocation does not fit on a node.
    pub(super) fn filter_reason(
        &self,
        row_index: RowIndex,
        row: &Row,
        capacity: &ProposedCapacity<'_>,
    ) -> Option<FilterReason> {
        if !row.schedulable {
            let is_down = !capacity.state.nodes.is_up(row.node);
            return Some(if is_down { FilterReason::Down } else { FilterReason::Cordoned });
        }
        self.filter_reason_if_schedulable(row_index, row, capacity)
    }

    /// Like `filter_reason`, but assumes that the node is up and not cordoned.
    pub(super) fn filter_reason_if_schedulable(
        &self,
        row_index: RowIndex,
        row: &Row,
        capacity: &ProposedCapacity<'_>,
    ) -> Option<FilterReason> {
        let class = capacity.table.class(row_index);
        if let Some(violation) = self.constraints.violation(capacity.state, class, row.node) {
            return Some(FilterReason::Constraint(violation));
        }
        if self.impaired.contains(&row.node) {
            return Some(FilterReason::Impaired);
        }
        if row.alloc_slots == 0 {
            return Some(FilterReason::Full);
        }
        if row.cpu_millis.free < self.need.cpu_millis {
            return Some(FilterReason::Cpu);
        }
        if row.memory_bytes.free < self.need.memory_bytes {
            return Some(FilterReason::Memory);
        }
        if let Some(port) = self.conflicting_port(row.node, capacity) {
            return Some(FilterReason::Port(port));
        }
        capacity.reservations.blocking(row.node, self).map(|_| FilterReason::Reserved)
    }
}

/// Returns a group's live allocations that are not lost.
pub(super) fn group_allocs<'s>(
    state: &'s State,
    record: &'s JobRecord,
    group: &'s str,
) -> impl Iterator<Item = &'s Alloc> + Clone {
    state.live_allocs(record).filter(move |alloc| !alloc.lost && *alloc.group == *group)
}

/// The node classes that may take an allocation.
pub(super) struct ClassFilter {
    by_class: Vec<bool>,
    /// Whether nodes of an allowed class must also be checked individually.
    by_node: bool,
    all: bool,
}

impl ClassFilter {
    /// Returns the combined usage of the nodes in the allowed classes.
    pub(super) fn load(&self, table: &NodeTable) -> Load {
        if self.all {
            return table.load();
        }
        table.load_of(|class| self.by_class.get(class.index()).copied().unwrap_or(false))
    }

    /// A faster equivalent of [`Request::is_allowed_on`] that checks the node's class first.
    pub(super) fn allows(
        &self,
        request: &Request,
        fit: &FittingNode,
        capacity: &ProposedCapacity<'_>,
    ) -> bool {
        self.by_class.get(fit.class.index()).copied().unwrap_or(false)
            && (!self.by_node || request.is_allowed_on(fit.class, fit.node, capacity))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FilterReason {
    Down,
    Cordoned,
    Constraint(ConstraintViolation),
    Impaired,
    Full,
    Cpu,
    Memory,
    Port(u16),
    Reserved,
}
