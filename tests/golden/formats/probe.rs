//! A deserializer without input that finds out what a type expects.
//!
//! It leads the type's `Deserialize` implementation to one nested value, and returns the description of that value as an error.

use proto::ids::AllocId;
use proto::model::{AllocState, AllocStatus};
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};

#[derive(Clone, Copy)]
pub enum Probe<'p> {
    /// Yields the simplest value of the type.
    Sample,
    /// Follows the indexes of fields, variants or elements, and asks the question there.
    At(&'p [usize], Question),
}

#[derive(Clone, Copy)]
pub enum Question {
    Shape,
    /// Whether the struct needs the field with this index.
    Needs(usize),
}

#[derive(Debug)]
pub enum Answer {
    /// `children` holds the suffix of each nested value's path.
    Shape {
        kind: String,
        rust_type: &'static str,
        children: Vec<String>,
    },
    Required(&'static str),
    Optional,
    Failed(String),
}

impl std::fmt::Display for Answer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Failed(message) => out.write_str(message),
            other => write!(out, "{other:?}"),
        }
    }
}

impl std::error::Error for Answer {}

impl de::Error for Answer {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        Self::Failed(message.to_string())
    }

    fn missing_field(field: &'static str) -> Self {
        Self::Required(field)
    }
}

type Names = &'static [&'static str];

impl Probe<'_> {
    /// Returns the index of the child to visit and its probe, or the shape of `T` if the path ends here.
    fn enter<T>(self, kind: &str, children: Vec<String>) -> Result<(usize, Self), Answer> {
        match self {
            Self::Sample => Ok((0, self)),
            Self::At([index, rest @ ..], question) => Ok((*index, Self::At(rest, question))),
            Self::At([], _) => {
                Err(Answer::Shape { kind: kind.into(), rust_type: std::any::type_name::<T>(), children })
            }
        }
    }

    fn is_sample(self) -> bool {
        matches!(self, Self::Sample)
    }
}

fn suffixes(separator: char, names: Names) -> Vec<String> {
    names.iter().map(|name| format!("{separator}{name}")).collect()
}

/// Returns a status report, because no other type checks its bytes.
fn sample_bytes() -> Vec<u8> {
    let status = AllocStatus::new(AllocId(1), 1, AllocState::Pending, Vec::new());
    serde_json::from_value(serde_json::json!(status)).expect("a report is encoded as bytes")
}

macro_rules! scalars {
    ($($method:ident $kind:literal $visit:ident($($sample:expr)?);)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Answer> {
            self.enter::<V::Value>($kind, Vec::new())?;
            visitor.$visit($($sample)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Answer;

    scalars! {
        deserialize_any "any" visit_u8(1);
        deserialize_ignored_any "any" visit_u8(1);
        deserialize_bool "bool" visit_bool(false);
        deserialize_u8 "u8" visit_u8(1);
        deserialize_u16 "u16" visit_u8(1);
        deserialize_u32 "u32" visit_u8(1);
        deserialize_u64 "u64" visit_u8(1);
        deserialize_u128 "u128" visit_u8(1);
        deserialize_i8 "i8" visit_u8(1);
        deserialize_i16 "i16" visit_u8(1);
        deserialize_i32 "i32" visit_u8(1);
        deserialize_i64 "i64" visit_u8(1);
        deserialize_f32 "f32" visit_u8(1);
        deserialize_f64 "f64" visit_u8(1);
        deserialize_char "string" visit_str("a");
        deserialize_str "string" visit_str("a");
        // A digest, because no other type checks its text.
        deserialize_string "string" visit_str(&format!("sha256:{:064}", 0));
        deserialize_identifier "string" visit_str("a");
        deserialize_bytes "bytes" visit_bytes(&sample_bytes());
        deserialize_byte_buf "bytes" visit_bytes(&sample_bytes());
        deserialize_unit "unit" visit_unit();
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Answer> {
        let (_, inner) = self.enter::<V::Value>("option", vec!["?".into()])?;
        if self.is_sample() { visitor.visit_none() } else { visitor.visit_some(inner) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Answer> {
        let (_, inner) = self.enter::<V::Value>("list", vec!["[]".into()])?;
        visitor.visit_seq(SeqDeserializer::new((!self.is_sample()).then_some(inner).into_iter()))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Answer> {
        let (index, inner) = self.enter::<V::Value>("map", vec!["{key}".into(), "{}".into()])?;
        let entry = if index == 0 { (inner, Self::Sample) } else { (Self::Sample, inner) };
        visitor.visit_map(MapDeserializer::new((!self.is_sample()).then_some(entry).into_iter()))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Answer> {
        let is_array = std::any::type_name::<V::Value>().starts_with('[');
        let children = (0..if is_array { 1 } else { length }).map(|at| format!("[{at}]")).collect();
        let (index, inner) = self.enter::<V::Value>(&format!("tuple of {length}"), children)?;
        let mut elements = vec![Self::Sample; length];
        elements[index] = inner;
        visitor.visit_seq(SeqDeserializer::new(elements.into_iter()))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Answer> {
        let mut entries: Vec<_> = fields.iter().map(|name| (*name, Self::Sample)).collect();
        if let Self::At([], Question::Needs(index)) = self {
            entries.remove(index);
            return visitor.visit_map(MapDeserializer::new(entries.into_iter())).and(Err(Answer::Optional));
        }
        if !self.is_sample() {
            let (index, inner) = self.enter::<V::Value>("struct", suffixes('.', fields))?;
            entries = vec![(fields[index], inner)];
        }
        visitor.visit_map(MapDeserializer::new(entries.into_iter()))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Answer> {
        let (index, inner) = self.enter::<V::Value>("enum", suffixes('/', variants))?;
        visitor.visit_enum(Variant(variants[index], inner))
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Answer> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Answer> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Answer> {
        self.deserialize_tuple(length, visitor)
    }
}

impl IntoDeserializer<'_, Answer> for Probe<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

struct Variant<'p>(&'static str, Probe<'p>);

impl<'de, 'p> de::EnumAccess<'de> for Variant<'p> {
    type Error = Answer;
    type Variant = Probe<'p>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Probe<'p>), Answer> {
        seed.deserialize(self.0.into_deserializer()).map(|variant| (variant, self.1))
    }
}

impl<'de> de::VariantAccess<'de> for Probe<'_> {
    type Error = Answer;

    fn unit_variant(self) -> Result<(), Answer> {
        self.enter::<()>("name", Vec::new()).map(drop)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Answer> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Answer> {
        self.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Answer> {
        self.deserialize_struct("", fields, visitor)
    }
}
