//! The choice of cryptographic algorithms.

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CryptoProvider, ring};

/// The crypto provider. Passed to every configuration explicitly, so that the process-wide default has no
/// effect.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc-rs doubles the build time")]
pub(crate) static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(ring::default_provider()));

/// Generates an ECDSA P-256 key, the only kind that the CA certifies. The algorithm is named because rcgen's default
/// differs between releases.
pub(crate) fn generate_key() -> Result<rcgen::KeyPair, rcgen::Error> {
    rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}
