//! Simulated power loss. A recorder (`recorder.c`) traces the file operations of a process, and the trace is
//! used to rebuild the directory as a power loss at any point could have left it.

pub mod image;
pub mod script;
pub mod trace;
