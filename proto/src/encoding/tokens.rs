//! Splits MessagePack into tokens. Nothing here is generic, so all decoded types share this code.

use std::io::{self, ErrorKind, Read};

use rmp::Marker;
use serde::de::Error as _;

use super::DecodeError;

/// A scalar, or the header of a list or a map with its number of entries.
pub(super) enum Token<'a> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(&'a str),
    Binary(&'a [u8]),
    List(u32),
    Map(u32),
}

pub(super) enum Source<'a> {
    Slice(&'a [u8]),
    /// The buffer holds the bytes of the latest read.
    Reader(&'a mut dyn Read, Vec<u8>),
}

pub(super) struct Tokens<'a> {
    source: Source<'a>,
    peeked: Option<Marker>,
}

impl<'a> Tokens<'a> {
    pub(super) fn new(source: Source<'a>) -> Self {
        Self { source, peeked: None }
    }

    /// Consumes the next token if it consists of only this marker.
    pub(super) fn skip_if(&mut self, wanted: Marker) -> Result<bool, DecodeError> {
        let marker = self.marker()?;
        if marker != wanted {
            self.peeked = Some(marker);
        }
        Ok(marker == wanted)
    }

    pub(super) fn next(&mut self) -> Result<Token<'_>, DecodeError> {
        use Marker::*;
        let marker = self.marker()?;

        // This is the value of a number, and the length of anything else.
        let number = match marker {
            FixPos(number) | FixStr(number) | FixArray(number) | FixMap(number) => number.into(),
            U8 | I8 | Str8 | Bin8 => self.big_endian(1)?,
            U16 | I16 | Str16 | Bin16 | Array16 | Map16 => self.big_endian(2)?,
            U32 | I32 | F32 | Str32 | Bin32 | Array32 | Map32 => self.big_endian(4)?,
            U64 | I64 | F64 => self.big_endian(8)?,
            _ => 0,
        };

        Ok(match marker {
            Null => Token::Nil,
            True | False => Token::Bool(marker == True),
            FixPos(_) | U8 | U16 | U32 | U64 => Token::Unsigned(number),
            FixNeg(number) => Token::Signed(number.into()),
            I8 => Token::Signed((number as i8).into()),
            I16 => Token::Signed((number as i16).into()),
            I32 => Token::Signed((number as i32).into()),
            I64 => Token::Signed(number as i64),
            F32 => Token::Float(f32::from_bits(number as u32).into()),
            F64 => Token::Float(f64::from_bits(number)),
            FixStr(_) | Str8 | Str16 | Str32 => {
                Token::Text(str::from_utf8(self.take(number as usize)?).map_err(DecodeError::custom)?)
            }
            Bin8 | Bin16 | Bin32 => Token::Binary(self.take(number as usize)?),
            FixArray(_) | Array16 | Array32 => Token::List(number as u32),
            FixMap(_) | Map16 | Map32 => Token::Map(number as u32),
            other => return Err(DecodeError::custom(format_args!("unsupported marker {other:?}"))),
        })
    }

    fn marker(&mut self) -> Result<Marker, DecodeError> {
        match self.peeked.take() {
            Some(marker) => Ok(marker),
            None => Ok(Marker::from_u8(self.take(1)?[0])),
        }
    }

    fn big_endian(&mut self, bytes: usize) -> Result<u64, DecodeError> {
        Ok(self.take(bytes)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    #[inline]
    fn take(&mut self, length: usize) -> io::Result<&[u8]> {
        match &mut self.source {
            Source::Slice(rest) => rest.split_off(..length).ok_or_else(|| ErrorKind::UnexpectedEof.into()),
            Source::Reader(reader, buffer) => read_exact(*reader, buffer, length),
        }
    }
}

fn read_exact<'b>(reader: &mut dyn Read, buffer: &'b mut Vec<u8>, length: usize) -> io::Result<&'b [u8]> {
    if length <= buffer.len() {
        reader.read_exact(&mut buffer[..length])?;
    } else {
        // The length is untrusted, so the buffer grows only with the bytes that arrive.
        buffer.clear();
        reader.take(length as u64).read_to_end(buffer)?;
    }
    buffer.get(..length).ok_or_else(|| ErrorKind::UnexpectedEof.into())
}
