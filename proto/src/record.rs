//! Checksummed records, with which a reader detects a torn or damaged file.
//!
//! ```text
//! length | CRC-32 | body
//! ```
//!
//! Both numbers are little-endian `u32`, and describe only the body.

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    #[error("the file is truncated")]
    Truncated,
    #[error("checksum mismatch")]
    Checksum,
}

/// Returns one record.
#[must_use]
pub fn encode(body: &[u8]) -> Vec<u8> {
    let mut record = Vec::new();
    append(&mut record, body);
    record
}

/// Returns the body of the only record in `bytes`.
///
/// # Errors
/// If the record is incomplete or damaged, or if anything follows it.
pub fn decode(bytes: &[u8]) -> Result<&[u8], Damage> {
    match split_first(bytes)? {
        (body, []) => Ok(body),
        _ => Err(Damage::Checksum),
    }
}

/// Appends a record. The body must be smaller than 4 GiB.
pub fn append(out: &mut Vec<u8>, body: &[u8]) {
    out.extend_from_slice(&(body.len() as u32).to_le_bytes());
    out.extend_from_slice(&crc32fast::hash(body).to_le_bytes());
    out.extend_from_slice(body);
}

/// Returns the body of the first record, and the bytes after that record.
///
/// # Errors
/// If that record is incomplete or damaged.
pub fn split_first(bytes: &[u8]) -> Result<(&[u8], &[u8]), Damage> {
    let (length, rest) = bytes.split_first_chunk::<4>().ok_or(Damage::Truncated)?;
    let (checksum, rest) = rest.split_first_chunk::<4>().ok_or(Damage::Truncated)?;
    let length = u32::from_le_bytes(*length) as usize;
    let (body, rest) = rest.split_at_checked(length).ok_or(Damage::Truncated)?;

    if crc32fast::hash(body) != u32::from_le_bytes(*checksum) {
        return Err(Damage::Checksum);
    }
    Ok((body, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The standard check input of CRC-32. Its checksum is `cbf43926`.
    const BODY: &[u8] = b"123456789";

    #[test]
    fn only_record_must_fill_its_file() {
        assert_eq!(decode(&encode(BODY)), Ok(BODY));
        // A power loss can leave zeros, which begin like an empty record.
        assert_eq!(decode(&[0; 17]), Err(Damage::Checksum));
    }

    #[test]
    fn record_has_a_fixed_layout_and_detects_damage() {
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
