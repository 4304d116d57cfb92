//! The jobs, their versions and the state of their groups.

pub(super) mod apply;
pub(super) mod colocation;
pub(super) mod dependents;
pub(super) mod group_state;
pub mod images;
pub(super) mod indexes;
pub(super) mod node_slots;
pub mod passwords;
pub(super) mod rebalance;
pub(super) mod record;
pub(super) mod store;
pub(super) mod uids;
