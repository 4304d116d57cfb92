//! Keeps disk space for the log, so that a server keeps working and can send alerts when another program fills its disk.
//!
//! All of this is best effort, because some file systems cannot reserve space.

use std::fs::File;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

/// The space beyond the end of the database. Client writes are refused by then, so it lasts for days.
const LOG_BYTES: u64 = 32 << 20;
/// sled writes a new index file at every start.
const START_BYTES: u64 = 4 << 20;
const START_FILE: &str = "reserve";

/// The blocks belong to the database's own file. A separate file would give them to the other program when it is deleted.
#[derive(Debug)]
pub(super) struct Reserve {
    database: Option<File>,
    /// The length of the file at the last call of [`Self::renew`].
    length: u64,
    end: u64,
}

impl Reserve {
    /// Frees the space that opening the database needs.
    pub(super) fn release(dir: &Path) {
        File::options().write(true).truncate(true).open(dir.with_file_name(START_FILE)).ok();
    }

    pub(super) fn new(dir: &Path) -> Self {
        if let Ok(file) = File::create(dir.with_file_name(START_FILE)) {
            // After a start on a full disk, the new index has taken a part.
            (0..4).find_map(|halvings| {
                fallocate(&file, FallocateFlags::KEEP_SIZE, 0, START_BYTES >> halvings).ok()
            });
        }
        Self { database: File::options().write(true).open(dir.join("db")).ok(), length: 0, end: 0 }
    }

    /// Reserves space again if the file has grown, or if sled has truncated it, which frees the reserve.
    pub(super) fn renew(&mut self) {
        let Some(file) = &self.database else { return };
        let Ok(length) = file.metadata().map(|it| it.len()) else { return };
        if length < std::mem::replace(&mut self.length, length) {
            self.end = 0;
        }

        let end = length + LOG_BYTES;
        if end > self.end + LOG_BYTES / 4 && fallocate(file, FallocateFlags::KEEP_SIZE, 0, end).is_ok() {
            self.end = end;
        }
    }
}
