//! Secrets of notification channels. The state holds each as a ciphertext, or as a reference to a cluster secret.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jobspec::alertfile::{ALERT_SECRET_BYTES, Alerting, SecretSource};
use proto::error::{Error, Kind};
use server_core::state::State;
use server_core::state::secrets::{LATEST, SecretId, reference, referenced};

use crate::cluster::Cluster;
use crate::secrets::SecretStore;

/// Decrypted secrets, by name.
pub type Secrets = BTreeMap<String, String>;

/// Returns the stored form of the secrets of `file`. A secret that is not `given`, or is unchanged, keeps its
/// ciphertext from `state`.
///
/// # Errors
/// `invalid` if a secret is missing or unsuitable, or an error of [`SecretStore::seal`].
pub async fn seal_all(
    (cluster, state): (&Cluster, &State),
    store: &SecretStore,
    file: &Alerting,
    given: &Secrets,
) -> Result<BTreeMap<String, String>, Error> {
    let mut all = BTreeMap::new();
    for secret in file.secrets() {
        let name = &secret.name;
        let before = state.alerts.secrets.get(name).filter(|stored| referenced(stored).is_none());
        let stored = match (&secret.from, given.get(name)) {
            (SecretSource::Cluster(id), None) => {
                let stored = reference(id);
                open(store, state, name, &stored).map_err(|error| Error { kind: Kind::Invalid, ..error })?;
                stored
            }
            (SecretSource::Cluster(id), Some(_)) => {
                return Err(Error::invalid(format!("`{name}` refers to secret `{id}` and takes no value")));
            }
            (_, Some(text)) => {
                check(name, text)?;
                match before.filter(|before| open(store, state, name, before).is_ok_and(|old| old == *text)) {
                    Some(before) => before.clone(),
                    None => STANDARD.encode(store.seal(cluster, &label(name), text.as_bytes()).await?.sealed),
                }
            }
            (_, None) => before.cloned().ok_or_else(|| {
                Error::invalid(format!("the secret `{name}` is missing"))
                    .hint("use `minijob alert apply FILE`, which reads the secrets that the file refers to and sends them")
            })?,
        };
        all.insert(name.clone(), stored);
    }
    Ok(all)
}

/// Checks the value of the secret setting `name`.
///
/// # Errors
/// `invalid` if the setting cannot use it.
pub fn check(name: &str, text: &str) -> Result<(), Error> {
    let Some(problem) = problem(name, text) else { return Ok(()) };
    Err(Error::invalid(format!("the secret `{name}` {problem}")))
}

/// Returns why the setting `name` cannot use `text`.
fn problem(name: &str, text: &str) -> Option<String> {
    if text.len() > ALERT_SECRET_BYTES || text.trim().is_empty() {
        return Some(format!("is empty, or longer than {ALERT_SECRET_BYTES} bytes"));
    }
    let is_url =
        || reqwest::Url::parse(text.trim()).is_ok_and(|url| ["http", "https"].contains(&url.scheme()));
    (name.ends_with(".url") && !is_url())
        .then(|| "is not a URL that starts with `https://` or `http://`".to_owned())
}

/// Checks a new value of a cluster secret against the alert settings that refer to it.
///
/// # Errors
/// `invalid` if one of them cannot use the value.
pub fn check_value(state: &State, id: &SecretId, value: &[u8]) -> Result<(), Error> {
    let mut users = state.alerts.secrets.iter().filter(|(_, stored)| referenced(stored).as_ref() == Some(id));
    users.try_for_each(|(name, _)| text_of(name, id, value).map(drop))
}

/// Returns the value of a cluster secret as the text of the setting `name`.
fn text_of(name: &str, id: &SecretId, value: &[u8]) -> Result<String, Error> {
    let error = |problem: &str| {
        let message =
            format!("the value of secret `{id}` {problem}, so the alert setting `{name}` cannot use it");
        Error::invalid(message).hint(format!("set another value with `minijob secret set {id}`"))
    };
    // As with a file, a trailing newline is not part of the secret.
    let text = str::from_utf8(value).map_err(|_| error("is not UTF-8 text"))?.trim_end_matches(['\r', '\n']);
    problem(name, text).map_or_else(|| Ok(text.to_owned()), |problem| Err(error(&problem)))
}

/// Decrypts all channel secrets. Logs and skips those that cannot be used, whose deliveries then fail.
#[must_use]
pub fn open_all(store: &SecretStore, state: &State) -> Secrets {
    let opened = |(name, stored): (&String, &String)| match open(store, state, name, stored) {
        Ok(text) => Some((name.clone(), text)),
        Err(error) => {
            tracing::warn!(secret = name, error = error.message, "cannot use the secret of an alert channel");
            None
        }
    };
    state.alerts.secrets.iter().filter_map(opened).collect()
}

fn open(store: &SecretStore, state: &State, name: &str, stored: &str) -> Result<String, Error> {
    if let Some(id) = referenced(stored) {
        let value = store.value(state, &id, state.secrets.all.get(&id).and_then(|it| it.resolve(LATEST)))?;
        return text_of(name, &id, &value);
    }
    let value = store.open(state, &label(name), &STANDARD.decode(stored).unwrap_or_default())?;
    String::from_utf8(value.into())
        .map_err(|_| Error::invalid(format!("the secret `{name}` is not UTF-8 text")))
}

fn label(name: &str) -> String {
    format!("channel secret {name}")
}
