//! The commands that change the records about volumes.

mod bindings;
mod transfer;
