//! Fault injection, with one module per kind of fault. Every fault can be undone.

pub(crate) mod clock;
pub(crate) mod delay;
pub(crate) mod disk;
mod freeze;
mod kill;
mod partition;
