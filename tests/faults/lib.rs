//! Clusters on several hosts, for the fault tests and the benchmarks. Each host is a network namespace with its own address, directories
//! and real processes. [`inject`] has the faults, and [`services`] has clients and servers that use service names.
//!
//! A cluster needs root. Creating one removes whatever an earlier, killed run left behind.

pub mod cluster;
pub mod credentials;
pub mod host;
pub mod ingress;
pub mod inject;
pub mod net;
pub mod services;
pub mod storage;
pub mod systemd_host;
pub mod user;
