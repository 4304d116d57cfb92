//! Fault tests on the hosts of the `faults` library. [`scenarios`] tests servers and agents, [`names`] tests service names,
//! [`routes`] tests the ingress, [`upgrade`] tests other releases, [`volumes`] tests moves and backups, and
//! [`matrix`] judges faults by what clients see.
//! [`soak`] runs a busy cluster for an hour.
//!
//! They need root; run them with `tests/run`.

mod chaos;
mod clients;
mod databases;
mod laptop;
mod matrix;
mod measure;
mod names;
mod routes;
mod scenarios;
mod slots;
mod soak;
mod tutorial;
mod upgrade;
mod volumes;
mod writer;
