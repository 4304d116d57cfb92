//! Finds registry credentials in the agent's own file or in Docker's `config.json`. Both use Docker's format.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bollard::auth::DockerCredentials;
use proto::model::{Auth, DEFAULT_REGISTRY};
use serde::Deserialize;

use super::helper::{self, CREDENTIALS_BYTES_MAX};
use crate::store::file;

/// The key under which Docker stores credentials for Docker Hub.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";

/// A credentials file. Unknown fields are ignored.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct CredentialsFile {
    auths: BTreeMap<String, Entry>,
    /// The default credential helper.
    creds_store: Option<String>,
    cred_helpers: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Entry {
    /// `USER:PASSWORD` in base64.
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
    identitytoken: Option<String>,
    registrytoken: Option<String>,
}

/// Returns the credentials for a registry, if any, and the first error encountered while looking for them.
/// The files are read on every call, so a new login needs no restart.
pub async fn find(registry: &str, auth_file: Option<&Path>) -> (Option<DockerCredentials>, Option<String>) {
    let mut first_error = None;
    let own = auth_file.map(|path| (path.to_owned(), true));
    for (path, required) in own.into_iter().chain(docker_config_path().map(|path| (path, false))) {
        let lookup = async { read(&path, required).await?.find(registry).await };
        match lookup.await {
            Ok(None) => {}
            Ok(found) => return (found, first_error),
            Err(message) => first_error = first_error.or(Some(message)),
        }
    }
    (None, first_error)
}

pub(super) fn from_job(auth: &Auth, registry: &str) -> DockerCredentials {
    DockerCredentials {
        username: Some(auth.username.clone()),
        password: Some(auth.password.clone()),
        serveraddress: Some(registry.to_owned()),
        ..DockerCredentials::default()
    }
}

/// Returns the path of the Docker CLI's `config.json` for the agent's user.
fn docker_config_path() -> Option<PathBuf> {
    let dir = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from);
    let home = || std::env::var_os("HOME").map(PathBuf::from).or_else(home_dir);
    dir.or_else(|| Some(home()?.join(".docker"))).map(|dir| dir.join("config.json"))
}

/// Returns the home directory from the user database, because a system service has no `HOME`.
fn home_dir() -> Option<PathBuf> {
    nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten().map(|user| user.dir)
}

/// Reads a credentials file. A missing file is an error only if it is `required`.
async fn read(path: &Path, required: bool) -> Result<CredentialsFile, String> {
    let owned_path = path.to_owned();
    let bytes = tokio::task::spawn_blocking(move || file::read(&owned_path, CREDENTIALS_BYTES_MAX)).await;
    match bytes.map_err(|error| error.to_string())? {
        Ok(Some(bytes)) => {
            serde_json::from_slice(&bytes).map_err(|error| format!("{}: {error}", path.display()))
        }
        Ok(None) if required => Err(format!("{} not found", path.display())),
        Ok(None) => Ok(CredentialsFile::default()),
        Err(error) => Err(error.with_cause()),
    }
}

impl CredentialsFile {
    async fn find(&self, registry: &str) -> Result<Option<DockerCredentials>, String> {
        let server = if registry == DEFAULT_REGISTRY { DOCKER_HUB } else { registry };
        if let Some(name) = self.helper(registry) {
            match helper::get(name, server).await {
                Ok(Some((user, secret))) => return Ok(Some(from_helper(user, secret, server))),
                // The file itself may have credentials that the helper lacks.
                Ok(None) => {}
                Err(message) => {
                    return self.entry(registry, server).transpose().unwrap_or(Err(message)).map(Some);
                }
            }
        }
        self.entry(registry, server)
    }

    fn helper(&self, registry: &str) -> Option<&str> {
        let named =
            self.cred_helpers.iter().find(|(key, _)| key_matches(key, registry)).map(|(_, name)| name);
        named.or(self.creds_store.as_ref()).map(String::as_str).filter(|name| !name.is_empty())
    }

