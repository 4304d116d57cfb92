//! Fault tests on the hosts of the `faults` library. [`scenarios`] tests servers and agents, and [`names`] tests service names.
//!
//! They need root; run them with `tests/run`.

mod chaos;
mod clients;
mod measure;
mod names;
mod scenarios;
mod slots;
mod writer;
