//! The format version of the store directory, and the lock on it.
//!
//! The `format` file is written first and read first, so that sled never opens files of another format.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::Error;
use crate::raft::storage::durable;

/// The format that this binary reads and writes.
pub const FORMAT: u32 = server_core::state::DISK_VERSION;

const FILE: &str = "format";
const LOCK: &str = "lock";
pub(super) const DATA: &str = "log";
const ASIDE: &str = "log.unfinished";
const FIRST_LINE: &str = "minijob log";

/// How long to wait for the directory lock before reporting that it is in use.
const LOCK_TIMEOUT: Duration = Duration::from_millis(300);
pub(super) const LOCK_RETRY: Duration = Duration::from_millis(2);

/// A store directory with a supported format. It stays locked until this is dropped.
#[derive(Debug)]
pub(crate) struct LockedDir {
    /// The directory of sled's files.
    pub(crate) data: PathBuf,
    _lock: File,
}

/// Locks a directory, and writes the format file if the directory is fresh.
pub(crate) fn lock_dir(dir: &Path) -> Result<LockedDir, Error> {
    durable::create_dir(dir).map_err(Error::io("create", dir))?;
    let path = dir.join(FILE);
    let existing = match std::fs::read_to_string(&path) {
        Ok(text) => Some(text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Some(String::new()),
        Err(source) => return Err(Error::Io { action: "read", path, source }),
    };
    if let Some(text) = &existing {
        check(&path, text)?;
    }
    let lock = lock(&dir.join(LOCK))?;
    let data = dir.join(DATA);
    if existing.is_none() {
        if data.exists() {
            return Err(Error::corrupt(&path, "the file is missing, but a log exists"));
        }
        let text = format!("{FIRST_LINE}\nformat {FORMAT}\n");
        durable::write_file(&path, text.as_bytes()).map_err(Error::io("write", &path))?;
    }
    durable::create_dir(&data).map_err(Error::io("create", &data))?;
    Ok(LockedDir { data, _lock: lock })
}

/// Moves sled's files aside, replacing any that were moved aside earlier.
pub(super) fn set_aside(dir: &Path) -> Result<(), Error> {
    let (data, aside) = (dir.join(DATA), dir.join(ASIDE));
    if !data.exists() {
        return Ok(());
    }
    match std::fs::remove_dir_all(&aside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(Error::Io { action: "remove", path: aside, source: error });
        }
        _ => {}
    }
    std::fs::rename(&data, &aside).map_err(Error::io("move aside", &data))?;
    durable::sync_dir(dir).map_err(Error::io("sync", dir))
}

/// Rejects a directory in another format, which sled would treat as empty.
fn check(path: &Path, text: &str) -> Result<(), Error> {
    let mut lines = text.lines();
    let unreadable = || Error::corrupt(path, "not a minijob format file");
    if lines.next() != Some(FIRST_LINE) {
        return Err(unreadable());
    }
    let found = lines.next().and_then(|line| line.strip_prefix("format ")?.parse::<u32>().ok());
    let found = found.ok_or_else(unreadable)?;
    if found != FORMAT {
        return Err(Error::Unsupported { path: path.to_path_buf(), found, supported: FORMAT });
    }
    Ok(())
}

/// Locks the directory, retrying briefly. A forked child process holds a copy of the lock until it calls
/// `exec`. A lock that persists belongs to another server.
fn lock(path: &Path) -> Result<File, Error> {
    let file = File::create(path).map_err(Error::io("create", path))?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(file),
            Err(rustix::io::Errno::WOULDBLOCK) if Instant::now() < deadline => std::thread::sleep(LOCK_RETRY),
            Err(rustix::io::Errno::WOULDBLOCK) => return Err(Error::Locked { path: path.to_path_buf() }),
            Err(errno) => {
                return Err(Error::Io { action: "lock", path: path.to_path_buf(), source: errno.into() });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn briefly_held_lock_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(LOCK);
        let held = lock(&path).unwrap();
        let releasing = std::thread::spawn(move || {
            std::thread::sleep(LOCK_TIMEOUT / 10);
            drop(held);
        });
        lock(&path).unwrap();
        releasing.join().unwrap();
    }

    #[test]
    fn older_and_newer_formats_are_refused_and_left_untouched() {
        for found in [FORMAT - 1, FORMAT + 1] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join(FILE), format!("minijob log\nformat {found}\nmore\n")).unwrap();
            let error = crate::raft::storage::open(dir.path()).err().expect("it is refused");
            let expected = format!("has format {found}, but this minijob reads only format {FORMAT}");
            assert!(error.to_string().contains(&expected), "{error}");
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn a_second_owner_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let first = lock_dir(dir.path()).unwrap();
        let error = lock_dir(dir.path()).unwrap_err();
        assert!(matches!(error, Error::Locked { .. }), "{error}");
        drop(first);
        lock_dir(dir.path()).unwrap();
    }

    #[test]
    fn invalid_or_missing_format_file_is_corruption() {
        let dir = tempfile::tempdir().unwrap();
        for garbage in [&b""[..], b"\xff\xfe\x00", b"minijob log\nformat one\n", b"minijob log\n"] {
            std::fs::write(dir.path().join(FILE), garbage).unwrap();
            let error = lock_dir(dir.path()).unwrap_err();
            assert!(matches!(error, Error::Corrupt { .. }), "{error}");
        }
        std::fs::remove_file(dir.path().join(FILE)).unwrap();
        std::fs::create_dir(dir.path().join(DATA)).unwrap();
        let error = lock_dir(dir.path()).unwrap_err();
        assert!(matches!(error, Error::Corrupt { .. }), "{error}");
    }
}
