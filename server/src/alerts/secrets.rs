//! Secrets of notification channels. They are encrypted in the replicated state and decrypted for delivery.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pki::proof::{Secret, mac};
use pki::seal;
use server_core::state::State;

use crate::membership::certificates::Certificates;

/// What secrets of channels are sealed for.
const PURPOSE: &str = "minijob alert secrets";

/// Opened secrets, by name.
pub type Secrets = BTreeMap<String, String>;

/// Seals and opens. Clones are the same.
#[derive(Clone)]
pub struct SecretStore {
    enrolment: Option<Certificates>,
    /// Of what only this server has: a cluster without a key has no other.
    alone: Secret,
}

impl SecretStore {
    /// Makes one for this server, of its own token and of the secret that a cluster with a key shares.
    #[must_use]
    pub fn new(enrolment: Option<Certificates>, token: &str) -> Self {
        Self { enrolment, alone: mac(token.as_bytes(), PURPOSE.as_bytes()) }
    }

    /// Seals texts, each for its name alone, and writes them in base64.
    ///
    /// # Errors
    /// Why the cluster's secret cannot be had.
    pub fn seal(&self, state: &State, texts: &Secrets) -> Result<BTreeMap<String, String>, String> {
        let secret = match &self.enrolment {
            Some(enrolment) => enrolment.secret(state, PURPOSE).map_err(|error| error.to_string())?,
            None => self.alone,
        };
        let sealed = texts.iter().map(|(name, text)| {
            let sealed = seal::seal(&secret, name, text.as_bytes()).map_err(|error| error.to_string())?;
            Ok((name.clone(), STANDARD.encode(sealed)))
        });
        sealed.collect()
    }

    /// Opens all that this server can.
    #[must_use]
    pub fn open_all(&self, state: &State) -> Secrets {
        let opened = |(name, sealed): (&String, &String)| match self.open(state, name, sealed) {
            Ok(text) => Some((name.clone(), text)),
            Err(why) => {
                tracing::warn!(why, "a channel lacks what it needs to know");
                None
            }
        };
        state.alerts.secrets.iter().filter_map(opened).collect()
    }

    /// Opens one.
    ///
    /// # Errors
    /// When this server cannot, in words for people.
    pub fn open(&self, state: &State, name: &str, sealed: &str) -> Result<String, String> {
        let shared = self.enrolment.as_ref().and_then(|enrolment| enrolment.secret(state, PURPOSE).ok());
        let secrets: Vec<Secret> = shared.into_iter().chain([self.alone]).collect();
        let sealed = STANDARD.decode(sealed).unwrap_or_default();
        let opened = seal::open(&secrets, name, &sealed).ok().and_then(|text| String::from_utf8(text).ok());
        opened.ok_or_else(|| {
            format!("this server cannot read the secret `{name}`: say it again with `minijob alert apply`")
        })
    }
}
