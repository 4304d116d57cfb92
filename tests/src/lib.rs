//! Scheduler workloads and models that tests and benchmarks share.

pub mod kernel;
pub mod packing;
pub mod sampled;
pub mod volumes;
