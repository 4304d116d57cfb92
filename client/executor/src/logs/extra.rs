//! Copies task output to additional destinations: a file on the node or journald.
//!
//! The file is opened with the permissions of the task's user; otherwise a job could write to any path. It is
//! not rotated here. If another program moves it, it is recreated within a second.

use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::unistd::{Gid, Uid, setfsgid, setfsuid};

use super::files::Stream;
use super::journald::Journal;

/// How often to check whether an extra output file was rotated away.
const EXTRA_FILE_POLL: Duration = Duration::from_secs(1);

/// The destinations for task output in addition to the log files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Destinations {
    /// The absolute path of a file to which both streams are appended.
    pub file: Option<PathBuf>,
    /// The syslog identifier under which both streams are sent to journald.
    pub journal: Option<String>,
}

/// The credentials with which the output file is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub uid: u32,
    pub gid: u32,
    /// The complete list of supplementary groups.
    pub groups: Vec<u32>,
}

/// Writes to the additional destinations. Writes never fail for the caller, and only disk I/O can block.
#[derive(Debug, Default)]
pub struct ExtraWriter {
    file: Option<AppendFile>,
    journal: Option<Journal>,
}

impl ExtraWriter {
    /// Creates the writer. Destinations are opened on first use.
    #[must_use]
    pub fn new(destinations: Destinations, owner: Option<Owner>) -> Self {
        let file = destinations.file.map(|path| AppendFile {
            path,
            owner,
            file: None,
            checked_at: None,
            dropped: 0,
        });
        Self { file, journal: destinations.journal.map(Journal::new) }
    }

    /// Opens the output file now, so that a start can fail early if the file is not writable.
    ///
    /// # Errors
    /// Returns the path and the error if the file cannot be opened.
    pub fn try_open(&mut self) -> Result<(), (PathBuf, io::Error)> {
        let Some(file) = &mut self.file else { return Ok(()) };
        file.open().map(|_| ()).map_err(|error| (file.path.clone(), error))
    }

    /// Writes output from one stream to all destinations.
    pub fn write(&mut self, stream: Stream, bytes: &[u8]) {
        if let Some(file) = &mut self.file {
            file.append(bytes);
        }
        if let Some(journal) = &mut self.journal {
            journal.write(stream, bytes);
        }
    }

    /// Flushes incomplete last lines to journald.
    pub fn finish(&mut self) {
        if let Some(journal) = &mut self.journal {
            journal.finish();
        }
    }

    /// Returns the total number of bytes that could not be delivered.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.file.as_ref().map_or(0, |file| file.dropped) + self.journal.as_ref().map_or(0, Journal::dropped)
    }
}

/// A file on the node to which output is appended.
#[derive(Debug)]
struct AppendFile {
    path: PathBuf,
    owner: Option<Owner>,
    file: Option<File>,
    /// When the path was last checked for rotation.
    checked_at: Option<Instant>,
    dropped: u64,
}

impl AppendFile {
    fn append(&mut self, bytes: &[u8]) {
        let mut rest = bytes;
        while !rest.is_empty() {
            match self.open().and_then(|file| file.write(rest)) {
                Ok(written) if written > 0 => rest = &rest[written..],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                _ => {
                    self.dropped += rest.len() as u64;
                    return;
                }
            }
        }
    }

