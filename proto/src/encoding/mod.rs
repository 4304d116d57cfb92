//! The binary encoding of jobs, commands and snapshots: MessagePack with field names, derived with serde.
//!
//! Equal values have equal bytes, because the encoded types use only ordered collections. A reader ignores
//! unknown fields. A new field therefore needs a default, and renaming a field or a variant changes the format.
//! IDs and timestamps are numbers in this encoding, and text in JSON.
//!
//! Decoding checks only the types. Its time and memory are proportional to the size of the input.

mod decoder;
#[cfg(test)]
mod tests;
mod tokens;

use std::io::{self, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::decoder::Decoder;
use self::tokens::Source;

/// The input is unreadable, truncated or not of the expected type.
// The box keeps the result of each decoded field small.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct DecodeError(Box<Cause>);

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error(transparent)]
    Io(io::Error),
    #[error("{0}")]
    Invalid(String),
}

impl DecodeError {
    /// Returns the error of the reader. Its kind is `UnexpectedEof` for truncated input.
    ///
    /// # Errors
    /// Returns `self` if the input is invalid instead.
    pub fn into_io(self) -> Result<io::Error, Self> {
        match *self.0 {
            Cause::Io(error) => Ok(error),
            Cause::Invalid(_) => Err(self),
        }
    }
}

impl From<io::Error> for DecodeError {
    fn from(error: io::Error) -> Self {
        Self(Box::new(Cause::Io(error)))
    }
}

impl serde::de::Error for DecodeError {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        Self(Box::new(Cause::Invalid(message.to_string())))
    }
}

/// Encodes a value.
///
/// # Panics
/// If the value's `Serialize` implementation fails, which a derived one never does.
#[must_use]
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).expect("encoding to memory cannot fail")
}

/// Decodes the value at the start of `bytes`.
///
/// # Errors
/// If the bytes are truncated, nested too deeply or not a `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    T::deserialize(&mut Decoder::new(Source::Slice(bytes)))
}

/// Encodes a value in many small writes.
pub fn write(mut to: impl Write, value: &impl Serialize) -> io::Result<()> {
    rmp_serde::encode::write_named(&mut to, value).map_err(|error| match error {
        rmp_serde::encode::Error::InvalidValueWrite(error) => error.into(),
        error => io::Error::other(error),
    })
}

/// Decodes the next value in many small reads, and reads nothing beyond it.
///
/// # Errors
/// Like [`decode`], or if the reader fails.
pub fn read<T: DeserializeOwned>(mut from: impl Read) -> Result<T, DecodeError> {
    T::deserialize(&mut Decoder::new(Source::Reader(&mut from, Vec::new())))
}

/// For `#[serde(default, skip_serializing_if = "is_default")]`.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Encodes a duration as whole milliseconds. This also bounds it, so that adding it to a clock reading cannot overflow.
pub mod millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(crate::time::millis(*duration))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        u64::deserialize(deserializer).map(Duration::from_millis)
    }
}

/// Like [`millis`], for an optional duration.
pub mod optional_millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(duration: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        duration.map(crate::time::millis).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        Ok(Option::deserialize(deserializer)?.map(Duration::from_millis))
    }
}

/// Encodes bytes as one binary value instead of a list of numbers.
pub mod binary {
    use bytes::Bytes;
    use serde::{Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        serde_bytes::deserialize::<Vec<u8>, D>(deserializer).map(Bytes::from)
    }
}

/// Like [`binary`], for optional bytes.
pub mod optional_binary {
    use bytes::Bytes;
    use serde::{Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &Option<Bytes>, serializer: S) -> Result<S::Ok, S::Error> {
        serde_bytes::serialize(&bytes.as_deref(), serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Bytes>, D::Error> {
        Ok(serde_bytes::deserialize::<Option<Vec<u8>>, D>(deserializer)?.map(Bytes::from))
    }
}

/// Like [`binary`], for a list of byte strings.
pub mod binary_list {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};
    use serde_bytes::ByteBuf;

    pub fn serialize<S: Serializer>(list: &[Bytes], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(list.iter().map(|bytes| serde_bytes::Bytes::new(bytes)))
    }

    pub fn deserialize<'de, D, L>(deserializer: D) -> Result<L, D::Error>
    where
        D: Deserializer<'de>,
        L: FromIterator<Bytes>,
    {
        let list = Vec::<ByteBuf>::deserialize(deserializer)?;
        Ok(list.into_iter().map(|bytes| bytes.into_vec().into()).collect())
    }
}
