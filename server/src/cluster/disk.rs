//! Room on the disk: a server that ran out of it could not even say so.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use proto::error::{Error, Kind};
use server_core::membership::leadership_transfer::{FREE_DISK_BYTES, takes_writes};

use crate::raft::free_bytes;

/// How long the file system's last answer does for writes: asking it for each of thousands a second takes longer than writing some
/// of them, and meanwhile no disk fills by what writes must leave free.
const KNOWN_FOR: Duration = Duration::from_millis(50);

/// The file system of the data directory.
#[derive(Debug)]
pub(super) struct Disk {
    path: PathBuf,
    known: Mutex<Option<Known>>,
}

/// What the file system said, and when.
#[derive(Clone, Copy, Debug)]
struct Known {
    asked: Instant,
    free: Option<u64>,
}

impl Disk {
    pub(super) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), known: Mutex::default() }
    }

    /// Returns how many bytes are free; none: the file system does not say.
    pub(super) fn free(&self) -> Option<u64> {
        free_bytes(&self.path)
    }

    /// As [`Disk::free`], as it was a moment ago.
    fn lately_free(&self) -> Option<u64> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        match *known {
            Some(Known { asked, free }) if asked.elapsed() < KNOWN_FOR => free,
            _ => {
                let free = self.free();
                *known = Some(Known { asked: Instant::now(), free });
                free
            }
        }
    }

    /// Returns whether clients may write. The servers' own commands go on: they stop what fills the disk.
    ///
    /// # Errors
    /// `unavailable`, with how much is free. A file system that does not answer refuses nothing.
    pub(super) fn accepts_writes(&self) -> Result<(), Error> {
        match self.lately_free() {
            Some(free) if !takes_writes(Some(free)) => {
                let message = format!(
                    "the server has {} MiB of free disk and takes no writes below {} MiB",
                    free >> 20,
                    FREE_DISK_BYTES >> 20
                );
                Err(Error::new(Kind::Unavailable, message)
                    .hint(format!("make room on {}", self.path.display())))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_without_room_refuses_writes_and_an_unknown_one_does_not() {
        assert!(free_bytes(Path::new("/")).is_some());
        assert!(Disk::new(Path::new("/no/such/place")).accepts_writes().is_ok());
        // A file system of the kernel's own has no room at all.
        let refused = Disk::new(Path::new("/proc")).accepts_writes().expect_err("no room");
        assert_eq!(refused.kind, Kind::Unavailable);
        assert!(refused.message.contains("takes no writes below 512 MiB"), "{}", refused.message);
    }
}
