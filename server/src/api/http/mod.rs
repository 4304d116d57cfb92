//! The HTTP/JSON endpoints of `docs/reference/api.md`: one for each operation of [`proto::api`] that declares a path,
//! the streams and the probes.

mod extract;
pub(super) mod openapi;
pub(super) mod probes;
pub(super) mod streams;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use futures::future::BoxFuture;
use http::{HeaderValue, StatusCode, header};
use proto::api::grpc::encode;
use proto::error::{Error, Kind};
use proto::wire::v1::Document;

pub(super) use extract::Body;

use super::Context;
use super::handlers::{Call, Caller, Handler};
use extract::{Decoded, Input};

/// [`run`] for one operation. With this pointer, all operations share one copy of axum's code.
pub(super) type Run =
    for<'a> fn(&'a Context, &'a Caller, &'a Input) -> BoxFuture<'a, Result<Document, Error>>;

pub(super) fn run<'a, O: Handler>(
    context: &'a Context,
    caller: &'a Caller,
    input: &'a Input,
) -> BoxFuture<'a, Result<Document, Error>> {
    Box::pin(async move {
        let Decoded(operation, id) = input.decode::<O>()?;
        encode(&Call::new(context, caller, id).run(operation).await?)
    })
}

pub(super) async fn serve(
    run: Run,
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    input: Input,
) -> Result<Response, HttpError> {
    let document = run(&context, &caller, &input).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], document.json).into_response())
}

/// An API error that can be returned from an HTTP handler.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct HttpError(#[from] pub(crate) Error);

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let kind = self.0.kind;
        let status = StatusCode::from_u16(kind.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = (status, Json(&self.0)).into_response();
        // The access middleware reads the error for the audit log.
        response.extensions_mut().insert(self.0);
        let headers = response.headers_mut();
        if kind == Kind::Unauthenticated {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if kind == Kind::Unavailable {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}
