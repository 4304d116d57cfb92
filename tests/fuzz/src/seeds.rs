//! Seed corpora and inputs that contain several messages.

use std::path::Path;

/// Writes the seeds to the directory in `MINIJOB_FUZZ_SEEDS`, if that variable is set. Repeated calls write
/// the same files.
///
/// # Panics
/// If the directory is not writable.
pub fn seed(make: impl FnOnce() -> Vec<Vec<u8>>) {
    let Some(dir) = std::env::var_os("MINIJOB_FUZZ_SEEDS") else { return };
    for (number, bytes) in make().into_iter().enumerate() {
        std::fs::write(Path::new(&dir).join(format!("seed-{number:02}")), bytes)
            .expect("seeds can be written");
    }
}

/// Splits an input into messages, each with a two-byte little-endian length prefix. A truncated last message
/// is returned as is.
pub fn parts(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = input.split_first_chunk::<2>()?;
        let (part, rest) = rest.split_at(usize::from(u16::from_le_bytes(*length)).min(rest.len()));
        input = rest;
        Some(part)
    })
}

/// Joins messages into one input.
///
/// # Panics
/// If a message is longer than 65,535 bytes.
pub fn join<B: AsRef<[u8]>>(parts: impl IntoIterator<Item = B>) -> Vec<u8> {
    let mut input = Vec::new();
    for part in parts {
        let part = part.as_ref();
        input.extend(u16::try_from(part.len()).expect("seeds are small").to_le_bytes());
        input.extend(part);
    }
    input
}
