//! Writes a job's embedded files into the task directory before each start.
//!
//! The agent may be root, and the task's user may have placed symbolic links in the directory. Each path
//! component is therefore opened relative to its parent without following links.

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::path::{Component, Path};

use proto::model::{FileOwner, TaskFile};
use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid};
use rustix::io::Errno;

use crate::drivers::UserIds;

/// Flags that open only a directory, without following links.
const DIR_FLAGS: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

#[derive(Debug, thiserror::Error)]
pub enum WriteFileError {
    #[error("files: `{to}` is outside the task directory: use a relative path without `..`")]
    Outside { to: String },
    #[error("files: cannot write `{to}` in the task directory: {source}")]
    Write {
        to: String,
        /// `ELOOP` or `ENOTDIR` means that a symbolic link or file is in place of a directory.
        source: io::Error,
    },
}

/// Writes files below `dir`, creating parent directories. A file without an `owner` belongs to `user`, or else to
/// the agent's user. Each file is replaced atomically. Idempotent.
///
/// # Errors
/// [`WriteFileError`] for the first file that cannot be written.
pub fn write_all(dir: &Path, files: &[TaskFile], user: Option<&UserIds>) -> Result<(), WriteFileError> {
    for file in files {
        let to = || file.to.clone();
        let (dirs, name) = split(&file.to).ok_or_else(|| WriteFileError::Outside { to: to() })?;
        let written = parent(dir, &dirs, user).and_then(|parent| replace(&parent, name, file, user));
        written.map_err(|source| WriteFileError::Write { to: to(), source })?;
    }
    Ok(())
}

/// Creates or replaces the symbolic link `to` below `dir`. `user` owns new parent directories.
///
/// # Errors
/// As for [`write_all`].
pub fn link(dir: &Path, to: &str, target: &Path, user: Option<&UserIds>) -> io::Result<()> {
    let create = || {
        let (dirs, name) = split(to).ok_or(io::ErrorKind::InvalidInput)?;
        let (parent, temp_name) = (parent(dir, &dirs, user)?, ".minijob-link");
        // If a leftover cannot be removed, the next call fails.
        let _ = rustix::fs::unlinkat(&parent, temp_name, AtFlags::empty());
        rustix::fs::symlinkat(target, &parent, temp_name)?;
        io::Result::Ok(rustix::fs::renameat(&parent, temp_name, &parent, name)?)
    };
    create().map_err(|error| io::Error::new(error.kind(), format!("cannot create the link `{to}`: {error}")))
}

/// Reads at most `limit` bytes of a file below `dir`. Anything other than a regular file reads as empty.
///
/// # Errors
/// If the file does not exist or its path contains a symbolic link.
pub fn read(dir: &Path, to: &str, limit: usize) -> io::Result<Vec<u8>> {
    let (dirs, name) = split(to).ok_or(io::ErrorKind::InvalidInput)?;
    let mut current = rustix::fs::open(dir, DIR_FLAGS, Mode::empty())?;
    for part in dirs {
        current = rustix::fs::openat(&current, part, DIR_FLAGS, Mode::empty())?;
    }
    // A pipe that the task created must not block the agent.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = std::fs::File::from(rustix::fs::openat(&current, name, flags, Mode::empty())?);
    let mut content = Vec::new();
    if file.metadata()?.is_file() {
        file.take(limit as u64).read_to_end(&mut content)?;
    }
    Ok(content)
}

