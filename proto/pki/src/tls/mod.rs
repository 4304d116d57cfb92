//! TLS for members and clients. Only TLS 1.3 and certificates from the cluster's CA are accepted. Session
//! resumption is disabled, so every connection is verified against the current CAs and revocation list. The only
//! exception is [`PeerTls`].

mod accept;
mod connect;
mod credentials;
mod errors;
mod external;
mod foreign;
mod keyed;
mod operator;
mod peers;
mod signatures;
pub mod site;
mod trust;
mod verifier;

use std::io;
use std::time::Duration;

pub use accept::{AcceptError, Acceptor, Peer};
pub use connect::{Connector, binding, unverified};
pub use credentials::Credentials;
pub use errors::{explain, with_explanation};
pub use external::{ExternalTls, ExternalTlsOptions};
pub use foreign::is_unknown_ca;
pub use keyed::{KEYS_MAX, KeyConnector, Keys};
pub use operator::{OperatorCertificate, OperatorCertificateError};
pub use peers::{PeerId, PeerStream, PeerTls};
/// Accepts the connections of [`site::Sites`].
pub use tokio_rustls::TlsAcceptor;
pub use tokio_rustls::client::TlsStream;
/// The server side of a TLS connection.
pub use tokio_rustls::server::TlsStream as Accepted;
pub use trust::{Trust, TrustError};
pub use verifier::{ExpectedServer, VerifyError};

use crate::crypto::PROVIDER;

/// Timeout for connecting plus the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The TLS exporter label for [`crate::proof`]. It differs from the label of RFC 9266, which other programs
/// may use.
const BINDING_LABEL: &[u8] = b"EXPORTER-minijob-proof";
/// The ALPN protocols for gRPC and for the JSON endpoints.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

async fn with_handshake_timeout<T>(handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
}

#[cfg(test)]
mod tests;
