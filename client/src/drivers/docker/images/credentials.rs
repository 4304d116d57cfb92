//! Finds registry credentials in the agent's own file or in Docker's `config.json`. Both use Docker's format.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bollard::auth::DockerCredentials;
use proto::model::{Auth, DEFAULT_REGISTRY};
use serde::Deserialize;

use super::helper;
use super::helper::CREDENTIALS_BYTES_MAX;
use crate::store::file;

/// What Docker calls its own registry where it keeps credentials.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";

/// A file of credentials. What else is in it is not ours to judge.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct File {
    auths: BTreeMap<String, Entry>,
    /// The helper for all registries.
    creds_store: Option<String>,
    /// Helpers for some.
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

/// Returns the credentials for a registry, if there are any, and what went wrong on the way to them, in words for people. A file is read each
/// time: who logs in anew restarts nothing.
pub async fn find(registry: &str, auth_file: Option<&Path>) -> (Option<DockerCredentials>, Option<String>) {
    let mut trouble = None;
    let own = auth_file.map(|path| (path.to_owned(), true));
    for (path, is_named) in own.into_iter().chain(of_docker().map(|path| (path, false))) {
        match read(&path, is_named).await {
            Ok(file) => match file.find(registry).await {
                Ok(None) => {}
                Ok(found) => return (found, trouble),
                Err(why) => trouble = trouble.or(Some(why)),
            },
            Err(why) => trouble = trouble.or(Some(why)),
        }
    }
    (None, trouble)
}

/// Returns the credentials that a job has for a registry.
pub(super) fn of_job(auth: &Auth, registry: &str) -> DockerCredentials {
    DockerCredentials {
        username: Some(auth.username.clone()),
        password: Some(auth.password.clone()),
        serveraddress: Some(registry.to_owned()),
        ..DockerCredentials::default()
    }
}

/// Where Docker's command keeps the credentials of whoever runs the agent.
fn of_docker() -> Option<PathBuf> {
    let folder = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from);
    let home = || std::env::var_os("HOME").map(PathBuf::from).or_else(of_user);
    folder.or_else(|| Some(home()?.join(".docker"))).map(|folder| folder.join("config.json"))
}

/// A system service has no `HOME`.
fn of_user() -> Option<PathBuf> {
    nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten().map(|user| user.dir)
}

/// Reads a file; one that nobody named need not be there.
async fn read(path: &Path, must_be: bool) -> Result<File, String> {
    let at = path.to_owned();
    let bytes = tokio::task::spawn_blocking(move || file::read(&at, CREDENTIALS_BYTES_MAX)).await;
    match bytes.map_err(|error| error.to_string())? {
        Ok(Some(bytes)) => {
            serde_json::from_slice(&bytes).map_err(|error| format!("{}: {error}", path.display()))
        }
        Ok(None) if must_be => Err(format!("there is no {}", path.display())),
        Ok(None) => Ok(File::default()),
        Err(error) => Err(error.line()),
    }
}

impl File {
    async fn find(&self, registry: &str) -> Result<Option<DockerCredentials>, String> {
        let server = if registry == DEFAULT_REGISTRY { DOCKER_HUB } else { registry };
        if let Some(name) = self.helper(registry) {
            match helper::ask(name, server).await {
                Ok(Some((user, secret))) => return Ok(Some(of_helper(user, secret, server))),
                // What it does not know may be in the file itself.
                Ok(None) => {}
                Err(why) => return self.entry(registry, server).transpose().unwrap_or(Err(why)).map(Some),
            }
        }
        self.entry(registry, server)
    }

    /// Returns the name of the helper that is asked for a registry.
    fn helper(&self, registry: &str) -> Option<&str> {
        let named = self.cred_helpers.iter().find(|(key, _)| is_for(key, registry)).map(|(_, name)| name);
        named.or(self.creds_store.as_ref()).map(String::as_str).filter(|name| !name.is_empty())
    }

    /// Returns what the file itself says.
    fn entry(&self, registry: &str, server: &str) -> Result<Option<DockerCredentials>, String> {
        let Some((key, entry)) = self.auths.iter().find(|(key, _)| is_for(key, registry)) else {
            return Ok(None);
        };
        let mut entry = entry.clone();
        if let Some(auth) = entry.auth.as_deref().filter(|auth| !auth.is_empty()) {
            let bytes = STANDARD.decode(auth).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            let pair = bytes.as_deref().and_then(|text| text.trim_end_matches('\0').split_once(':'));
            let Some((user, password)) = pair else {
                return Err(format!("`auth` of `{key}` is no `USER:PASSWORD` in base64"));
            };
            (entry.username, entry.password) = (Some(user.to_owned()), Some(password.to_owned()));
        }
        // Docker leaves an empty one where a helper knows more.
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

fn of_helper(user: String, secret: String, server: &str) -> DockerCredentials {
    let mut found =
        DockerCredentials { serveraddress: Some(server.to_owned()), ..DockerCredentials::default() };
    // So helpers say that it is no password.
    if user == "<token>" {
        found.identitytoken = Some(secret);
    } else {
        (found.username, found.password) = (Some(user), Some(secret));
    }
    found
}

/// Whether a key, `registry.local:5000` or `https://registry.local:5000/v1/`, stands for a registry.
fn is_for(key: &str, registry: &str) -> bool {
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
    fn a_registry_is_found_however_it_is_written() {
        let file: File = serde_json::from_str(FILE).expect("as Docker writes it");
        let found = |registry: &str| file.entry(registry, registry).map(|found| found.unwrap_or_default());
        let hub = found("docker.io").expect("well written");
        assert_eq!((hub.username.as_deref(), hub.password.as_deref()), (Some("ann"), Some("open:sesame")));
        assert_eq!(found("registry.local:5000").expect("well written").identitytoken.as_deref(), Some("t"));
        for registry in ["kept.elsewhere", "registry.local", "unknown"] {
            assert_eq!(file.entry(registry, registry).map(|found| found.is_some()), Ok(false), "{registry}");
        }
        assert!(found("broken.local").is_err_and(|why| why.contains("`broken.local`")));
    }

    #[test]
    fn a_helper_is_asked_for_its_registries_or_for_all() {
        let mut file: File = serde_json::from_str(FILE).expect("as Docker writes it");
        assert_eq!((file.helper("aws.local"), file.helper("docker.io")), (Some("ecr-login"), None));
        file.creds_store = Some("pass".into());
        assert_eq!((file.helper("aws.local"), file.helper("docker.io")), (Some("ecr-login"), Some("pass")));
    }

    #[tokio::test]
    async fn what_the_agent_was_told_must_be_there() {
        let missing = read(Path::new("/nonexistent/auth.json"), true).await.expect_err("it is not");
        assert_eq!(missing, "there is no /nonexistent/auth.json");
        assert!(
            read(Path::new("/nonexistent/auth.json"), false).await.is_ok_and(|file| file.auths.is_empty())
        );
    }
}
