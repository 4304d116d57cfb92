//! Defaults that depend on the host and the user.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

/// Returns the error of the CLI for macOS for something that works only on a node.
#[must_use]
pub fn needs_daemons(subject: &str) -> proto::error::Error {
    proto::error::Error::invalid(format!(
        "{subject} works only on a Linux host, and this binary is only the CLI"
    ))
}

/// Returns the host name, which is the default name of both daemons.
#[must_use]
pub fn host_name() -> String {
    let name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    name.filter(|name| !name.is_empty()).unwrap_or_else(|| "localhost".to_owned())
}

/// Returns a daemon's default data directory: below `/var/lib/minijob` for root, below [`user_data_dir`] for other users.
#[must_use]
pub fn default_data_dir(daemon: &str) -> PathBuf {
    let system = PathBuf::from("/var/lib/minijob").join(daemon);
    if nix::unistd::geteuid().is_root() {
        return system;
    }
    user_data_dir().map_or(system, |base| base.join(daemon))
}

/// Returns `$XDG_DATA_HOME/minijob` or `~/.local/share/minijob`, or `None` if the user has no home.
#[must_use]
pub fn user_data_dir() -> Option<PathBuf> {
    let base = env_path("XDG_DATA_HOME").or_else(|| Some(env_path("HOME")?.join(".local/share")))?;
    Some(base.join("minijob"))
}

/// Returns the path in an environment variable. An empty value counts as unset.
pub fn env_path(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Reads at most `limit` bytes of a text file.
pub fn read_limited(path: &Path, limit: u64) -> io::Result<String> {
    io::read_to_string(File::open(path)?.take(limit))
}
