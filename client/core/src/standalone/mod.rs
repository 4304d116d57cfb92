//! Decisions of `minijob supervise`, which runs job files without servers.

pub mod completion;
pub mod dependencies;
pub mod events;
pub mod reconcile;
pub mod slots;
