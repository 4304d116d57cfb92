//! What has happened: the events and the audit log.

mod apply;
pub(super) mod audit;
pub(super) mod events;
