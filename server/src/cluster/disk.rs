//! Rejects client writes when disk space is low, before the Raft log runs out of space.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proto::error::Error;
use server_core::membership::leadership_transfer::{FREE_DISK_BYTES, accepts_writes};

use crate::raft::free_bytes;

/// How long a free-space reading is reused. Querying the file system for every write is too slow, and the
/// reserve cannot fill up in this time.
const CACHE_TTL: Duration = Duration::from_millis(50);

/// The file system of the data directory.
#[derive(Debug)]
pub(super) struct Disk {
    path: PathBuf,
    /// The time and the result of the last call of [`Disk::free`].
    cached: Mutex<Option<(Instant, Option<u64>)>>,
}

impl Disk {
    pub(super) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), cached: Mutex::default() }
    }

    /// Returns the free bytes, or `None` if the file system cannot be queried.
    pub(super) fn free(&self) -> Option<u64> {
        free_bytes(&self.path)
    }

    /// Like [`Disk::free`], but cached for `CACHE_TTL`.
    fn cached_free(&self) -> Option<u64> {
        let mut cached = self.cached.lock();
        cached.take_if(|(taken_at, _)| taken_at.elapsed() >= CACHE_TTL);
        cached.get_or_insert_with(|| (Instant::now(), self.free())).1
    }

    /// Checks that there is enough free space for client writes. Internal commands are exempt, because they
    /// can stop the tasks that fill the disk.
    ///
    /// # Errors
    /// `unavailable` if free space is below the limit. Unknown free space is not an error.
    pub(super) fn accepts_writes(&self) -> Result<(), Error> {
        let Some(free) = self.cached_free().filter(|free| !accepts_writes(Some(*free))) else {
            return Ok(());
        };
        let message = format!(
            "the server has only {} MiB of free disk space and rejects writes below {} MiB",
            free >> 20,
            FREE_DISK_BYTES >> 20
        );
        Err(Error::unavailable(message).hint(format!("free up space in {}", self.path.display())))
    }
}

#[cfg(test)]
mod tests {
    use proto::error::Kind;

    use super::*;

    #[test]
    fn full_disk_rejects_writes_and_unknown_disk_does_not() {
        assert!(free_bytes(Path::new("/")).is_some());
        assert!(Disk::new(Path::new("/no/such/place")).accepts_writes().is_ok());
        // `/proc` reports zero free bytes.
        let refused = Disk::new(Path::new("/proc")).accepts_writes().expect_err("no free space");
        assert_eq!(refused.kind, Kind::Unavailable);
        assert!(refused.message.contains("rejects writes below 512 MiB"), "{}", refused.message);
    }
}
