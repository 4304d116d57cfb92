//! The node capacity that remains during one decision: the state's capacity minus the placements proposed so
//! far.

use std::borrow::Cow;
use std::collections::BTreeSet;

use proto::ids::{JobKey, NodeId};

use super::filter::Request;
use super::reservation::Reservations;
use crate::state::{Alloc, NodeTable, Nodes, RowIndex, State};

/// A copy of the node table, with the static ports and reservations that this decision has used.
pub(super) struct ProposedCapacity<'s> {
    nodes: &'s Nodes,
    pub(super) table: NodeTable,
    ports: BTreeSet<(NodeId, u16)>,
    reservations: Cow<'s, Reservations>,
}

impl<'s> ProposedCapacity<'s> {
    pub(super) fn new(state: &'s State) -> Self {
        let reservations = Cow::Owned(Reservations::default());
        Self { nodes: &state.nodes, table: state.nodes.table().clone(), ports: BTreeSet::new(), reservations }
    }

    /// Returns the state's capacity with existing reservations applied.
    pub(super) fn with_reservations(state: &'s State, reservations: &'s Reservations) -> Self {
        Self { reservations: Cow::Borrowed(reservations), ..Self::new(state) }
    }

    /// Returns whether no node is reserved.
    pub(super) fn has_no_reservations(&self) -> bool {
        self.reservations.is_empty()
    }

    /// Returns the job whose reservation keeps `request` off the node, if any.
    pub(super) fn blocking_reservation(&self, node: NodeId, request: &Request) -> Option<&JobKey> {
        self.reservations.blocking(node, request)
    }

    /// Returns whether the node is reserved for `request`.
    pub(super) fn is_reserved_for(&self, node: NodeId, request: &Request) -> bool {
        self.reservations.is_for(node, request)
    }

    /// Returns whether allocations on the node are being preempted for a different group.
    pub(super) fn is_preempting_for_other(&self, node: NodeId, request: &Request) -> bool {
        self.reservations.is_preempting_for_other(node, request)
    }

    /// Reserves a node after a preemption. Later groups in the same decision see the reservation.
    pub(super) fn reserve(&mut self, node: NodeId, request: &Request) {
        self.reservations.to_mut().reserve(node, request);
    }

    pub(super) fn into_reservations(self) -> Reservations {
        self.reservations.into_owned()
    }

    /// Returns whether a port is in use on the node or was assigned by this decision.
    pub(super) fn is_port_taken(&self, node: NodeId, port: u16) -> bool {
        let in_use = self.nodes.get(&node).is_some_and(|record| record.ports.contains(port));
        in_use || self.ports.contains(&(node, port))
    }

    /// Returns whether this decision has assigned the port on the node.
    pub(super) fn is_port_proposed(&self, node: NodeId, port: u16) -> bool {
        self.ports.contains(&(node, port))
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
        self.table.take(row_index, shared.map_or(request.need, |old| request.need_beyond(old)));
        self.ports.extend(request.static_ports.iter().map(|port| (node, *port)));
    }
}
