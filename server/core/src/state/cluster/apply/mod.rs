//! The commands that change the cluster as a whole.

pub(in crate::state) mod clock;
mod leader_epoch;
mod restore;
mod settings;
