//! Divides a byte stream into messages. A frame is the length of a message, followed by the message.
//!
//! Pure crates depend on this one, so it cannot use an async runtime. An async reader reads
//! [`Framing::prefix_bytes`] itself, and passes them to [`Framing::body_bytes`].

use std::io::{self, Read};

/// The size of the largest [`Prefix`].
pub const MAX_PREFIX_BYTES: usize = 4;

/// The encoding of the length. It does not count its own bytes.
#[derive(Clone, Copy, Debug)]
pub enum Prefix {
    U16BigEndian,
    U32BigEndian,
    U32LittleEndian,
}

/// The frames of one protocol.
#[derive(Clone, Copy, Debug)]
pub struct Framing {
    prefix: Prefix,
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
    pub const fn new(prefix: Prefix, max_body_bytes: usize) -> Self {
        let largest = match prefix {
            Prefix::U16BigEndian => u16::MAX as usize,
            Prefix::U32BigEndian | Prefix::U32LittleEndian => u32::MAX as usize,
        };
        assert!(max_body_bytes <= largest, "the prefix is too short for the limit");
        Self { prefix, max_body_bytes }
    }

    #[must_use]
    pub const fn prefix_bytes(self) -> usize {
        match self.prefix {
            Prefix::U16BigEndian => 2,
            Prefix::U32BigEndian | Prefix::U32LittleEndian => 4,
        }
    }

    /// Appends `body` to `out` as one frame.
    ///
    /// # Errors
    /// If the body exceeds the limit. `out` is then unchanged.
    pub fn append(self, out: &mut Vec<u8>, body: &[u8]) -> Result<(), TooLong> {
        let length = self.check(body.len())?;

        out.reserve(self.prefix_bytes() + length);
        match self.prefix {
            Prefix::U16BigEndian => out.extend_from_slice(&(length as u16).to_be_bytes()),
            Prefix::U32BigEndian => out.extend_from_slice(&(length as u32).to_be_bytes()),
            Prefix::U32LittleEndian => out.extend_from_slice(&(length as u32).to_le_bytes()),
        }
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

    /// Decodes a prefix. Only its first [`Self::prefix_bytes`] count.
    ///
    /// # Errors
    /// If the length exceeds the limit.
    pub fn body_bytes(self, prefix: [u8; MAX_PREFIX_BYTES]) -> Result<usize, TooLong> {
        self.check(match self.prefix {
            Prefix::U16BigEndian => usize::from(u16::from_be_bytes([prefix[0], prefix[1]])),
            Prefix::U32BigEndian => u32::from_be_bytes(prefix) as usize,
            Prefix::U32LittleEndian => u32::from_le_bytes(prefix) as usize,
        })
    }

    /// Removes the first frame from `buffer`, and returns its body. Returns `None`, and removes nothing, if the
    /// frame is incomplete.
    ///
    /// # Errors
    /// As soon as the prefix exceeds the limit.
    pub fn take(self, buffer: &mut bytes::BytesMut) -> Result<Option<bytes::BytesMut>, TooLong> {
        let prefix_bytes = self.prefix_bytes();
        let Some(start) = buffer.get(..prefix_bytes) else { return Ok(None) };
        let mut prefix = [0; MAX_PREFIX_BYTES];
        prefix[..prefix_bytes].copy_from_slice(start);

        let body_bytes = self.body_bytes(prefix)?;
        if buffer.len() < prefix_bytes + body_bytes {
            return Ok(None);
        }
        bytes::Buf::advance(buffer, prefix_bytes);
        Ok(Some(buffer.split_to(body_bytes)))
    }

    /// Reads one frame and nothing beyond it, and returns its body.
    ///
    /// # Errors
    /// If the reader fails or ends, or if the length exceeds the limit.
    pub fn read(self, from: &mut impl Read) -> io::Result<Vec<u8>> {
        let mut prefix = [0; MAX_PREFIX_BYTES];
        from.read_exact(&mut prefix[..self.prefix_bytes()])?;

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
    use bytes::BytesMut;

    use super::*;

    const FRAMES: [(Prefix, &[u8]); 3] = [
        (Prefix::U16BigEndian, b"\0\x03abc"),
        (Prefix::U32BigEndian, b"\0\0\0\x03abc"),
        (Prefix::U32LittleEndian, b"\x03\0\0\0abc"),
    ];

    #[test]
    fn readers_consume_exactly_one_complete_frame() {
        for (prefix, frame) in FRAMES {
            let framing = Framing::new(prefix, 3);
            assert_eq!(framing.encode(b"abc").unwrap(), frame);

            let stream = [frame, &b"next"[..]].concat();
            let mut reader = stream.as_slice();
            assert_eq!(framing.read(&mut reader).unwrap(), b"abc");
            assert_eq!(reader, b"next");

            let mut buffer = BytesMut::new();
            for byte in frame {
                assert_eq!(framing.take(&mut buffer), Ok(None));
                buffer.extend_from_slice(&[*byte]);
            }
            assert_eq!(framing.take(&mut buffer), Ok(Some(BytesMut::from("abc"))));
            assert!(buffer.is_empty());
        }
    }

    #[test]
    fn limit_applies_to_writers_and_readers() {
        for (prefix, mut frame) in FRAMES {
            let framing = Framing::new(prefix, 2);
            let too_long = TooLong { bytes: 3, limit: 2 };

            assert_eq!(framing.append(&mut Vec::new(), b"abc"), Err(too_long));
            assert_eq!(framing.take(&mut BytesMut::from(frame)), Err(too_long));
            assert!(framing.read(&mut frame).is_err());
        }
    }
}
