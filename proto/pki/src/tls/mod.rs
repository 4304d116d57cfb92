//! TLS between members, and for people: version 1.3 alone, certificates of the cluster's CA alone, no session is ever resumed, so that
//! every connection is judged by what holds when it is made.

mod accept;
mod connect;
mod credentials;
mod errors;
mod external;
mod foreign;
mod keyed;
mod signatures;
mod trust;
mod verifier;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

pub use accept::{Acceptor, Peer, Rejected};
pub use connect::{Connector, binding, unproven};
pub use credentials::Credentials;
pub use errors::{explain, in_words};
pub use external::{ExternalTls, Files};
pub use foreign::is_of_another_ca;
pub use keyed::{KEYS_MAX, KeyConnector, Keys};
use rustls::crypto::{CryptoProvider, ring};
/// A connection that was made.
pub use tokio_rustls::client::TlsStream;
/// A connection that was accepted.
pub use tokio_rustls::server::TlsStream as Accepted;
pub use trust::{BadTrust, Trust};
pub use verifier::{Expected, VerifyError};

/// Timeout for connecting plus the TLS handshake.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);

/// Named in every configuration, so that it does not matter what else a program installs.
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(ring::default_provider()));

/// What is exported from a handshake for [`crate::proof`]; not what RFC 9266 exports, which other programs may use.
const BINDING_LABEL: &[u8] = b"EXPORTER-minijob-proof";
/// gRPC, and the JSON endpoints.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

#[cfg(test)]
mod tests;
