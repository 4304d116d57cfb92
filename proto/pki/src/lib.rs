//! The cluster's public key infrastructure: its CA, certificates for servers and agents, mutual TLS, and
//! enrollment with the cluster key or a join token.
//!
//! Servers, agents and the CLI all use this crate.

// Tests may use `unwrap`, since its panic shows the location and the cause.
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod ca;
pub mod certificate;
mod crypto;
pub mod enroll;
pub mod enroll_client;
pub mod files;
pub mod identity;
pub mod join_token;
pub mod member;
pub mod proof;
pub mod purpose;
pub mod renew;
pub mod seal;
#[cfg(test)]
mod testing;
pub mod tls;
pub mod users;

pub use ca::Ca;
pub use certificate::CertificateInfo;
pub use identity::{Identity, PendingIdentity};
pub use join_token::JoinToken;
pub use member::{Member, Role};
