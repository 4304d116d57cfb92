//! The commands that change the records about volumes.

mod bindings;
mod evacuation;
mod identity;
mod restore;
mod transfer;
