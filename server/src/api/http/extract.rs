//! Extracts operations and JSON bodies from requests. Unknown keys are rejected, so that a typo is not silently
//! ignored.

use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use http::request::Parts;
use http::{Method, Uri};
use proto::api::Operation;
use proto::error::Error;
use proto::ids::RequestId;
use serde::de::DeserializeOwned;

use super::HttpError;
use crate::api::handlers::parse_request_id;

/// Extracts an operation and its request ID from the path, the query string and the body.
pub(crate) struct Decoded<O>(pub(super) O, pub(super) RequestId);

impl<S: Send + Sync, O: Operation> FromRequest<S> for Decoded<O> {
    type Rejection = HttpError;

    async fn from_request(request: Request, state: &S) -> Result<Self, HttpError> {
        let input = Input::from_request(request, state).await?;
        Ok(input.decode()?)
    }
}

/// The parts of a request that hold the fields of its operation. Reading them does not depend on the operation.
pub(crate) struct Input {
    path: Vec<(String, String)>,
    uri: Uri,
    body: Bytes,
}

impl<S: Send + Sync> FromRequest<S> for Input {
    type Rejection = HttpError;

    async fn from_request(request: Request, state: &S) -> Result<Self, HttpError> {
        let (mut parts, body) = request.into_parts();
        let Path(path) = Path::from_request_parts(&mut parts, state)
            .await
            .map_err(|rejection| Error::invalid(rejection.body_text()))?;
        let uri = parts.uri.clone();

        // An unset variable in a script must not direct a write to the default namespace.
        let mut parameters = uri.query().unwrap_or_default().split('&');
        if parts.method != Method::GET && parameters.any(|parameter| parameter == "namespace=") {
            return Err(Error::invalid("`namespace` is empty").hint("name a namespace, or omit it").into());
        }

        let mut request = Request::from_parts(parts, body);
        if request.method() != Method::POST {
            refuse_body(std::mem::take(&mut request)).await?;
        }
        Ok(Self { path, uri, body: read_body(request).await? })
    }
}

impl Input {
    pub(super) fn decode<O: Operation>(&self) -> Result<Decoded<O>, Error> {
        let (operation, id) = O::from_http(&self.path, query(&self.uri)?, json(&self.body)?)?;
        Ok(Decoded(operation, idempotency_key(id.as_deref())?))
    }
}

/// Parses the parameter `request_id`. The request's span began before it was known, so a log line connects the two.
fn idempotency_key(parameter: Option<&str>) -> Result<RequestId, Error> {
    let key = parse_request_id(parameter)?;
    if parameter.is_some() {
        tracing::debug!(%key, "the request has an idempotency key");
    }
    Ok(key)
}

/// Refuses all parameters, for an endpoint that is no operation.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NoParameters {}

impl<S: Send + Sync> FromRequestParts<S> for NoParameters {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpError> {
        Ok(query(&parts.uri)?)
    }
}

/// Allows an empty object, which some clients send with every request.
async fn refuse_body(request: Request) -> Result<(), Error> {
    let method = request.method().clone();
    if Body::<NoParameters>::from_request(request, &()).await.is_ok() {
        return Ok(());
    }

    Err(Error::invalid(format!("a {method} request takes no body"))
        .hint("put its parameters in the query string"))
}

fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T, Error> {
    Query::try_from_uri(uri).map(|Query(params)| params).map_err(|rejection| {
        let text = rejection.body_text();
        let reason = text.strip_prefix("Failed to deserialize query string: ").unwrap_or(&text);
        Error::invalid(format!("invalid query string: {reason}"))
    })
}

pub(crate) struct Body<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &S) -> Result<Self, HttpError> {
        Ok(Self(json(&read_body(request).await?)?))
    }
}

async fn read_body(request: Request) -> Result<Bytes, Error> {
    Bytes::from_request(request, &()).await.map_err(|rejection| Error::invalid(rejection.body_text()))
}

fn json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    // Many writes need no body, so treat an empty body as an empty object.
    let text = if body.is_empty() { b"{}" } else { body };
    // serde would take a list as the values of the fields in their order.
    if !text.trim_ascii_start().starts_with(b"{") {
        return Err(Error::invalid("invalid request body: expected a JSON object"));
    }
    serde_json::from_slice(text).map_err(|error| Error::invalid(format!("invalid request body: {error}")))
}
