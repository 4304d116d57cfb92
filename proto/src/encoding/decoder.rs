//! A serde deserializer for exactly the forms that [`super::encode`] writes.
//!
//! The one in `rmp-serde` offers every MessagePack form to every type, separately for each kind of input. That made it
//! the largest part of the binary; see `docs/design/performance.md`. The tests compare the two.

use rmp::Marker;
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::DecodeError;
use super::tokens::{Source, Token, Tokens};

/// Bounds the recursion while unknown fields are skipped. A job in a snapshot needs about fifteen levels.
const MAX_DEPTH: usize = 32;

type Result<T> = std::result::Result<T, DecodeError>;

pub(super) struct Decoder<'a> {
    tokens: Tokens<'a>,
    depth: usize,
}

/// The unread entries of a list or a map. An enum variant with content is a map with one entry.
struct Entries<'d, 'a> {
    decoder: &'d mut Decoder<'a>,
    left: u32,
}

fn expected(what: &str) -> DecodeError {
    DecodeError::custom(format_args!("expected {what}"))
}

impl<'a> Decoder<'a> {
    pub(super) fn new(source: Source<'a>) -> Self {
        Self { tokens: Tokens::new(source), depth: 0 }
    }

    fn text(&mut self) -> Result<&str> {
        let Token::Text(text) = self.tokens.next()? else { return Err(expected("a string")) };
        Ok(text)
    }

    fn list(&mut self) -> Result<Entries<'_, 'a>> {
        let Token::List(length) = self.tokens.next()? else { return Err(expected("a list")) };
        self.enter(length)
    }

    fn map(&mut self) -> Result<Entries<'_, 'a>> {
        let Token::Map(length) = self.tokens.next()? else { return Err(expected("a map")) };
        self.enter(length)
    }

    /// A variant without content is only its name.
    fn variant(&mut self) -> Result<Entries<'_, 'a>> {
        let has_content = self.tokens.skip_if(Marker::FixMap(1))?;
        self.enter(has_content.into())
    }

    fn sixteen_bytes(&mut self) -> Result<[u8; 16]> {
        let Token::Binary(bytes) = self.tokens.next()? else { return Err(expected("a 128-bit number")) };
        bytes.try_into().map_err(|_| expected("a 128-bit number"))
    }

    fn enter(&mut self, length: u32) -> Result<Entries<'_, 'a>> {
        if self.depth == MAX_DEPTH {
            return Err(DecodeError::custom("depth limit exceeded"));
        }
        self.depth += 1;
        Ok(Entries { decoder: self, left: length })
    }
}

impl<'a> Entries<'_, 'a> {
    /// Fails unless `visit` reads all entries. The rest would otherwise be taken for the next value.
    fn read_all<T>(mut self, visit: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let value = visit(&mut self)?;
        if self.left > 0 {
            return Err(expected("fewer entries"));
        }

        self.decoder.depth -= 1;
        Ok(value)
    }

    fn advance(&mut self) -> Option<&mut Decoder<'a>> {
        self.left = self.left.checked_sub(1)?;
        Some(self.decoder)
    }

    fn content(&mut self) -> Result<&mut Decoder<'a>> {
        self.advance().ok_or_else(|| expected("a variant with content"))
    }
}

impl<'de> Deserializer<'de> for &mut Decoder<'_> {
    type Error = DecodeError;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.tokens.next()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(number) => visitor.visit_u64(number),
            Token::Signed(number) => visitor.visit_i64(number),
            Token::Float(number) => visitor.visit_f64(number),
            Token::Text(text) => visitor.visit_str(text),
            Token::Binary(bytes) => visitor.visit_bytes(bytes),
            Token::List(length) => self.enter(length)?.read_all(|list| visitor.visit_seq(list)),
            Token::Map(length) => self.enter(length)?.read_all(|map| visitor.visit_map(map)),
        }
    }

    // These have only a few visitors in the whole program.
    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit ignored_any
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_i128(i128::from_be_bytes(self.sixteen_bytes()?))
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u128(u128::from_be_bytes(self.sixteen_bytes()?))
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_str(self.text()?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.tokens.skip_if(Marker::Null)? { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        self.list()?.read_all(|_| visitor.visit_unit())
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.list()?.read_all(|list| visitor.visit_seq(list))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.map()?.read_all(|map| visitor.visit_map(map))
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        self.variant()?.read_all(|variant| visitor.visit_enum(variant))
    }
}

impl<'de> SeqAccess<'de> for Entries<'_, '_> {
    type Error = DecodeError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let Some(decoder) = self.advance() else { return Ok(None) };
        Ok(Some(seed.deserialize(decoder)?))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left as usize)
    }
}

impl<'de> MapAccess<'de> for Entries<'_, '_> {
    type Error = DecodeError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.decoder)
    }
}

impl<'de> EnumAccess<'de> for &mut Entries<'_, '_> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Entries<'_, '_> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_map(visitor)
    }
}
