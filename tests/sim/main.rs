//! Deterministic simulation of the core: one or three servers, agents, clients and faults on one virtual
//! clock. The invariants are checked after every command. A seed always produces the same run.
//!
//! There is a single log, which each server applies at its own pace. One server leads at a time, although a
//! deposed leader may not know it yet. openraft is not simulated; `server/src/raft/tests/cluster` covers it.
//!
//! Set `MJ_SIM_SEEDS=5000` to run more seeds, or `MJ_SIM_SEED=17` to run one seed and print its trace.

// In tests, a panic from `unwrap` is a useful failure report.
#![allow(clippy::unwrap_used, missing_docs)]

mod agent;
mod alloc;
mod capacity;
mod catalog;
mod clients;
mod clock_steps;
mod determinism;
mod driver;
mod durability;
mod event;
mod explicit_stop;
mod failed_versions;
mod faults;
mod fence_exclusion;
mod fences;
mod freeze;
mod group_count;
mod hangs;
mod health_and_alerts;
mod healthy_minimum;
mod injected_bugs;
mod invariants;
mod leader;
mod leader_epochs;
mod lifecycle_order;
mod log;
mod machine;
mod monotonicity;
mod moves;
mod network;
mod outages;
mod quiescence;
mod recorded_logs;
mod releases;
mod replica;
mod roles;
mod rollout_coverage;
mod rollout_inputs;
mod run_clients;
mod runner;
mod runs;
mod servers;
mod sessions;
mod sim;
mod stop_first;
mod trace;
mod uniqueness;
mod volumes;
