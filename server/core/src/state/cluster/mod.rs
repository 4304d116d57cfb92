//! The cluster as a whole: its epochs, clock, version, settings and backups.

pub(super) mod apply;
pub mod backup;
pub(super) mod clock;
pub(super) mod epochs;
pub(super) mod settings;
pub(super) mod staging;
pub(super) mod version;
