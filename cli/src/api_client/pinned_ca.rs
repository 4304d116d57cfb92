//! Downloads the CA whose fingerprint a token contains, so that a client needs no CA file.

use std::time::Duration;

use pki::enroll_client::{self, unverified_ca};
use pki::tls::{Credentials, Trust};
use proto::token::ca_fingerprint;
use tokio::sync::OnceCell;

use crate::address::Address;

const TIMEOUT: Duration = Duration::from_secs(4);

pub(super) struct PinnedCa {
    fingerprint: String,
    pem: OnceCell<String>,
}

impl PinnedCa {
    pub(super) fn new(fingerprint: String) -> Self {
        Self { fingerprint, pem: OnceCell::new() }
    }

    /// Returns `None` until a server has been reached.
    pub(super) fn pem(&self) -> Option<&str> {
        self.pem.get().map(String::as_str)
    }

    /// Asks the server at `address`, unless another one has already sent the CA.
    pub(super) async fn credentials(&self, address: &Address) -> Result<Credentials, String> {
        let pem = self.pem.get_or_try_init(|| self.download(address)).await?;
        Trust::from_pem(pem).map(Credentials::for_client).map_err(|error| error.to_string())
    }

    async fn download(&self, address: &Address) -> Result<String, String> {
        match tokio::time::timeout(TIMEOUT, unverified_ca(&address.host_and_port())).await {
            Ok(Ok(pem)) if ca_fingerprint(&pem) == self.fingerprint => Ok(pem),
            Ok(Ok(_)) => Err("the token is for another cluster, so it was not sent".to_owned()),
            Ok(Err(enroll_client::Error::Unreachable { message, .. })) => Err(message),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("timed out".to_owned()),
        }
    }
}
