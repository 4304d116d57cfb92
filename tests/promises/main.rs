//! Checks random sequences of commands and faults against the promises that the guides make to the user.
//!
//! A seed generates a script, which runs in virtual time on the production state machine, scheduler, controllers
//! and CLI follower. The promises come from the guides and reference pages on deployments and secrets. They see
//! only the commands, the documents of the API and the processes on the nodes. They must never call or copy the
//! production code that decides a rollout, because they would then repeat its mistakes.
//!
//! Set `MJ_PROMISES_SEEDS=5000` to run more seeds, or `MJ_PROMISES_SEED=17` to run one seed and print the trace of
//! its shrunk script. `MJ_PROMISES_FIRST_SEED=5000` skips the seeds before that one.
//!
//! To add a promise, write a module in `promises`, add a row to `promises::ALL`, and add a bug that breaks it to
//! `injected_bugs`.

// In tests, a panic from `unwrap` is a useful failure report.
#![allow(clippy::unwrap_used, missing_docs)]

mod agents;
mod commands;
mod coverage;
mod generate;
mod history;
mod injected_bugs;
mod job;
mod maintenance;
mod promises;
mod rebalance;
mod restore;
mod runner;
mod script;
mod servers;
mod shrink;
mod volumes;
mod world;