/// Splits a relative path into its directories and file name. Returns `None` if it escapes the base directory
/// or names no file.
fn split(to: &str) -> Option<(Vec<&OsStr>, &OsStr)> {
    let mut parts = Vec::new();
    for part in Path::new(to).components() {
        match part {
            Component::Normal(part) => parts.push(part),
            Component::CurDir => {}
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    let name = parts.pop().filter(|_| !to.ends_with('/'))?;
    Some((parts, name))
}

fn parent(dir: &Path, parts: &[&OsStr], user: Option<&UserIds>) -> io::Result<OwnedFd> {
    let mut current = rustix::fs::open(dir, DIR_FLAGS, Mode::empty())?;
    for part in parts {
        current = match rustix::fs::openat(&current, *part, DIR_FLAGS, Mode::empty()) {
            Err(Errno::NOENT) => {
                rustix::fs::mkdirat(&current, *part, Mode::from_raw_mode(0o755))?;
                let created = rustix::fs::openat(&current, *part, DIR_FLAGS, Mode::empty())?;
                chown(&created, user)?;
                created
            }
            opened => opened?,
        };
    }
    Ok(current)
}

fn replace(parent: &OwnedFd, name: &OsStr, file: &TaskFile, user: Option<&UserIds>) -> io::Result<()> {
    let mut temp_name = std::ffi::OsString::from(".minijob-");
    temp_name.push(name);
    // The temporary file may be left over from a crash, or planted by the task.
    match rustix::fs::unlinkat(parent, &temp_name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => {}
        Err(errno) => return Err(errno.into()),
    }
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let new = rustix::fs::openat(parent, &temp_name, flags, Mode::from_raw_mode(0o600))?;
    let mut new = std::fs::File::from(new);
    let written = new.write_all(&file.content).and_then(|()| {
        let owner = file.owner.map(|FileOwner { uid, gid }| UserIds { uid, gid, groups: Vec::new() });
        chown(&new, owner.as_ref().or(user))?;
        rustix::fs::fchmod(&new, Mode::from_raw_mode(file.mode & 0o777))?;
        Ok(rustix::fs::renameat(parent, &temp_name, parent, name)?)
    });
    if written.is_err() {
        // If this fails, the next attempt removes the file.
        let _ = rustix::fs::unlinkat(parent, &temp_name, AtFlags::empty());
    }
    written
}

fn chown(fd: impl std::os::fd::AsFd, user: Option<&UserIds>) -> io::Result<()> {
    let Some(user) = user else { return Ok(()) };
    Ok(rustix::fs::fchown(fd, Some(Uid::from_raw(user.uid)), Some(Gid::from_raw(user.gid)))?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use super::*;

    fn file(to: &str, content: &str) -> TaskFile {
        TaskFile { to: to.into(), content: content.to_owned().into(), mode: 0o640, owner: None }
    }

    #[test]
    #[ignore = "needs root"]
    fn files_and_directories_belong_to_task_user_as_root() {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root");
        let dir = tempfile::tempdir().expect("create temp dir");
        let user = UserIds { uid: 65534, gid: 65534, groups: vec![] };
        for content in ["old", "new"] {
            write_all(dir.path(), &[file("etc/app/x.conf", content)], Some(&user)).expect("write file");
        }
        let meta = |path| dir.path().join(path).metadata().expect("entry exists");
        assert_eq!((meta("etc/app/x.conf").uid(), meta("etc").uid()), (user.uid, user.uid));
        assert_eq!(meta("etc/app/x.conf").mode() & 0o7777, 0o640);
    }

    #[test]
    fn file_is_created_with_mode_and_replaced_on_next_write() {
        let dir = tempfile::tempdir().expect("create temp dir");
        write_all(dir.path(), &[file("etc/app/x.conf", "old")], None).expect("write file");
        write_all(dir.path(), &[file("./etc/app/x.conf", "new")], None).expect("write file");
        let path = dir.path().join("etc/app/x.conf");
        assert_eq!(std::fs::read_to_string(&path).expect("entry exists"), "new");
        let meta = path.metadata().expect("entry exists");
        assert_eq!(meta.permissions().mode() & 0o7777, 0o640);
        let names = std::fs::read_dir(dir.path().join("etc/app")).expect("entry exists").count();
        assert_eq!(names, 1, "no temporary file remains");
    }

    #[test]
    fn path_outside_task_directory_is_rejected() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let task = dir.path().join("task");
        std::fs::create_dir(&task).expect("create directory");
        for to in ["../x", "/etc/x", "a/../../x", "", ".", "a/..", "x/"] {
            let error = write_all(&task, &[file(to, "")], None).expect_err("it is refused");
            assert!(matches!(&error, WriteFileError::Outside { .. }), "{to:?}: {error}");
            assert!(error.to_string().contains(&format!("`{to}`")), "{error}");
        }
        assert_eq!(std::fs::read_dir(dir.path()).expect("entry exists").count(), 1);
    }

    #[test]
    fn symlinks_in_task_directory_are_not_followed() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let (task, outside) = (dir.path().join("task"), dir.path().join("outside"));
        for path in [&task, &outside] {
            std::fs::create_dir(path).expect("create directory");
        }
        std::fs::write(outside.join("passwd"), "root").expect("write file");
        symlink(&outside, task.join("etc")).expect("create symlink");
        symlink(outside.join("passwd"), task.join("last")).expect("create symlink");
        symlink(outside.join("passwd"), task.join(".minijob-tmp")).expect("create symlink");

        let error = write_all(&task, &[file("etc/passwd", "evil")], None).expect_err("it is refused");
        assert!(matches!(error, WriteFileError::Write { .. }), "{error}");
        write_all(&task, &[file("last", "mine"), file("tmp", "mine")], None).expect("links are replaced");
        assert_eq!(std::fs::read_to_string(outside.join("passwd")).expect("entry exists"), "root");
        assert!(!task.join("last").is_symlink() && !task.join("tmp").is_symlink());
    }

    #[test]
    fn directory_at_destination_fails_without_leaving_temp_file() {
        let dir = tempfile::tempdir().expect("create temp dir");
        std::fs::create_dir_all(dir.path().join("x/full")).expect("create directory");
        write_all(dir.path(), &[file("x", "")], None).expect_err("the destination is a directory");
        assert_eq!(std::fs::read_dir(dir.path()).expect("entry exists").count(), 1);
    }
}
