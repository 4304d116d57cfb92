//! Applies the catalog messages of a session.

use client_core::assignments::Position;
use client_core::catalog::{Ignored, Receiver};
use proto::wire::v1;

use crate::names::catalog::SharedCatalog;
use crate::node::problems::{Conditions, Problem};
use crate::runner::tasks::perform::Context;

pub(super) struct CatalogSync {
    receiver: Receiver,
    catalog: SharedCatalog,
    conditions: Conditions,
}

impl CatalogSync {
    /// `newest` is the newest position that the agent has seen.
    pub(super) fn new(tasks: &Context, newest: Position) -> Self {
        let (catalog, conditions) = (tasks.catalog.clone(), tasks.conditions.clone());
        Self { receiver: Receiver::new(newest), catalog, conditions }
    }

    pub(super) fn apply(&mut self, part: &v1::CatalogPart) {
        let received = self.receiver.receive(part, &self.catalog.current());
        let problem = match received {
            // The assignments are outdated too, and the manager reports that.
            Ok(None) | Err(Ignored::Outdated) => return,
            Ok(Some(changes)) => {
                self.catalog.apply(changes);
                None
            }
            Err(reason) => {
                Some(Problem::new(format!("the agent ignores the service catalog, because {reason}")))
            }
        };
        self.conditions.set("service catalog", problem);
    }
}
