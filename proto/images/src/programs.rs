//! Finds the architecture of an image's programs.
//!
//! The configuration does not prove it: buildx writes the requested platform there, whatever `FROM --platform` says.

use std::io::{self, Read};

use flate2::read::MultiGzDecoder;
use proto::images::Digest;

use crate::blob::Source;

/// The bytes of an ELF header up to the end of `e_machine`.
const HEADER_BYTES: usize = 20;
const EXECUTABLE: u32 = 0o111;

/// Returns the architecture of the programs in `layers`, if none of them has the `expected` one. It stops at the
/// first matching program, so it reads little of a correct image.
///
/// # Errors
/// If a layer cannot be read.
pub fn foreign_architecture(
    image: &mut dyn Source,
    layers: &[Digest],
    expected: &str,
) -> io::Result<Option<&'static str>> {
    let mut foreign = None;
    for layer in layers {
        let mut archive = tar::Archive::new(MultiGzDecoder::new(image.open(layer)?));

        for entry in archive.entries()? {
            let entry = entry?;
            if entry.header().mode()? & EXECUTABLE == 0 {
                continue;
            }

            let found = architecture_of(entry);
            if found == Some(expected) {
                return Ok(None);
            }
            foreign = foreign.or(found);
        }
    }
    Ok(foreign)
}

/// Knows only the architectures that nodes can have. Their numbers are in `elf.h`.
fn architecture_of(mut file: impl Read) -> Option<&'static str> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact(&mut header).ok()?;

    match header.strip_prefix(b"\x7fELF")? {
        [.., 62, 0] => Some("amd64"),
        [.., 183, 0] => Some("arm64"),
        _ => None,
    }
}
