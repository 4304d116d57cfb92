//! Ends open requests, such as streams and blocking reads, when their token is revoked or expires.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use http_body::{Body as _, Frame, SizeHint};
use proto::error::{Error, Kind};

use super::access::is_grpc;
use super::credential::Credential;
use crate::cluster::Cluster;

/// Longest time between two checks. A token can expire without a change of the state.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Completes when a credential is no longer valid.
type Invalid = Shared<BoxFuture<'static, Error>>;

/// Runs a request for as long as its credential is valid. With `may_revoke_itself`, only the request body is
/// interrupted, so that the caller still learns the outcome.
pub(super) async fn run_while_valid(
    cluster: &Cluster,
    credential: Credential,
    may_revoke_itself: bool,
    request: Request,
    next: Next,
) -> Result<Response, Error> {
    let (invalid, is_grpc) =
        (until_invalid(cluster.clone(), credential).boxed().shared(), is_grpc(request.uri()));
    // The response body is not polled while the client reads nothing, so the input of `exec` must end by itself.
    let response = next.run(request.map(|body| Interruptible::wrap(body, &invalid, false)));
    if may_revoke_itself {
        return Ok(response.await);
    }
    tokio::select! {
        biased;
        response = response => Ok(match response.body().size_hint().exact() {
            // The body is complete and not a stream.
            Some(_) => response,
            None => response.map(|body| Interruptible::wrap(body, &invalid, is_grpc)),
        }),
        error = invalid.clone() => Err(error),
    }
}

async fn until_invalid(cluster: Cluster, credential: Credential) -> Error {
    let mut revisions = cluster.revisions();
    loop {
        revisions.mark_unchanged();
        if let Err(cause) = credential.caller(&cluster) {
            return Error::new(Kind::Forbidden, format!("the server ended the request: {cause}"))
                .hint(cause.hint);
        }
        tokio::time::timeout(CHECK_INTERVAL, revisions.changed()).await.ok();
    }
}

/// Ends a body with an error: in gRPC trailers, or else by aborting the transfer.
pub(super) fn last_frame(error: Error, has_trailers: bool) -> Result<Frame<Bytes>, axum::Error> {
    let (status, mut trailers) = (tonic::Status::from(error), http::HeaderMap::new());
    match has_trailers && status.add_header(&mut trailers).is_ok() {
        true => Ok(Frame::trailers(trailers)),
        false => Err(axum::Error::new(status)),
    }
}

/// A body that ends with an error when the credential becomes invalid.
struct Interruptible {
    body: Body,
    /// `None` after the interruption.
    invalid: Option<Invalid>,
    /// Whether to send the error as gRPC trailers. Otherwise the transfer is aborted.
    has_trailers: bool,
}

impl Interruptible {
    fn wrap(body: Body, invalid: &Invalid, has_trailers: bool) -> Body {
        if body.is_end_stream() {
            body
        } else {
            Body::new(Self { body, invalid: Some(invalid.clone()), has_trailers })
        }
    }
}

impl http_body::Body for Interruptible {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some(Poll::Ready(error)) = self.invalid.as_mut().map(|invalid| invalid.poll_unpin(context))
        else {
            return Pin::new(&mut self.body).poll_frame(context);
        };
        (self.body, self.invalid) = (Body::empty(), None);
        Poll::Ready(Some(last_frame(error, self.has_trailers)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
