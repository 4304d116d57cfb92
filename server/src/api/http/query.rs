//! Extractors for query strings and request bodies. Unknown keys are rejected, so that a typo is not silently
//! ignored.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use http::request::Parts;
use proto::error::{Error, Kind};
use proto::ids::{RequestId, Revision, random_request_id};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

use super::HttpError;
use crate::api::HTTP_BODY_BYTES;
use crate::api::handlers::Wait;

/// Extracts the query string as a `T`.
pub(crate) struct Params<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Params<T> {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpError> {
        match Query::<T>::try_from_uri(&parts.uri) {
            Ok(Query(params)) => Ok(Self(params)),
            Err(rejection) => {
                let text = rejection.body_text();
                let reason = text.strip_prefix("Failed to deserialize query string: ").unwrap_or(&text);
                Err(Error::new(Kind::Invalid, format!("invalid query string: {reason}")).into())
            }
        }
    }
}

/// Extracts the JSON request body as a `T`.
pub(crate) struct Body<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, state: &S) -> Result<Self, HttpError> {
        let bytes = Bytes::from_request(request, state).await.map_err(|rejection| {
            let too_large = rejection.status() == http::StatusCode::PAYLOAD_TOO_LARGE;
            let kind = if too_large { Kind::TooLarge } else { Kind::Invalid };
            let max = HTTP_BODY_BYTES;
            let message = if too_large {
                format!("the request body exceeds the limit of {max} bytes")
            } else {
                "cannot read the request body".to_owned()
            };
            HttpError(Error::new(kind, message))
        })?;
        // Many writes need no body, so treat an empty body as an empty object.
        let text = if bytes.is_empty() { b"{}" } else { bytes.as_ref() };
        let parsed = serde_json::from_slice(text);
        parsed
            .map(Self)
            .map_err(|error| Error::new(Kind::Invalid, format!("invalid request body: {error}")).into())
    }
}

/// The parameters of a blocking query, such as `?wait=5s&revision=42`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReadParams {
    #[serde(default)]
    pub(super) namespace: String,
    #[serde(default)]
    wait: Option<DurationParam>,
    #[serde(default)]
    revision: u64,
}

impl ReadParams {
    pub(super) fn wait(&self) -> Wait {
        let timeout = self.wait.as_ref().map_or(Duration::ZERO, |span| span.0);
        Wait { after: Revision(self.revision), timeout }
    }
}

/// The namespace in which names are resolved.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NamespaceParams {
    #[serde(default)]
    pub(super) namespace: String,
}

/// Restricts a list to one namespace or one job.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JobFilterParams {
    #[serde(default)]
    pub(super) namespace: String,
    #[serde(default)]
    pub(super) job: String,
}

/// Selects a version of a job.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct VersionParams {
    #[serde(default)]
    pub(super) namespace: String,
    #[serde(default)]
    pub(super) version: Option<u64>,
}

/// A duration with its unit.
#[derive(Debug)]
pub(crate) struct DurationParam(pub(super) Duration);

impl<'de> Deserialize<'de> for DurationParam {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        proto::units::parse_duration(&text).map(Self).map_err(serde::de::Error::custom)
    }
}

/// Parses a Boolean parameter such as `?follow` or `?follow=true`.
pub(super) fn switch<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    match String::deserialize(from)?.as_str() {
        "" | "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        other => Err(serde::de::Error::custom(format!("`{other}` is neither true nor false"))),
    }
}

/// Parses a request ID of 32 hexadecimal digits, not all zero. If there is none, generates one, so a retry
/// counts as a new write.
pub(super) fn request_id(text: Option<&str>) -> Result<RequestId, HttpError> {
    let Some(text) = text else { return Ok(random_request_id()) };
    let id = u128::from_str_radix(text, 16).ok().filter(|id| *id != 0 && text.len() == 32);
    let bad = || Error::new(Kind::Invalid, "`request_id` must be 32 hexadecimal digits and not zero");
    id.map(RequestId).ok_or_else(|| bad().into())
}
