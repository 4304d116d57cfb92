//! Fault tests on several hosts. Each host is a network namespace with its own address, directories and real processes. [`inject`] has
//! the faults and [`scenarios`] has the tests.
//!
//! They need root; run them with `tests/run`. A run removes whatever an earlier, killed run left behind.

mod chaos;
mod clients;
mod cluster;
mod credentials;
mod host;
mod inject;
mod measure;
mod net;
mod scenarios;
mod slots;
mod systemd_host;
mod user;
mod writer;
