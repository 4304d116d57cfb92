//! The snapshot file format. Files are written atomically and verified when they are read.
//!
//! ```text
//! 0   magic       8 bytes "mjSNAP\r\n"
//! 8   format      u32
//! 12  length      u64   of the content
//! 20  meta length u32
//! 24  meta crc32  u32   of bytes 8 to 24 and the metadata
//! 28  metadata, opaque here
//! ..  blocks (`core/blocks.rs`)
//! ```
//!
//! Numbers are little-endian. The file is written under a temporary name, synced and renamed, and then its
//! directory is synced.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use server_core::blocks::{self, le_u32, read_exact};

use crate::raft::storage::durable;

/// The format version that is written, and the highest that can be read.
pub const FORMAT: u32 = 1;

const MAGIC: &[u8; 8] = b"mjSNAP\r\n";
const HEADER_BYTES: usize = 28;

/// Maximum metadata size. Keeps a corrupt length from causing a huge allocation.
const META_BYTES_MAX: u32 = 16 << 20;

/// An error writing or reading a snapshot file.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("cannot {action} the snapshot {}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The file was written by a later release.
    #[error(
        "the snapshot {} was written by a newer minijob: format {found}, this binary reads up to {FORMAT}",
        path.display()
    )]
    Newer {
        path: PathBuf,
        /// The format version of the file.
        found: u32,
    },
    /// The file is corrupt.
    #[error("the snapshot {} is damaged: {reason}", path.display())]
    Damaged {
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
}

/// Writes a snapshot to `path` atomically and durably. Returns its size in bytes.
///
/// # Errors
///
/// [`Error::Io`]. No partial file is left at `path`.
pub fn write(
    path: &Path,
    meta: &[u8],
    content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<u64, Error> {
    let temporary = path.with_extension("tmp");
    let result = write_temporary(&temporary, meta, content).and_then(|size| {
        std::fs::rename(&temporary, path)?;
        durable::sync_parent(path)?;
        Ok(size)
    });
    result.map_err(|source| {
        // Remove the temporary file to free disk space, and report the original error.
        std::fs::remove_file(&temporary).ok();
        Error::Io { action: "write", path: path.to_path_buf(), source }
    })
}

fn write_temporary(
    path: &Path,
    meta: &[u8],
    content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<u64> {
    let mut out = BufWriter::new(File::create(path)?);
    out.write_all(&header(0, meta)?)?;
    out.write_all(meta)?;
    let mut blocks = blocks::Writer::new(out);
    content(&mut blocks)?;
    let (out, length) = blocks.finish()?;
    let mut file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
    let size = file.stream_position()?;
    file.seek(SeekFrom::Start(0))?;
    file.write_all(&header(length, meta)?)?;
    file.sync_all()?;
    Ok(size)
}

fn header(length: u64, meta: &[u8]) -> io::Result<[u8; HEADER_BYTES]> {
    let meta_len = u32::try_from(meta.len()).ok().filter(|len| *len <= META_BYTES_MAX);
    let meta_len = meta_len.ok_or_else(|| io::Error::other("the snapshot metadata is too large"))?;
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(MAGIC);
    header[8..12].copy_from_slice(&FORMAT.to_le_bytes());
    header[12..20].copy_from_slice(&length.to_le_bytes());
    header[20..24].copy_from_slice(&meta_len.to_le_bytes());
    let crc = meta_checksum(&header, meta);
    header[24..].copy_from_slice(&crc.to_le_bytes());
    Ok(header)
}

fn meta_checksum(header: &[u8; HEADER_BYTES], meta: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&header[8..24]);
    hasher.update(meta);
    hasher.finalize()
}

/// Reads the content of a snapshot. Fails at the first corrupt block.
#[derive(Debug)]
pub struct Reader {
    path: PathBuf,
    meta: Vec<u8>,
    /// The content length according to the header.
    length: u64,
    blocks: blocks::Reader<BufReader<File>>,
}

impl Reader {
    /// Opens a snapshot and reads its metadata.
    ///
    /// # Errors
    ///
    /// [`Error::Newer`] for a newer format, [`Error::Damaged`] for an invalid header, or [`Error::Io`].
    pub fn open(path: &Path) -> Result<Self, Error> {
        let io = |source| Error::Io { action: "open", path: path.to_path_buf(), source };
        let damaged = |reason: &str| Error::Damaged { path: path.to_path_buf(), reason: reason.into() };
        let mut file = BufReader::new(File::open(path).map_err(io)?);
        let mut header = [0; HEADER_BYTES];
        read_exact(&mut file, &mut header).map_err(io)?.ok_or_else(|| damaged("the header is truncated"))?;
        if &header[..8] != MAGIC {
            return Err(damaged("not a minijob snapshot"));
        }
        let found = le_u32(&header, 8);
        if found > FORMAT {
            return Err(Error::Newer { path: path.to_path_buf(), found });
        }
        let meta_len = le_u32(&header, 20);
        if meta_len > META_BYTES_MAX {
            return Err(damaged("the header has an invalid metadata length"));
        }
        let mut meta = vec![0; meta_len as usize];
        read_exact(&mut file, &mut meta).map_err(io)?.ok_or_else(|| damaged("the header is truncated"))?;
        if meta_checksum(&header, &meta) != le_u32(&header, 24) {
            return Err(damaged("header checksum mismatch"));
        }
        let length = u64::from(le_u32(&header, 12)) | u64::from(le_u32(&header, 16)) << 32;
        Ok(Reader { path: path.to_path_buf(), meta, length, blocks: blocks::Reader::new(file) })
    }

    /// Returns the metadata that was passed to `write`.
    pub fn meta(&self) -> &[u8] {
        &self.meta
    }

    /// Returns the content length in bytes.
    pub fn content_bytes(&self) -> u64 {
        self.length
    }

    /// Reads and verifies the remaining blocks. Returns the number of content bytes that were left.
    ///
    /// # Errors
    ///
    /// [`Error::Damaged`] for a corrupt block, or [`Error::Io`].
    pub fn drain(&mut self) -> Result<u64, Error> {
        io::copy(self, &mut io::sink()).map_err(|source| match source.kind() {
            io::ErrorKind::InvalidData => {
                Error::Damaged { path: self.path.clone(), reason: source.to_string() }
            }
            _ => Error::Io { action: "read", path: self.path.clone(), source },
        })
    }
}

impl Read for Reader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let taken = self.blocks.read(out)?;
        if taken == 0 && !out.is_empty() && self.blocks.content_bytes() != self.length {
            let reason = "the content length does not match the header";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(taken)
    }
}

#[cfg(test)]
mod tests;
