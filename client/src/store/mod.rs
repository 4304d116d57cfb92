//! The agent's persistent state: one file per allocation, one for the assignment position, one for the
//! service catalog, and the node's identity.

pub mod allocs;
pub mod catalog;
pub mod data_dir;
pub mod file;
pub mod position;
pub mod record;
pub mod secrets;
pub mod standing;
