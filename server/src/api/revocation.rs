//! Ends open requests, such as streams and blocking reads, when their token is revoked or expires.

use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use http_body::Body as _;
use proto::error::Error;

use super::access::is_grpc;
use super::body::{end_with, intercept};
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
    let response = next.run(request.map(|body| interruptible(body, &invalid, false)));
    if may_revoke_itself {
        return Ok(response.await);
    }
    tokio::select! {
        biased;
        response = response => Ok(match response.body().size_hint().exact() {
            // The body is complete and not a stream.
            Some(_) => response,
            None => response.map(|body| interruptible(body, &invalid, is_grpc)),
        }),
        error = invalid.clone() => Err(error),
    }
}

async fn until_invalid(cluster: Cluster, credential: Credential) -> Error {
    let mut revisions = cluster.revisions();
    loop {
        revisions.mark_unchanged();
        if let Err(cause) = credential.caller(&cluster) {
            return Error::forbidden(format!("the server ended the request: {cause}")).hint(cause.hint);
        }
        tokio::time::timeout(CHECK_INTERVAL, revisions.changed()).await.ok();
    }
}

/// Returns a body that ends with an error when the credential becomes invalid.
fn interruptible(body: Body, invalid: &Invalid, has_trailers: bool) -> Body {
    if body.is_end_stream() {
        return body;
    }
    let mut invalid = invalid.clone().fuse();
    intercept(body, move |body, context| match invalid.poll_unpin(context) {
        Poll::Ready(error) => end_with(body, error, has_trailers),
        Poll::Pending => Pin::new(body).poll_frame(context),
    })
}
