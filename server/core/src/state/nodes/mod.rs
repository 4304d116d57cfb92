//! The nodes: their registration, liveness and drains, and the table that the scheduler searches.

pub mod admission;
pub(super) mod apply;
pub(super) mod classes;
pub(super) mod drain;
pub(super) mod node_table;
pub(super) mod record;
pub(super) mod reschedule_pause;
pub(super) mod store;
