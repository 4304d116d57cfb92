//! Collecting, keeping and following task output.

mod follow;
mod high_volume;
mod order;
mod retention;
mod search;
mod shipping;
mod sinks;
