//! The allocations, from their placement to their removal.

pub(super) mod apply;
pub(super) mod observation;
pub(super) mod plan;
pub(super) mod record;
pub(super) mod role_trial;
pub(super) mod roles;
pub(super) mod touched;
pub(super) mod unknown;
