//! Secrets of notification channels. They are encrypted in the replicated state and decrypted for delivery.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pki::proof::{Secret, mac};
use pki::seal;
use server_core::state::State;

use crate::membership::certificates::Certificates;

/// The key derivation context for channel secrets.
const PURPOSE: &str = "minijob alert secrets";

/// Decrypted secrets, by name.
pub type Secrets = BTreeMap<String, String>;

/// Encrypts and decrypts channel secrets. Cheap to clone.
#[derive(Clone)]
pub struct SecretStore {
    certificates: Option<Certificates>,
    /// A key derived from this server's token, for clusters without a cluster key.
    local_key: Secret,
}

impl SecretStore {
    /// Creates a store that encrypts with the shared cluster secret, or with a key derived from `token` if
    /// there is no cluster key.
    #[must_use]
    pub fn new(certificates: Option<Certificates>, token: &str) -> Self {
        Self { certificates, local_key: mac(token.as_bytes(), PURPOSE.as_bytes()) }
    }

    /// Encrypts each secret, bound to its name, and encodes it in base64.
    ///
    /// # Errors
    /// Fails if the cluster secret is unavailable or encryption fails.
    pub fn seal(&self, state: &State, texts: &Secrets) -> Result<BTreeMap<String, String>, String> {
        let secret = match &self.certificates {
            Some(certificates) => certificates.secret(state, PURPOSE).map_err(|error| error.to_string())?,
            None => self.local_key,
        };
        let sealed = texts.iter().map(|(name, text)| {
            let sealed = seal::seal(&secret, name, text.as_bytes()).map_err(|error| error.to_string())?;
            Ok((name.clone(), STANDARD.encode(sealed)))
        });
        sealed.collect()
    }

    /// Decrypts all channel secrets. Logs and skips those that cannot be decrypted.
    #[must_use]
    pub fn open_all(&self, state: &State) -> Secrets {
        let opened = |(name, sealed): (&String, &String)| match self.open(state, name, sealed) {
            Ok(text) => Some((name.clone(), text)),
            Err(error) => {
                tracing::warn!(error = error, "cannot decrypt the secret of an alert channel");
                None
            }
        };
        state.alerts.secrets.iter().filter_map(opened).collect()
    }

    /// Decrypts one secret.
    ///
    /// # Errors
    /// Returns a human-readable message if none of this server's keys decrypts it.
    pub fn open(&self, state: &State, name: &str, sealed: &str) -> Result<String, String> {
        let shared =
            self.certificates.as_ref().and_then(|certificates| certificates.secret(state, PURPOSE).ok());
        let secrets: Vec<Secret> = shared.into_iter().chain([self.local_key]).collect();
        let sealed = STANDARD.decode(sealed).unwrap_or_default();
        let opened = seal::open(&secrets, name, &sealed).ok().and_then(|text| String::from_utf8(text).ok());
        opened.ok_or_else(|| {
            format!("this server cannot decrypt the secret `{name}`; set it again with `minijob alert apply`")
        })
    }
}
