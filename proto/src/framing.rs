//! Divides a byte stream into messages. A frame is the length of a message as a little-endian `u32`, followed by the message.
//!
//! Pure crates depend on this one, so it cannot use an async runtime. An async reader reads the prefix itself, and
//! passes it to [`Framing::body_bytes`].

use std::io::{self, Read};

use bytes::{Buf as _, BytesMut};

/// The size of the length, which does not count its own bytes.
pub const PREFIX_BYTES: usize = 4;

/// The frames of one protocol.
#[derive(Clone, Copy, Debug)]
pub struct Framing {
    max_body_bytes: usize,
}

/// A message exceeds the limit of its protocol. A reader must then close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a message of {bytes} bytes is too long (limit {limit})")]
pub struct TooLong {
    pub bytes: usize,
    pub limit: usize,
}

impl Framing {
    /// # Panics
    /// If the prefix cannot hold `max_body_bytes`. For a constant, that is a compile error.
    #[must_use]
    pub const fn new(max_body_bytes: usize) -> Self {
        assert!(max_body_bytes <= u32::MAX as usize, "the prefix is too short for the limit");
        Self { max_body_bytes }
    }

    /// Appends `body` to `out` as one frame.
    ///
    /// # Errors
    /// If the body exceeds the limit. `out` is then unchanged.
    pub fn append(self, out: &mut Vec<u8>, body: &[u8]) -> Result<(), TooLong> {
        let length = self.check(body.len())?;

        out.reserve(PREFIX_BYTES + length);
        out.extend_from_slice(&(length as u32).to_le_bytes());
        out.extend_from_slice(body);
        Ok(())
    }

    /// Returns `body` as one frame.
    ///
    /// # Errors
    /// If the body exceeds the limit.
    pub fn encode(self, body: &[u8]) -> io::Result<Vec<u8>> {
        let mut frame = Vec::new();
        self.append(&mut frame, body).map_err(io::Error::other)?;
        Ok(frame)
    }

    /// Decodes a prefix.
    ///
    /// # Errors
    /// If the length exceeds the limit.
    pub fn body_bytes(self, prefix: [u8; PREFIX_BYTES]) -> Result<usize, TooLong> {
        self.check(u32::from_le_bytes(prefix) as usize)
    }

    /// Removes the first frame from `buffer`, and returns its body. Returns `None`, and removes nothing, if the
    /// frame is incomplete.
    ///
    /// # Errors
    /// As soon as the prefix exceeds the limit.
    pub fn take(self, buffer: &mut BytesMut) -> Result<Option<BytesMut>, TooLong> {
        let Some(prefix) = buffer.first_chunk() else { return Ok(None) };
        let body_bytes = self.body_bytes(*prefix)?;
        if buffer.len() < PREFIX_BYTES + body_bytes {
            return Ok(None);
        }

        buffer.advance(PREFIX_BYTES);
        Ok(Some(buffer.split_to(body_bytes)))
    }

    /// Reads one frame and nothing beyond it, and returns its body.
    ///
    /// # Errors
    /// If the reader fails or ends, or if the length exceeds the limit.
    pub fn read(self, from: &mut impl Read) -> io::Result<Vec<u8>> {
        let mut prefix = [0; PREFIX_BYTES];
        from.read_exact(&mut prefix)?;

        let mut body = vec![0; self.body_bytes(prefix).map_err(io::Error::other)?];
        from.read_exact(&mut body)?;
        Ok(body)
    }

    fn check(self, bytes: usize) -> Result<usize, TooLong> {
        if bytes > self.max_body_bytes {
            return Err(TooLong { bytes, limit: self.max_body_bytes });
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAME: &[u8] = b"\x03\0\0\0abc";

    #[test]
    fn readers_consume_exactly_one_complete_frame() {
        let framing = Framing::new(3);
        assert_eq!(framing.encode(b"abc").unwrap(), FRAME);

        let stream = [FRAME, &b"next"[..]].concat();
        let mut reader = stream.as_slice();
        assert_eq!(framing.read(&mut reader).unwrap(), b"abc");
        assert_eq!(reader, b"next");

        let mut buffer = BytesMut::new();
        for byte in FRAME {
            assert_eq!(framing.take(&mut buffer), Ok(None));
            buffer.extend_from_slice(&[*byte]);
        }
        assert_eq!(framing.take(&mut buffer), Ok(Some(BytesMut::from("abc"))));
        assert!(buffer.is_empty());
    }

    #[test]
    fn limit_applies_to_writers_and_readers() {
        let framing = Framing::new(2);
        let too_long = TooLong { bytes: 3, limit: 2 };

        assert_eq!(framing.append(&mut Vec::new(), b"abc"), Err(too_long));
        assert_eq!(framing.take(&mut BytesMut::from(FRAME)), Err(too_long));
        assert!(framing.read(&mut io::Cursor::new(FRAME)).is_err());
    }
}
