//! The protocol that makes a directory on one node equal to a directory on another, in several passes.
//!
//! A pass skips the files that have not changed since the previous one. Of a large file, it sends only the blocks whose
//! checksums differ. `docs/design/volumes.md` explains why no change is missed.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt as _;

use proto::encoding;
use proto::framing::Framing;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::tree::{BLOCK, Entry, Kind, Root, Writer, at, is_sparse, read_block, write_block};

const MAX_MESSAGE_BYTES: usize = 4 << 20;
const FRAMING: Framing = Framing::new(MAX_MESSAGE_BYTES);
/// The number of blocks that one request compares. Their checksums must fit into the connection's buffers, or
/// both nodes could block in a write at the same time.
const WINDOW: usize = 256;
/// The maximum size of `Sender::settled`, which limits the memory to 36 MiB. Further files are read in each
/// pass.
const MAX_SETTLED: usize = 1_800_000;

/// The first half of a BLAKE3 hash, or `None` for a block in a hole.
type Checksum = Option<[u8; 16]>;

#[derive(Debug, Serialize, Deserialize)]
enum TreeMessage {
    /// For a regular file, [`FileMessage`]s follow.
    Entry(Entry),
    /// The receiver keeps the file with this path from the previous pass.
    Unchanged(OsString),
    End,
}

#[derive(Debug, Serialize, Deserialize)]
enum FileMessage {
    /// Asks for the checksums of a window of blocks.
    Compare {
        offset: u64,
    },
    /// The bytes of the block follow.
    Block {
        offset: u64,
        is_sparse: bool,
        checksum: Checksum,
    },
    End,
}

/// The sending side for one volume.
#[derive(Default)]
pub(super) struct Sender {
    /// The fingerprints of the files that the next pass may skip. The receiver has these files, and any later
    /// change alters their `ctime`, and thus their fingerprint.
    settled: HashSet<u64>,
    hasher: RandomState,
}

#[derive(Clone, Copy)]
pub(super) struct PassOptions<'c> {
    /// No pass follows, so later changes need not be detectable.
    pub(super) is_last: bool,
    pub(super) cancel: &'c CancellationToken,
}

impl Sender {
    /// Runs one pass. `progress` receives the length of each block that was read.
    pub(super) fn send(
        &mut self,
        root: &Root,
        link: &mut (impl Read + Write),
        options: PassOptions<'_>,
        progress: &mut impl FnMut(usize),
    ) -> io::Result<()> {
        let inode = root.inode()?;
        let started_seconds = (proto::time::now().0 / 1000).cast_signed();
        if !options.is_last {
            // A write through `mmap` updates the file's times only if the page is clean.
            inode.sync_file_system()?;
        }

        // The sync has not cleaned the pages of tmpfs, or those of a file system that is mounted below the root.
        let has_writeback =
            rustix::fs::statfs(inode.path())?.f_type != libc::TMPFS_MAGIC as rustix::fs::FsWord;
        let synced_device = inode.metadata()?.dev();
        let settled_before = std::mem::take(&mut self.settled);
        let mut buffer = vec![0; BLOCK];

        root.walk(options.cancel, |entry, inode, meta| {
            let Kind::File(_) = entry.kind else { return send(link, &TreeMessage::Entry(entry)) };
            let fingerprint =
                self.hasher.hash_one((&entry.path, meta.ino(), meta.len(), meta.ctime(), meta.ctime_nsec()));

            let is_synced = has_writeback && meta.dev() == synced_device;
            // Two changes within one tick of the file system's clock have the same time.
            let is_old = meta.ctime() + 1 < started_seconds;
            if is_synced && is_old && self.settled.len() < MAX_SETTLED {
                self.settled.insert(fingerprint);
            }

            if settled_before.contains(&fingerprint) {
                return send(link, &TreeMessage::Unchanged(entry.path));
            }
            send(link, &TreeMessage::Entry(entry))?;
            send_file(&File::open(inode.path())?, meta, link, &mut buffer, progress)
        })?;
        send(link, &TreeMessage::End)
    }
}

