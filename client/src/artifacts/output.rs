//! Writes files within a size limit, without filling the disk.

use std::fs::File;
use std::io::{self, Write as _};

use client_core::retention::DiskSpace;
use proto::units::show_size;
use ring::digest::Digest;

use super::{Failure, FailureKind};

/// The free space that is left to other tasks, unless it is more than 5% of the disk.
const RESERVED_BYTES: u64 = 256 << 20;

/// Counts the bytes of one download, or of all files of one archive.
pub(super) struct Output<'a> {
    written: u64,
    /// The announced size, or 0.
    expected: u64,
    limit: u64,
    /// The key of the limit in agent.yml.
    setting: &'static str,
    progress: &'a dyn Fn(u64, u64) -> io::Result<()>,
}

impl<'a> Output<'a> {
    pub(super) fn new(
        limit: u64,
        setting: &'static str,
        progress: &'a dyn Fn(u64, u64) -> io::Result<()>,
    ) -> Self {
        Self { written: 0, expected: 0, limit, setting, progress }
    }

    /// Adds an announced size, so that an oversized artifact fails before it is written. `disk` is any file on the
    /// target file system.
    pub(super) fn announce(&mut self, disk: &File, bytes: u64) -> Result<(), Failure> {
        self.expected = self.expected.saturating_add(bytes);
        self.check(disk, bytes)
    }

    pub(super) fn write(&mut self, mut file: &File, bytes: &[u8]) -> Result<(), Failure> {
        self.written += bytes.len() as u64;
        self.check(file, bytes.len() as u64)?;
        Ok(file.write_all(bytes)?)
    }

    fn check(&self, disk: &File, needed: u64) -> Result<(), Failure> {
        if self.written.max(self.expected) > self.limit {
            return Err(exceeded(&show_size(self.limit), self.setting));
        }
        let DiskSpace { free, total } = space(disk)?;
        let reserved = RESERVED_BYTES.min(total / 20);
        if free < reserved.saturating_add(needed) {
            let (free, reserved) = (free >> 20, reserved.div_ceil(1 << 20));
            return Err(FailureKind::Node.with(format!(
                "does not fit on the disk of the agent's data directory: {free} MiB are free, and {reserved} MiB must stay free"
            )));
        }
        Ok((self.progress)(self.written, self.expected)?)
    }
}

pub(super) fn exceeded(limit: &str, setting: &str) -> Failure {
    let message = format!(
        "exceeds the limit of {limit}; if that is expected, raise `artifacts.{setting}` in agent.yml"
    );
    FailureKind::Job.with(message)
}

pub(super) fn space(file: &File) -> io::Result<DiskSpace> {
    let found = rustix::fs::fstatvfs(file)?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    Ok(DiskSpace { free: bytes(found.f_bavail), total: bytes(found.f_blocks) })
}

pub(super) fn hex(digest: Digest) -> String {
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}
