//! Recovery from everyday trouble, without an operator and without duplicate work.

mod alerts;
pub mod clock;
mod conditions;
mod disconnect;
mod host;
mod identity;
mod interruptions;
mod network_changes;
mod orphans;
mod ports;
mod reboot_hooks;
pub(crate) mod servers;
mod task_output;
