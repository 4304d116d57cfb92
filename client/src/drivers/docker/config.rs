//! Configuration of the Docker driver.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::images::KEEP_IMAGES;

/// Where engines listen unless somebody says otherwise.
pub const DEFAULT_SOCKET: &str = "/var/run/docker.sock";

/// Where the engine is, and what the agent does with its images.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Where it listens.
    pub socket: PathBuf,
    /// Credentials of registries in the format of Docker's `config.json`, which is asked after it.
    pub auth_file: Option<PathBuf>,
    /// How long an image that the agent pulled is kept while no container uses it.
    pub keep_images: Duration,
}

impl Config {
    /// An engine that listens there, and the defaults.
    #[must_use]
    pub fn at(socket: &Path) -> Self {
        Self { socket: socket.to_owned(), ..Self::default() }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self { socket: DEFAULT_SOCKET.into(), auth_file: None, keep_images: KEEP_IMAGES }
    }
}
