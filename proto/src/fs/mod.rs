//! Atomic file replacement, removal of directory trees that a task controls, and the paths of the system.

mod new_file;
#[cfg(target_os = "linux")]
mod removal;

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

pub use new_file::NewFile;
#[cfg(target_os = "linux")]
pub use removal::remove_tree;

/// The paths that belong to the kernel, the distribution or a container runtime.
const SYSTEM_PATHS: [&str; 27] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/lib32",
    "/lib64",
    "/proc",
    "/run",
    "/sbin",
    "/snap",
    "/sys",
    "/usr",
    "/var/lib/containerd",
    "/var/lib/containers",
    "/var/lib/dbus",
    "/var/lib/docker",
    "/var/lib/dpkg",
    "/var/lib/kubelet",
    "/var/lib/systemd",
    "/var/lock",
    "/var/log/auth.log",
    "/var/log/journal",
    "/var/log/messages",
    "/var/log/secure",
    "/var/log/syslog",
    "/var/run",
];

/// Returns whether `path` is or lies below a path of the system. A missing file there is one that another program
/// has yet to create, and a directory in its place would break that program. Follows no links.
#[must_use]
pub fn is_system_path(path: &Path) -> bool {
    SYSTEM_PATHS.iter().any(|system| path.starts_with(system))
}

/// Replaces the file at `path` with `bytes`, and sets its permissions to `mode` regardless of the umask.
///
/// Readers see either the old or the new content, also after a power loss. The file and its directory are synced before the
/// call returns. A symlink at `path` is replaced, not followed. A crash can leave a `.tmp*` file in the directory.
///
/// # Errors
/// Any I/O error. The old content remains, unless only the final sync of the directory failed.
pub fn write_atomic(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut temporary = tempfile::NamedTempFile::new_in(directory)?;
    // Writing through the `File` keeps the OS error code, which `NamedTempFile` would wrap.
    let file = temporary.as_file_mut();
    file.write_all(bytes)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()?;
    temporary.persist(path)?;
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_content_and_mode_without_following_a_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let (path, target) = (dir.path().join("file"), dir.path().join("target"));
        std::fs::write(&target, "untouched").unwrap();
        std::os::unix::fs::symlink(&target, &path).unwrap();
        for (text, mode) in [("first", 0o666), ("second", 0o600)] {
            write_atomic(&path, text.as_bytes(), mode).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
            assert_eq!(path.symlink_metadata().unwrap().permissions().mode() & 0o777, mode);
        }
        assert_eq!(std::fs::read_to_string(&target).unwrap(), "untouched");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn removes_the_temporary_file_on_failure() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("directory");
        std::fs::create_dir(&path).unwrap();
        assert!(write_atomic(&path, b"text", 0o600).is_err());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
