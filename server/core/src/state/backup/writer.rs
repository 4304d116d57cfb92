//! Writes a backup.

use std::io::{self, Write};

use proto::encoding::encode;

use super::{FORMAT, HEADER_BYTES, MAGIC, Meta, checksum};
use crate::blocks;
use crate::state::{State, write_snapshot};

/// Writes a complete backup of `state` and returns the writer.
///
/// # Errors
/// Returns any error from `out`.
pub fn write<W: Write>(state: &State, meta: &Meta, mut out: W) -> io::Result<W> {
    // A staged restore upload is not part of a backup.
    let state = State { staging: None, ..state.clone() };
    let meta = encode(meta);
    out.write_all(&header(&meta))?;
    out.write_all(&meta)?;
    let mut content = blocks::Writer::new(out);
    write_snapshot(&state, &mut content)?;
    content.finish().map(|(out, _)| out)
}

fn header(meta: &[u8]) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(MAGIC);
    header[8..12].copy_from_slice(&FORMAT.to_le_bytes());
    header[12..16].copy_from_slice(&(meta.len() as u32).to_le_bytes());
    let crc = checksum(&header, meta);
    header[16..].copy_from_slice(&crc.to_le_bytes());
    header
}
