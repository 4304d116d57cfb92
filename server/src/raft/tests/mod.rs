//! Tests of the Raft layer as a whole.

mod cluster;
mod conformance;
