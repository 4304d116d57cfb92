//! The minijob agent: runs tasks, decides nothing about placement.
//!
//! Modules in reading order: `agent` puts all together, `probes` lets machines ask it, `standalone` does without servers; `session` talks to
//! the servers, `allocs` runs what they assign and `tasks` each task of it, `checks` asks whether one is well, `discovery` tells others where it is found, `registrator` also of containers that others started, `exec` is what people run
//! beside one, `drivers` is what the task layer talks to, `executor` the process that really owns the tasks, `logs` how their output is
//! written and read. `client_core` is every decision, pure. `store` survives the agent, `enrollment` is its certificate, `fingerprint` knows the
//! machine, `clock` the time, `disk_usage` how full disks are, `limits` holds every bound with its reason.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may fail by panicking"))]

pub mod agent;
pub mod clock;
pub mod config;
pub mod discovery;
pub mod drivers;
pub mod enrollment;
pub mod logs;
pub mod node;
pub mod probes;
pub mod runner;
pub mod session;
pub mod standalone;
pub mod store;
