//! The agent's persistent state: one file per allocation, one for the assignment position, and one for the
//! node ID.

pub mod allocs;
pub mod data_dir;
pub mod file;
pub mod position;
pub mod record;