    /// Returns the credentials that are stored in the file itself.
    fn entry(&self, registry: &str, server: &str) -> Result<Option<DockerCredentials>, String> {
        let Some((key, entry)) = self.auths.iter().find(|(key, _)| key_matches(key, registry)) else {
            return Ok(None);
        };
        let mut entry = entry.clone();
        if let Some(auth) = entry.auth.as_deref().filter(|auth| !auth.is_empty()) {
            let bytes = STANDARD.decode(auth).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            let pair = bytes.as_deref().and_then(|text| text.trim_end_matches('\0').split_once(':'));
            let Some((user, password)) = pair else {
                return Err(format!("`auth` of `{key}` must be `USER:PASSWORD` in base64"));
            };
            (entry.username, entry.password) = (Some(user.to_owned()), Some(password.to_owned()));
        }
        // Docker leaves an empty entry if a helper stores the credentials.
        let is_empty =
            entry.username.is_none() && entry.identitytoken.is_none() && entry.registrytoken.is_none();
        Ok((!is_empty).then(|| DockerCredentials {
            username: entry.username,
            password: entry.password,
            identitytoken: entry.identitytoken,
            registrytoken: entry.registrytoken,
            serveraddress: Some(server.to_owned()),
            ..DockerCredentials::default()
        }))
    }
}

fn from_helper(user: String, secret: String, server: &str) -> DockerCredentials {
    let mut found =
        DockerCredentials { serveraddress: Some(server.to_owned()), ..DockerCredentials::default() };
    // Helpers use this user name to mark an identity token.
    if user == "<token>" {
        found.identitytoken = Some(secret);
    } else {
        (found.username, found.password) = (Some(user), Some(secret));
    }
    found
}

/// Returns whether a key, such as `registry.local:5000` or `https://registry.local:5000/v1/`, refers to
/// `registry`.
fn key_matches(key: &str, registry: &str) -> bool {
    let rest = key.split_once("://").map_or(key, |(_, rest)| rest);
    let host = rest.split('/').next().unwrap_or(rest);
    let is_hub = ["index.docker.io", "registry-1.docker.io"].contains(&host);
    host == registry || registry == DEFAULT_REGISTRY && is_hub
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"{
        "auths": {
            "https://index.docker.io/v1/": {"auth": "YW5uOm9wZW46c2VzYW1l"},
            "registry.local:5000": {"identitytoken": "t"},
            "kept.elsewhere": {},
            "broken.local": {"auth": "???"}
        },
        "credHelpers": {"aws.local": "ecr-login"},
        "HttpHeaders": {"User-Agent": "x"}
    }"#;

    #[test]
    fn registry_key_matches_in_any_spelling() {
        let file: CredentialsFile = serde_json::from_str(FILE).expect("valid config.json");
        let found = |registry: &str| file.entry(registry, registry).map(|found| found.unwrap_or_default());
        let hub = found("docker.io").expect("valid entry");
        assert_eq!((hub.username.as_deref(), hub.password.as_deref()), (Some("ann"), Some("open:sesame")));
        assert_eq!(found("registry.local:5000").expect("valid entry").identitytoken.as_deref(), Some("t"));
        for registry in ["kept.elsewhere", "registry.local", "unknown"] {
            assert_eq!(file.entry(registry, registry).map(|found| found.is_some()), Ok(false), "{registry}");
        }
        assert!(found("broken.local").is_err_and(|message| message.contains("`broken.local`")));
    }

    #[test]
    fn registry_helper_overrides_default_helper() {
        let mut file: CredentialsFile = serde_json::from_str(FILE).expect("valid config.json");
        assert_eq!((file.helper("aws.local"), file.helper("docker.io")), (Some("ecr-login"), None));
        file.creds_store = Some("pass".into());
        assert_eq!((file.helper("aws.local"), file.helper("docker.io")), (Some("ecr-login"), Some("pass")));
    }

    #[tokio::test]
    async fn configured_auth_file_must_exist() {
        let missing = read(Path::new("/nonexistent/auth.json"), true).await.expect_err("the file is missing");
        assert_eq!(missing, "/nonexistent/auth.json not found");
        assert!(
            read(Path::new("/nonexistent/auth.json"), false).await.is_ok_and(|file| file.auths.is_empty())
        );
    }
}
