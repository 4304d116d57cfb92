//! Reads a backup and verifies all checksums.

use std::io::Read;

use proto::encoding::decode;
use proto::ids::ClusterEpoch;

use super::{Error, FORMAT, HEADER_BYTES, MAGIC, Meta, checksum};
use crate::blocks::{self, le_u32, read_exact};
use crate::state::{State, read_snapshot};

/// The maximum size of the metadata, so that a corrupt length cannot cause a huge allocation.
const META_BYTES_MAX: u32 = 64 << 10;

/// A fully read and verified backup.
#[derive(Clone, Debug)]
pub struct Backup {
    pub meta: Meta,
    /// The size of the serialized state in bytes.
    pub content_bytes: u64,
    pub state: State,
}

/// Reads a backup to its end and verifies that it is complete, unmodified and has no trailing data.
///
/// # Errors
/// Returns an [`Error`] if reading fails, or if the input is not a backup, is too new, is corrupt or cannot
/// be decoded.
pub fn read<R: Read>(mut from: R) -> Result<Backup, Error> {
    let meta = read_meta(&mut from)?;
    let mut content = blocks::Reader::new(from);
    let state = read_snapshot(&mut content)?;
    // The serialized state is self-delimiting. Read once more to verify the end block that follows it.
    if content.read(&mut [0]).map_err(Error::from_io)? != 0 {
        return Err(Error::Corrupt("unexpected data after the state".to_owned()));
    }
    if state.revision != meta.revision || state.cluster_epoch.unwrap_or(ClusterEpoch(0)) != meta.cluster_epoch
    {
        return Err(Error::Corrupt("the state does not match the header".to_owned()));
    }
    Ok(Backup { meta, content_bytes: content.content_bytes(), state })
}

fn read_meta(from: &mut impl Read) -> Result<Meta, Error> {
    let mut header = [0; HEADER_BYTES];
    // Read the magic bytes separately, to distinguish a short unrelated file from a truncated backup.
    read_exact(from, &mut header[..8]).map_err(Error::Io)?.ok_or(Error::NotABackup)?;
    if &header[..8] != MAGIC {
        return Err(Error::NotABackup);
    }
    let truncated = || Error::Corrupt("the header is truncated".to_owned());
    read_exact(from, &mut header[8..]).map_err(Error::Io)?.ok_or_else(truncated)?;
    let found = le_u32(&header, 8);
    if found > FORMAT {
        return Err(Error::Newer { found });
    }
    let length = le_u32(&header, 12);
    if length > META_BYTES_MAX {
        return Err(Error::Corrupt("the header length is invalid".to_owned()));
    }
    let mut meta = vec![0; length as usize];
    read_exact(from, &mut meta).map_err(Error::Io)?.ok_or_else(truncated)?;
    if checksum(&header, &meta) != le_u32(&header, 16) {
        return Err(Error::Corrupt("the header checksum does not match".to_owned()));
    }
    decode(&meta).map_err(|error| Error::Corrupt(format!("cannot decode the header: {error}")))
}
