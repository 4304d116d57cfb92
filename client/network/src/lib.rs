//! The network process: resolves service names for the tasks of a node, and forwards their TCP connections.
//!
//! It runs beside the agent, so that open connections survive a restart of the agent. `docs/design/names.md` describes the design.
//! An ingress node runs a second instance, which serves the HTTP routes instead.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may fail by panicking"))]

pub mod callers;
mod cgroups;
pub mod control;
pub mod dns;
pub mod firewall;
mod frames;
pub mod ingress;
mod netlink;
pub mod peers;
pub mod process;
pub mod proxy;
mod resolv_conf;
pub mod tables;
pub mod tick;
pub mod tunnel;