    /// Returns the open file, reopening it if it was rotated. After a failure, the open is retried at the
    /// next poll.
    fn open(&mut self) -> io::Result<&mut File> {
        let due = self.checked_at.is_none_or(|checked_at| checked_at.elapsed() >= EXTRA_FILE_POLL);
        if due {
            self.checked_at = Some(Instant::now());
            let is_same = |file: &File| is_same_file(&file.metadata(), &std::fs::metadata(&self.path));
            if !self.file.as_ref().is_some_and(is_same) {
                self.file = None;
                self.file = Some(self.open_as_owner()?);
            }
        }
        self.file.as_mut().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// Opens the file with the owner's file system UID and GID. These IDs affect only this thread and only
    /// file access.
    fn open_as_owner(&self) -> io::Result<File> {
        // Use `O_NONBLOCK`, so that a FIFO without a reader cannot block the logs of all tasks.
        let mut options = File::options();
        options.append(true).create(true).mode(0o640).custom_flags(libc::O_NONBLOCK);
        let Some(owner) = self.owner.as_ref().filter(|_| Uid::effective().is_root()) else {
            return options.open(&self.path);
        };
        let ours = nix::unistd::getgroups()?;
        set_groups(owner.groups.iter().copied())?;
        setfsgid(Gid::from_raw(owner.gid));
        setfsuid(Uid::from_raw(owner.uid));
        let opened = options.open(&self.path);
        setfsuid(Uid::effective());
        setfsgid(Gid::effective());
        set_groups(ours.into_iter().map(Gid::as_raw))?;
        opened
    }
}

fn set_groups(groups: impl Iterator<Item = u32>) -> io::Result<()> {
    let groups: Vec<_> = groups.map(rustix::fs::Gid::from_raw).collect();
    Ok(rustix::thread::set_thread_groups(&groups)?)
}

fn is_same_file(open: &io::Result<Metadata>, at_path: &io::Result<Metadata>) -> bool {
    matches!((open, at_path), (Ok(open), Ok(there)) if (open.dev(), open.ino()) == (there.dev(), there.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extra(path: &std::path::Path, owner: Option<Owner>) -> ExtraWriter {
        ExtraWriter::new(Destinations { file: Some(path.to_owned()), journal: None }, owner)
    }

    #[test]
    fn appends_both_streams_and_recreates_a_rotated_file() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("x.log");
        std::fs::write(&path, "before\n").expect("write file");
        let mut extra = extra(&path, None);
        extra.write(Stream::Stdout, b"out\n");
        extra.write(Stream::Stderr, b"err\n");
        std::fs::rename(&path, dir.path().join("x.log.1")).expect("rename file");
        std::thread::sleep(EXTRA_FILE_POLL);
        extra.write(Stream::Stdout, b"after\n");
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).expect("read file");
        assert_eq!((read("x.log.1"), read("x.log")), ("before\nout\nerr\n".into(), "after\n".into()));
        assert_eq!(extra.dropped(), 0);
    }

    #[test]
    fn unwritable_destination_counts_drops_without_blocking() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let pipe = dir.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("create FIFO");
        for path in [pipe.as_path(), "/dev/full".as_ref(), "/no/such/x.log".as_ref()] {
            let mut extra = extra(path, None);
            extra.write(Stream::Stdout, b"12345");
            extra.write(Stream::Stderr, b"678");
            assert_eq!(extra.dropped(), 8, "{path:?}");
        }
        let (path, _) =
            extra("/no/such/x.log".as_ref(), None).try_open().expect_err("the directory does not exist");
        assert_eq!(path, std::path::Path::new("/no/such/x.log"));
    }

    #[test]
    #[ignore = "needs root"]
    fn file_is_opened_with_task_user_permissions_as_root() {
        assert!(Uid::effective().is_root(), "this test needs root");
        let dir = tempfile::tempdir().expect("create temp dir");
        let set = |mode| {
            use std::os::unix::fs::PermissionsExt;
            std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(mode))
                .expect("set permissions");
        };
        let path = dir.path().join("x.log");
        let nobody = || Some(Owner { uid: 65534, gid: 65534, groups: vec![] });
        set(0o755);
        let mut closed = extra(&path, nobody());
        let (_, error) = closed.try_open().expect_err("only root can write to the directory");
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
        std::fs::write(dir.path().join("y"), "").expect("root credentials are restored");
        set(0o777);
        extra(&path, nobody()).try_open().expect("the directory is world-writable");
        assert_eq!(path.metadata().expect("the file exists").uid(), 65534);
    }
}
