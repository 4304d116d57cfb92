//! Jute, the serialization format of Zookeeper: big-endian numbers and length-prefixed strings.

use bytes::Buf as _;

use crate::discovery::{RegistryError, Result};

#[derive(Debug, Default)]
pub(super) struct Writer(Vec<u8>);

impl Writer {
    pub(super) fn int(&mut self, number: i32) -> &mut Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    pub(super) fn long(&mut self, number: i64) -> &mut Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    pub(super) fn bool(&mut self, value: bool) -> &mut Self {
        self.0.push(u8::from(value));
        self
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.int(bytes.len() as i32).0.extend(bytes);
        self
    }

    pub(super) fn string(&mut self, string: &str) -> &mut Self {
        self.bytes(string.as_bytes())
    }

    pub(super) fn raw(&mut self, other: &Self) -> &mut Self {
        self.0.extend(&other.0);
        self
    }

    /// Returns the message with its length prefix.
    pub(super) fn framed(self) -> Vec<u8> {
        let mut framed = Self::default();
        framed.bytes(&self.0);
        framed.0
    }
}

/// Deserializes a message. Holds the unread bytes.
#[derive(Debug)]
pub(super) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(super) const fn new(message: &'a [u8]) -> Self {
        Self(message)
    }

    pub(super) fn int(&mut self) -> Result<i32> {
        self.0.try_get_i32().map_err(|_| truncated())
    }

    pub(super) fn long(&mut self) -> Result<i64> {
        self.0.try_get_i64().map_err(|_| truncated())
    }

    /// Reads a byte string. A null value, encoded as length -1, is returned as empty.
    pub(super) fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = usize::try_from(self.int()?.max(0)).map_err(|_| truncated())?;
        let (taken, rest) = self.0.split_at_checked(length).ok_or_else(truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    pub(super) fn strings(&mut self) -> Result<Vec<String>> {
        let count = self.int()?.max(0);
        (0..count).map(|_| Ok(String::from_utf8_lossy(self.bytes()?).into_owned())).collect()
    }
}

fn truncated() -> RegistryError {
    RegistryError::Unavailable("invalid response from Zookeeper: truncated message".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_truncated_input() {
        let mut message = Writer::default();
        message.int(-2).long(1 << 40).int(2).string("a").string("ö");
        let framed = message.framed();
        let mut all = Reader::new(&framed);
        let body = all.bytes().expect("frame is complete");
        let mut reader = Reader::new(body);
        assert_eq!((reader.int().ok(), reader.long().ok()), (Some(-2), Some(1 << 40)));
        assert_eq!(reader.strings().ok(), Some(vec!["a".to_owned(), "ö".to_owned()]));
        for length in 0..body.len() {
            let mut reader = Reader::new(&body[..length]);
            let read = reader.int().and_then(|_| reader.long()).and_then(|_| reader.strings());
            assert!(read.is_err(), "{length}");
        }
    }
}
