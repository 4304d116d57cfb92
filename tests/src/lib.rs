//! Scheduler workloads that tests and benchmarks share.

pub mod kernel;
pub mod packing;
pub mod sampled;
