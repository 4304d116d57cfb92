//! Fault tests on several hosts. Each host is a network namespace with its own address, directories and real processes. [`inject`] has
//! the faults and [`scenarios`] has the tests.
//!
//! They need root; run them with `tests/run`. A run removes whatever an earlier, killed run left behind.

mod booted;
mod chaos;
mod clients;
mod cluster;
mod credentials;
mod inject;
mod machine;
mod measure;
mod net;
mod people;
mod scenarios;
mod slots;
mod writer;
