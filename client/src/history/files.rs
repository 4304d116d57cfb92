//! The files of one tier, which is one resolution of the usage history. Each file is named after the Unix time
//! at which it starts, and is a sequence of frames with one period each.
//!
//! A frame is a marker, the length and the CRC-32 of its content, and the content. A reader searches for the marker, so
//! a torn or damaged frame loses only its own period.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use proto::history::Tier;
use proto::wire::v1::UsagePeriod;

const MARKER: &[u8; 4] = b"\xffUH1";
/// A day of the coarse tier reaches this size with about 1,500 tasks.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// A [`UsagePeriod`] whose subjects are not decoded yet. Most queries skip most of them.
#[derive(Message)]
pub(super) struct StoredPeriod {
    #[prost(uint64, tag = "1")]
    pub(super) start: u64,
    #[prost(message, repeated, tag = "2")]
    pub(super) subjects: Vec<StoredSubject>,
}

/// The encoded usage of one subject: the node, a disk, a task or a route.
#[derive(Message)]
pub(super) struct StoredSubject {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) totals: Bytes,
}

#[derive(Debug)]
pub(super) struct Files {
    pub(super) dir: PathBuf,
    pub(super) tier: Tier,
}

impl Files {
    /// Appends a period to the file that covers its start. Removes surplus files before it creates a new one.
    pub(super) fn append(&self, period: &UsagePeriod) -> io::Result<()> {
        let path = self.path(period.start - period.start % self.tier.file);
        if !path.exists() {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            self.remove_surplus(period.start);
        }
        let mut frame = MARKER.to_vec();
        proto::record::append(&mut frame, &period.encode_to_vec());
        let mut file = File::options().append(true).create(true).open(path)?;
        if file.metadata()?.len() + frame.len() as u64 > MAX_FILE_BYTES {
            return Err(io::Error::other("the node has too many tasks and routes"));
        }
        file.write_all(&frame)
    }

    /// Keeps as many files as the tier's retention needs, choosing the closest to `now`, and deletes the
    /// others. Deleting by age would lose everything when the clock jumps ahead.
    fn remove_surplus(&self, now: u64) {
        let mut starts = self.starts();
        starts.sort_by_key(|start| start.abs_diff(now));

        let kept_files = (self.tier.retention / self.tier.file) as usize;
        for start in starts.into_iter().skip(kept_files) {
            // If this fails, the next new file causes another attempt.
            fs::remove_file(self.path(start)).ok();
        }
    }

    /// Returns the path and the present length of each file that overlaps a range.
    pub(super) fn covering(&self, from: u64, to: u64) -> Vec<(PathBuf, u64)> {
        let overlaps = |start: &u64| *start < to && start.saturating_add(self.tier.file) > from;
        let starts = self.starts().into_iter().filter(overlaps);
        starts.filter_map(|start| Some((self.path(start), self.path(start).metadata().ok()?.len()))).collect()
    }

    /// Returns the first second of each file. A directory that is missing or unreadable has none.
    fn starts(&self) -> Vec<u64> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    fn path(&self, start: u64) -> PathBuf {
        self.dir.join(start.to_string())
    }
}

/// Returns the intact periods in the first `length` bytes of a file.
pub(super) fn read(path: &Path, length: u64) -> impl Iterator<Item = StoredPeriod> + use<> {
    let length = length.min(MAX_FILE_BYTES);
    let mut bytes = Vec::with_capacity(length as usize);
    // After an error, the bytes that were read are still useful.
    File::open(path).and_then(|file| file.take(length).read_to_end(&mut bytes)).ok();

    let markers = Vec::from_iter(memchr::memmem::find_iter(&bytes, MARKER));
    let bytes = Bytes::from(bytes);
    markers.into_iter().filter_map(move |at| {
        let (content, _) = proto::record::split_first(&bytes[at + MARKER.len()..]).ok()?;
        StoredPeriod::decode(bytes.slice_ref(content)).ok()
    })
}
