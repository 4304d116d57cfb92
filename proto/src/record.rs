//! Checksummed records, with which a reader detects a torn or damaged file.
//!
//! ```text
//! a record that extends to the end of its file:  CRC-32, big-endian | body
//! a record in an append-only file:               length, little-endian | CRC-32, little-endian | body
//! ```
//!
//! The numbers have four bytes each, and the checksum covers only the body.

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    #[error("the file is truncated")]
    Truncated,
    #[error("checksum mismatch")]
    Checksum,
}

/// Returns a record that must be the last part of its file.
#[must_use]
pub fn encode(body: &[u8]) -> Vec<u8> {
    [&crc32fast::hash(body).to_be_bytes()[..], body].concat()
}

/// Returns the body of a record from [`encode`].
///
/// # Errors
/// If the record is damaged. The record has no length, so a truncated body is a [`Damage::Checksum`].
pub fn decode(record: &[u8]) -> Result<&[u8], Damage> {
    let (checksum, body) = record.split_first_chunk::<4>().ok_or(Damage::Truncated)?;
    verify(body, u32::from_be_bytes(*checksum))?;
    Ok(body)
}

/// Appends a record that others may follow. The body must be smaller than 4 GiB.
pub fn append(out: &mut Vec<u8>, body: &[u8]) {
    out.extend_from_slice(&(body.len() as u32).to_le_bytes());
    out.extend_from_slice(&crc32fast::hash(body).to_le_bytes());
    out.extend_from_slice(body);
}

/// Returns the body of the first record from [`append`], and the bytes after that record.
///
/// # Errors
/// If that record is incomplete or damaged.
pub fn split_first(bytes: &[u8]) -> Result<(&[u8], &[u8]), Damage> {
    let (length, rest) = bytes.split_first_chunk::<4>().ok_or(Damage::Truncated)?;
    let (checksum, rest) = rest.split_first_chunk::<4>().ok_or(Damage::Truncated)?;
    let length = u32::from_le_bytes(*length) as usize;
    let (body, rest) = rest.split_at_checked(length).ok_or(Damage::Truncated)?;

    verify(body, u32::from_le_bytes(*checksum))?;
    Ok((body, rest))
}

fn verify(body: &[u8], checksum: u32) -> Result<(), Damage> {
    if crc32fast::hash(body) == checksum { Ok(()) } else { Err(Damage::Checksum) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The standard check input of CRC-32. Its checksum is `cbf43926`.
    const BODY: &[u8] = b"123456789";

    #[test]
    fn last_record_has_a_fixed_layout_and_detects_damage() {
        let record = encode(BODY);
        assert_eq!(record, b"\xcb\xf4\x39\x26123456789");
        assert_eq!(decode(&record), Ok(BODY));

        assert_eq!(decode(&record[..3]), Err(Damage::Truncated));
        assert_eq!(decode(&record[..12]), Err(Damage::Checksum));
    }

    #[test]
    fn appended_record_has_a_fixed_layout_and_detects_damage() {
        let mut bytes = Vec::new();
        append(&mut bytes, BODY);
        assert_eq!(bytes, b"\x09\0\0\0\x26\x39\xf4\xcb123456789");
        for length in 0..bytes.len() {
            assert_eq!(split_first(&bytes[..length]), Err(Damage::Truncated));
        }

        bytes.extend_from_slice(b"next");
        assert_eq!(split_first(&bytes), Ok((BODY, &b"next"[..])));

        bytes[8] ^= 1;
        assert_eq!(split_first(&bytes), Err(Damage::Checksum));
    }
}
