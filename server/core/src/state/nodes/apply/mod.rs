//! The commands that change nodes.

mod admin;
mod drain;
pub(in crate::state) mod external_services;
mod identity;
mod registration;
mod reschedule_pause;
