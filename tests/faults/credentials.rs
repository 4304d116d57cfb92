//! Credentials of the test cluster. Servers enroll with the key file. Users authenticate with a
//! token and verify the servers against the CA.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use support::command::{CommandOutput, clean_command};
use support::wait::until;

use crate::cluster::LONG_TIMEOUT;

/// The cluster key, and the token and CA that the servers create from it.
pub struct Credentials {
    key: PathBuf,
    token: OnceLock<String>,
    ca: OnceLock<PathBuf>,
}

impl Credentials {
    /// Creates a cluster key in `dir`.
    pub fn create(dir: &Path) -> Self {
        let key = dir.join("key");
        let output: CommandOutput =
            clean_command(&["operator", "key", &key.to_string_lossy()]).output().expect("it runs").into();
        assert_eq!(output.code, 0, "{output:?}");
        Self { key, token: OnceLock::new(), ca: OnceLock::new() }
    }

    /// Discards the cached token and CA after the servers were replaced. The same key gives the same token,
    /// but the new servers have a new CA.
    pub fn clear_cache(&mut self) {
        (self.token, self.ca) = (OnceLock::new(), OnceLock::new());
    }

    /// Returns the credential flags for a server.
    pub fn server_flags(&self) -> Vec<String> {
        vec!["--key-file".into(), self.key.display().to_string()]
    }

    /// Returns the credential environment variables for the CLI. They are read once from `server`, the data
    /// directory of any server.
    pub fn cli_env(&self, server: &Path) -> Vec<(&'static str, String)> {
        let token = self.token.get_or_init(|| read(&server.join("token")).trim().to_owned());
        let ca = self.ca.get_or_init(|| {
            // Copy the file, because a test may delete that server's data later.
            let copy = self.key.with_file_name("ca.pem");
            std::fs::write(&copy, read(&server.join("ca.pem"))).expect("writable");
            copy
        });
        vec![("MINIJOB_TOKEN", token.clone()), ("MINIJOB_CA_FILE", ca.display().to_string())]
    }
}

fn read(file: &Path) -> String {
    until(LONG_TIMEOUT, &format!("the servers have written {}", file.display()), || {
        let text = std::fs::read_to_string(file).map_err(|error| error.to_string())?;
        if text.trim().is_empty() { Err("it is empty".into()) } else { Ok(text) }
    })
}
