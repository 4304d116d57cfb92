//! Placement decisions as a user sees them.

mod blocked_jobs;
mod fairness;
mod placement_rules;
mod plan_lose;
mod plan_ports;
mod sticky_volumes;
mod system_jobs;
