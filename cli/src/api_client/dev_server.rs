//! The discovery file of a running `minijob dev`, through which commands in other terminals find its address and token.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use serde::{Deserialize, Serialize};

const MAX_FILE_BYTES: u64 = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DevServer {
    pub addr: String,
    pub token: String,
    pub pid: u32,
    /// The start time of the process in clock ticks since boot. It detects reuse of the PID.
    pub start_ticks: u64,
}

/// Reads the discovery file of this user's `minijob dev`. Returns `None` if the process has exited or another
/// user could have written the file.
#[must_use]
pub fn read() -> Option<DevServer> {
    read_at(&path())
}

/// Writes the discovery file for this process, replacing any existing one.
///
/// # Errors
/// Any I/O error. `minijob dev` then continues without a discovery file.
pub fn write(addr: &str, token: &str) -> io::Result<DiscoveryFile> {
    let path = path();
    let pid = std::process::id();
    let start_ticks = process_start_ticks(pid).unwrap_or(0);
    let server = DevServer { addr: addr.to_owned(), token: token.to_owned(), pid, start_ticks };
    write_at(&path, &server)?;
    Ok(DiscoveryFile { path, server })
}

/// Returns the cleanup for the executor to perform if this process is killed: remove the discovery file if it
/// still contains this PID.
#[must_use]
#[cfg(feature = "daemons")]
pub fn removal() -> executor::Removal {
    executor::Removal { path: path(), if_contains: Some(format!("\"pid\":{},", std::process::id())) }
}

/// Removes the discovery file when dropped, unless a newer `minijob dev` has replaced it.
#[derive(Debug)]
pub struct DiscoveryFile {
    path: PathBuf,
    server: DevServer,
}

impl Drop for DiscoveryFile {
    fn drop(&mut self) {
        if read_at(&self.path).as_ref() == Some(&self.server) {
            let _ = fs::remove_file(&self.path);
            // Also remove the fallback directory. This fails harmlessly if the directory is not empty.
            if let Some(own) = self.path.parent().filter(|parent| *parent == fallback_dir()) {
                let _ = fs::remove_dir(own);
            }
        }
    }
}

/// Returns the path of the discovery file, in `$XDG_RUNTIME_DIR` or else in a per-user temporary directory.
fn path() -> PathBuf {
    let runtime = crate::host::env_path("XDG_RUNTIME_DIR").filter(|dir| dir.is_dir());
    runtime.unwrap_or_else(fallback_dir).join("minijob-dev.json")
}

/// Returns the directory to use when `$XDG_RUNTIME_DIR` is not available.
fn fallback_dir() -> PathBuf {
    std::env::temp_dir().join(format!("minijob-dev-{}", nix::unistd::getuid()))
}

fn read_at(path: &Path) -> Option<DevServer> {
    let uid = nix::unistd::getuid().as_raw();
    let is_owned = |meta: &fs::Metadata| meta.uid() == uid && meta.mode() & 0o022 == 0;
    // In /tmp, another user could have created the directory first to redirect us to their own server.
    fs::symlink_metadata(path.parent()?).ok().filter(|meta| meta.is_dir() && is_owned(meta))?;
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    let file = OpenOptions::new().read(true).custom_flags(flags.bits()).open(path).ok()?;
    file.metadata().ok().filter(|meta| meta.is_file() && is_owned(meta))?;
    let mut text = Vec::new();
    file.take(MAX_FILE_BYTES).read_to_end(&mut text).ok()?;
    let server: DevServer = serde_json::from_slice(&text).ok()?;
    (process_start_ticks(server.pid) == Some(server.start_ticks)).then_some(server)
}

fn write_at(path: &Path, server: &DevServer) -> io::Result<()> {
    if let Some(directory) = path.parent().filter(|directory| !directory.is_dir()) {
        DirBuilder::new().mode(0o700).create(directory)?;
    }
    proto::fs::write_atomic(path, &serde_json::to_vec(server)?, 0o600)
}

/// Returns the start time of a process, or `None` if it does not exist. This is field 22 of `/proc/PID/stat`.
/// Fields are counted from the end of the process name, which may itself contain parentheses and spaces.
fn process_start_ticks(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, after_name) = stat.rsplit_once(')')?;
    after_name.split_ascii_whitespace().nth(19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn server_with_pid(pid: u32) -> DevServer {
        let start_ticks = process_start_ticks(pid).unwrap_or(1);
        DevServer { addr: "http://127.0.0.1:4650".into(), token: "t".into(), pid, start_ticks }
    }

    #[test]
    fn discovery_file_round_trips_and_is_private() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("inner/minijob-dev.json");
        let server = server_with_pid(std::process::id());
        write_at(&path, &server).expect("written");
        assert_eq!(read_at(&path), Some(server));
        assert_eq!(fs::metadata(&path).expect("there").mode() & 0o777, 0o600);
    }

    #[test]
    fn file_of_exited_or_reused_pid_is_ignored() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("minijob-dev.json");
        write_at(&path, &server_with_pid(u32::MAX)).expect("written");
        assert_eq!(read_at(&path), None);
        let mut other = server_with_pid(std::process::id());
        other.start_ticks += 1;
        write_at(&path, &other).expect("written");
        assert_eq!(read_at(&path), None);
    }

    #[test]
    fn file_in_world_writable_directory_is_ignored() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("minijob-dev.json");
        write_at(&path, &server_with_pid(std::process::id())).expect("written");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).expect("mode set");
        assert_eq!(read_at(&path), None);
    }

    #[test]
    fn drop_removes_the_file_unless_it_was_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("minijob-dev.json");
        let server = server_with_pid(std::process::id());
        write_at(&path, &server).expect("written");
        let newer = DevServer { token: "newer".into(), ..server.clone() };
        let left = DiscoveryFile { path: path.clone(), server };
        write_at(&path, &newer).expect("written");
        drop(left);
        assert_eq!(read_at(&path), Some(newer.clone()));
        drop(DiscoveryFile { path: path.clone(), server: newer });
        assert!(!path.exists());
    }
}
