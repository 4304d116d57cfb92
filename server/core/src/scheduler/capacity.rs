//! The node capacity that remains during one decision: the state's capacity minus the placements proposed so
//! far.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use proto::ids::{JobKey, NodeId};
use proto::model::Port;

use super::filter::Request;
use super::reservation::Reservations;
use crate::state::{Alloc, NodeTable, RowIndex, State};

/// A copy of the node table, with the static ports and reservations that this decision has used.
#[derive(Clone)]
pub(super) struct ProposedCapacity<'s> {
    pub(super) state: &'s State,
    pub(super) table: NodeTable,
    ports: BTreeMap<NodeId, Vec<Port>>,
    /// Later groups in the same decision see a reservation that a preemption adds.
    pub(super) reservations: Cow<'s, Reservations>,
    /// The capacity that jobs need for the empty slots that can use only one node.
    held: BTreeMap<Arc<JobKey>, Vec<(RowIndex, NodeId, Request)>>,
}

impl<'s> ProposedCapacity<'s> {
    pub(super) fn new(state: &'s State) -> Self {
        let reservations = Cow::Owned(Reservations::default());
        let table = state.nodes.table().clone();
        Self { state, table, ports: BTreeMap::new(), reservations, held: BTreeMap::new() }
    }

    /// Returns the state's capacity with existing reservations applied.
    pub(super) fn with_reservations(state: &'s State, reservations: &'s Reservations) -> Self {
        Self { reservations: Cow::Borrowed(reservations), ..Self::new(state) }
    }

    /// Subtracts a request until [`Self::release`] is called for its job. Does nothing if the node lacks the capacity.
    ///
    /// Other obstacles, such as a reservation or a restart of Docker, are temporary. Another job would keep the
    /// capacity for longer, so they do not prevent the hold.
    pub(super) fn hold(&mut self, node: NodeId, request: Request) {
        let row_index = self.table.index_of(node).filter(|row| request.has_capacity(*row, self));
        let Some(row_index) = row_index else { return };

        self.take(row_index, node, &request, None);
        self.held.entry(request.job.clone()).or_default().push((row_index, node, request));
    }

    pub(super) fn release(&mut self, job: &JobKey) {
        for (row_index, node, request) in self.held.remove(job).unwrap_or_default() {
            self.table.give_back(row_index, request.need);
            self.ports.entry(node).or_default().retain(|port| !request.static_ports.contains(port));
        }
    }

    /// Returns whether a port is in use on the node or was assigned by this decision.
    pub(super) fn is_port_taken(&self, node: NodeId, port: Port, request: &Request) -> bool {
        self.state.is_port_taken(node, port, request.takes_over) || self.is_port_proposed(node, port)
    }

    /// Returns whether this decision has assigned the port on the node.
    pub(super) fn is_port_proposed(&self, node: NodeId, port: Port) -> bool {
        self.ports.get(&node).is_some_and(|ports| ports.iter().any(|other| other.conflicts_with(&port)))
    }

    /// Subtracts one allocation's resources and static ports from a node, except for the resources that it
    /// takes over from `shared`.
    pub(super) fn take(
        &mut self,
        row_index: RowIndex,
        node: NodeId,
        request: &Request,
        shared: Option<&Alloc>,
    ) {
        self.table
            .take(row_index, shared.map_or(request.need, |old| old.additional(request.spec().resources())));
        request.static_ports.iter().for_each(|port| self.ports.entry(node).or_default().push(*port));
    }
}
