//! Fault injection, with one module per kind of fault. Every fault can be undone.

pub mod clock;
pub mod delay;
pub mod disk;
mod freeze;
mod kill;
mod partition;
