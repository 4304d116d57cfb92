//! The encodings of request fields that are not plain JSON values.

use std::time::Duration;

use data_encoding::BASE64;
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::Job;
use crate::units::{parse_duration, show_duration};
use crate::wire::{job, v1};

/// A duration with its unit, such as `30s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, JsonSchema)]
#[schemars(inline, with = "String")]
pub struct DurationParam(pub Duration);

impl Serialize for DurationParam {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&show_duration(self.0))
    }
}

impl<'de> Deserialize<'de> for DurationParam {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        parse_duration(&String::deserialize(from)?).map(Self).map_err(D::Error::custom)
    }
}

/// A parsed job, sent as the base64 form of [`job::to_wire`]. The receiver must validate it.
#[derive(Clone, JsonSchema)]
#[schemars(with = "String")]
pub struct EncodedJob(pub Job);

impl Serialize for EncodedJob {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64.encode(&job::to_wire(&self.0).msgpack))
    }
}

impl<'de> Deserialize<'de> for EncodedJob {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let bytes = BASE64.decode(String::deserialize(from)?.as_bytes()).map_err(D::Error::custom)?;
        job::from_wire(v1::Job { msgpack: bytes.into() }).map(Self).map_err(D::Error::custom)
    }
}

/// Parses a Boolean query parameter such as `?follow` or `?follow=true`, or its JSON value.
pub(super) fn switch<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Switch {
        Json(bool),
        Text(String),
    }
    match Switch::deserialize(from)? {
        Switch::Json(on) => Ok(on),
        Switch::Text(text) => match text.as_str() {
            "" | "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            other => Err(D::Error::custom(format!("`{other}` is neither true nor false"))),
        },
    }
}
