//! A long-running simulation of a large cluster, with the production state machine, scheduler and controllers
//! and minimal agents. Jobs are submitted, updated and scaled, tasks fail, and nodes are lost, flap and are
//! cordoned. The invariants are checked periodically.
//!
//! The default is 200 nodes and 2,000 allocations for one day. `MJ_FLEET=full` simulates 10,000 nodes and
//! 100,000 allocations for a week, and needs an optimized build: `tests/run --long fleet`.

// In tests, a panic from `unwrap` is a useful failure report.
#![allow(clippy::unwrap_used, missing_docs)]

mod agents;
mod fleet;
mod invariants;
mod leader;
mod stats;
mod workload;

use fleet::{Fleet, Size};

#[test]
fn invariants_hold_in_a_long_running_fleet() {
    let size = match std::env::var("MJ_FLEET").as_deref() {
        Ok("full") => Size::FULL,
        _ => Size::SMALL,
    };
    let mut fleet = Fleet::new(size, 1);
    fleet.run();
    println!("{}", fleet.stats.summary(&fleet.state, size));
    // The run proves nothing unless every kind of event occurred.
    let stats = &fleet.stats;
    for (name, count) in stats.required_counters() {
        assert!(count > 0, "no {name}");
    }
}
