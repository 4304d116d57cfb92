//! Converts the state into the API documents of [`proto::view`]. These functions use no clock and no I/O.

mod alerts;
mod alloc;
mod collisions;
mod conditions;
mod deployment;
mod event;
mod explain;
mod ingress;
mod job;
mod loss;
mod names;
mod node;
mod prometheus;
mod rebalance;
mod run_status;
mod uptime;
mod usage;
mod versions;
mod volume;

pub use alerts::{alert_list, job_of_alert};
pub use alloc::alloc;
pub use collisions::service_collisions;
pub use conditions::jobs_with_condition;
pub use deployment::{deployments_of_job, latest_deployments};
pub use event::event;
pub use explain::{of_alloc, of_job, of_node};
pub use ingress::ingress_status;
pub use job::{job_list, job_status, placement};
pub use loss::loss;
pub use names::service_names;
pub use node::{node, node_list, node_status};
pub use prometheus::targets;
pub use rebalance::{rebalance_plan, rebalance_status};
pub use uptime::uptime;
pub use usage::UsageSums;
pub use versions::{export, history, plan};
pub use volume::{transfer, volume_list};

#[cfg(test)]
mod tests;
