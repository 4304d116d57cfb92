//! The commands that change allocations.

mod capacity;
mod gc;
pub(in crate::state) mod lost;
pub(in crate::state) mod plans;
mod restart;
mod roles;
mod slots;
pub(in crate::state) mod statuses;
mod unknown;
mod watchdog;
