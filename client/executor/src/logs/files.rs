//! Log file names and the rotation policy.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Stream {
    Stdout,
    Stderr,
}

impl Stream {
    /// Both streams, in file descriptor order.
    pub const ALL: [Stream; 2] = [Stream::Stdout, Stream::Stderr];

    pub fn name(self) -> &'static str {
        match self {
            Stream::Stdout => "stdout",
            Stream::Stderr => "stderr",
        }
    }
}

/// The rotation policy, applied to each stream separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// The number of files to keep. At least 1.
    pub files: u32,
    /// The maximum size of one file in bytes. At least 4 KiB.
    pub file_bytes: u64,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy { files: 10, file_bytes: 10 << 20 }
    }
}

impl Policy {
    /// Returns the policy with values below their minimum raised to it.
    pub fn clamped(self) -> Policy {
        Policy { files: self.files.max(1), file_bytes: self.file_bytes.max(4096) }
    }
}

pub fn path(dir: &Path, task: &str, stream: Stream, number: u64) -> PathBuf {
    dir.join(format!("{task}.{}.{number}", stream.name()))
}

#[must_use]
pub fn is_same_file(one: &fs::Metadata, other: &fs::Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// Returns the line that marks a gap of `bytes` bytes in a log file.
pub(super) fn dropped_note(bytes: u64) -> String {
    format!("\n[minijob: {bytes} bytes of output were dropped here because they could not be written]\n")
}

/// Returns the numbers of a stream's existing log files in ascending order.
///
/// # Errors
/// Fails if the directory cannot be read. A missing directory yields an empty list.
pub fn numbers(dir: &Path, task: &str, stream: Stream) -> io::Result<Vec<u64>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let prefix = format!("{task}.{}.", stream.name());
    let mut numbers = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_prefix(&prefix)?.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns up to `bytes` bytes from the end of the newest file. The result is empty if the file was last
/// modified before `since` or cannot be read.
pub fn last_bytes(dir: &Path, task: &str, stream: Stream, since: SystemTime, bytes: usize) -> Vec<u8> {
    let read = || {
        let number = numbers(dir, task, stream)?.last().copied().ok_or(io::ErrorKind::NotFound)?;
        let mut file = fs::File::open(path(dir, task, stream, number))?;
        let meta = file.metadata()?;
        if meta.modified()? < since {
            return Ok(Vec::new());
        }
        file.seek(SeekFrom::Start(meta.len().saturating_sub(bytes as u64)))?;
        let mut last = Vec::new();
        file.take(bytes as u64).read_to_end(&mut last)?;
        Ok::<_, io::Error>(last)
    };
    read().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_only_files_of_the_task_and_stream() {
        let dir = tempfile::tempdir().unwrap();
        for name in
            ["web.stdout.10", "web.stdout.9", "web.stderr.3", "web.stdout.x", "web.b.stdout.1", "b.stdout.4"]
        {
            fs::write(dir.path().join(name), "").unwrap();
        }
        assert_eq!(numbers(dir.path(), "web", Stream::Stdout).unwrap(), [9, 10]);
        assert_eq!(numbers(dir.path(), "none", Stream::Stdout).unwrap(), [] as [u64; 0]);
        assert_eq!(numbers(&dir.path().join("no"), "web", Stream::Stdout).unwrap(), [] as [u64; 0]);
    }
}
