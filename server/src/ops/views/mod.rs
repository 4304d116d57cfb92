//! The state as the documents of [`proto::view`]: pure, no clock, no I/O.

mod alerts;
mod alloc;
mod event;
mod fence;
mod job;
mod loss;
mod node;
mod story;
mod targets;
mod uptime;
mod versions;
mod volume;

pub use alerts::{alert_list, nobody_is_told};
pub use alloc::alloc;
pub use event::event;
pub use job::{job_list, job_status, placement};
pub use loss::loss;
pub use node::{node, node_list, node_status};
pub use story::{of_alloc, of_job, of_node};
pub use targets::{NAMESPACE, targets};
pub use uptime::uptime;
pub use versions::{export, history, kept, plan, version_of};
pub use volume::volume_list;

#[cfg(test)]
mod tests;