/// Sends the blocks of a file that differ from the receiver's. A file of one block is always sent.
fn send_file(
    file: &File,
    meta: &Metadata,
    link: &mut (impl Read + Write),
    buffer: &mut [u8],
    progress: &mut impl FnMut(usize),
) -> io::Result<()> {
    // Sending a small file costs less than the round trip of a comparison.
    let compares = meta.len() > BLOCK as u64;
    for (number, offset) in (0..meta.len()).step_by(BLOCK).enumerate() {
        if compares && number % WINDOW == 0 {
            send(link, &FileMessage::Compare { offset })?;
            link.flush()?;
        }

        let block = block_at(buffer, offset, meta.len());
        let own = read_checksum(file, offset, block)?;
        let is_hole = own.is_none();
        progress(if is_hole { 0 } else { block.len() });
        if compares && receive::<Checksum>(link)? == own {
            continue;
        }

        if is_hole {
            // Nothing was read, so the buffer still has an earlier block.
            block.fill(0);
        }
        let checksum = own.or_else(|| checksum(block));
        send(link, &FileMessage::Block { offset, is_sparse: is_sparse(meta), checksum })?;
        link.write_all(block)?;
    }
    send(link, &FileMessage::End)
}

/// Receives one pass, and deletes the files that the sender has not named.
pub(super) fn receive_tree(
    root: &Root,
    link: &mut (impl Read + Write),
    missing_grant: Option<&str>,
) -> io::Result<()> {
    let mut writer = Writer::mirroring(root);
    let mut buffer = vec![0; BLOCK];

    loop {
        match receive(link)? {
            TreeMessage::Entry(entry) => {
                let context = at(entry.path.clone());
                entry.check_allowed(missing_grant).map_err(&context)?;
                writer.put(entry, |file| receive_file(file, link, &mut buffer)).map_err(context)?;
            }
            TreeMessage::Unchanged(path) => {
                writer.keep(&path)?;
            }
            TreeMessage::End => return writer.finish(),
        }
    }
}

/// Answers the sender's requests for checksums, and writes its blocks. `file` already has its final length.
fn receive_file(file: &File, link: &mut (impl Read + Write), buffer: &mut [u8]) -> io::Result<()> {
    let size = file.metadata()?.len();
    loop {
        match receive(link)? {
            FileMessage::Compare { offset } => {
                for offset in (offset..size).step_by(BLOCK).take(WINDOW) {
                    let own = read_checksum(file, offset, block_at(buffer, offset, size))?;
                    send(link, &own)?;
                    if own.is_some() {
                        // Send the checksum at once, so that both nodes read their disks in parallel.
                        link.flush()?;
                    }
                }
                link.flush()?;
            }
            FileMessage::Block { offset, is_sparse, checksum: expected } => {
                let block = block_at(buffer, offset, size);
                link.read_exact(block)?;
                if checksum(block) != expected {
                    return Err(io::Error::other(format!("the block at byte {offset} has a wrong checksum")));
                }
                write_block(file, offset, block, is_sparse)?;
            }
            FileMessage::End => return Ok(()),
        }
    }
}

/// Returns a hash of the names, types, sizes and attributes of all files.
pub(super) fn digest(root: &Root, cancel: &CancellationToken) -> io::Result<[u8; 32]> {
    let mut hasher = blake3::Hasher::new();
    root.walk(cancel, |mut entry, _, _| {
        // Some file systems store only seconds.
        let (seconds, _) = entry.modified;
        entry.modified = (seconds, 0);
        hasher.update(&encoding::encode(&entry));
        Ok(())
    })?;
    Ok(hasher.finalize().into())
}

/// Shortens `buffer` to the length of the block at `offset` in a file of `size` bytes.
fn block_at(buffer: &mut [u8], offset: u64, size: u64) -> &mut [u8] {
    &mut buffer[..size.saturating_sub(offset).min(BLOCK as u64) as usize]
}

/// Reads a block into `block`, and returns its checksum. For a hole, `block` stays unchanged.
fn read_checksum(file: &File, offset: u64, block: &mut [u8]) -> io::Result<Checksum> {
    let has_data = read_block(file, offset, block)?;
    Ok(if has_data { checksum(block) } else { None })
}

fn checksum(block: &[u8]) -> Checksum {
    blake3::hash(block).as_bytes().first_chunk().copied()
}

/// Writes a message with its length, and does not flush.
pub(super) fn send(link: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    link.write_all(&FRAMING.encode(&encoding::encode(message))?)
}

pub(super) fn receive<T: DeserializeOwned>(link: &mut impl Read) -> io::Result<T> {
    let body = FRAMING.read(link)?;
    encoding::decode(&body).map_err(io::Error::other)
}
