//! Fault tests on the hosts of the `faults` library. [`scenarios`] tests servers and agents, [`names`] tests service names,
//! and [`routes`] tests the ingress.
//!
//! They need root; run them with `tests/run`.

mod chaos;
mod clients;
mod measure;
mod names;
mod routes;
mod scenarios;
mod slots;
mod writer;
