//! Black-box tests of placement: a comparison with a reference model written from the documentation,
//! invariants over random histories, and human-readable golden plans.
//!
//! Set `PROPTEST_CASES=5000` to run more histories.

// In tests, a panic from `unwrap` is a useful failure report.
#![allow(clippy::unwrap_used, missing_docs)]

mod equivalence;
mod fairness;
mod generators;
mod history;
mod invariants;
mod plans;
mod reference;
mod rollouts;
mod world;
