//! Invariant: an agent that applies the catalog updates of every command has the same catalog as a new agent.

use client_core::assignments::position_from_wire;
use client_core::catalog::Receiver;
use proto::catalog::Catalog;
use proto::wire::v1;
use server_core::catalog::Builder;
use server_core::state::State;

use crate::invariants::{Step, ensure};
use crate::sim::Violation;

/// The two ends of a session. Its position never changes, because the unit tests cover outdated messages.
pub struct CatalogSession {
    builder: Builder,
    receiver: Receiver,
    catalog: Catalog,
}

const POSITION: v1::Position = v1::Position { cluster_epoch: 1, leader_epoch: 1, revision: 1 };

impl Default for CatalogSession {
    fn default() -> Self {
        let receiver = Receiver::new(position_from_wire(Some(POSITION)).expect("the position is valid"));
        Self { builder: Builder::default(), receiver, catalog: Catalog::default() }
    }
}

impl CatalogSession {
    pub fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let mut new = Self::default();
        new.send(step.after);
        self.send(step.after);
        ensure("catalog", self.catalog == new.catalog, || {
            format!("the updates result in {:?}, but the state has {:?}", self.catalog, new.catalog)
        })
    }

    fn send(&mut self, state: &State) {
        let sent = self.builder.rows().clone();
        self.builder.advance(state);
        let updates = self.builder.rows().updates_since(&sent);
        let part = v1::CatalogPart { position: Some(POSITION), updates, more: false };
        let changes = self.receiver.receive(&part, &self.catalog).expect("the updates are valid");
        changes.into_iter().flatten().for_each(|change| self.catalog.apply(change));
    }
}
