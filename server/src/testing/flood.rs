//! Clients that hold a server's resources.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use proto::error::Error;
use proto::wire::MESSAGE_BYTES;
use tonic::transport::Channel;
use tower::ServiceExt as _;

use super::live::TIMEOUT;

/// Sends a gRPC message of the maximum size without its last byte. Returns the error in the response's headers.
pub(crate) async fn stalled_upload(channel: Channel, method: &str, token: String) -> Option<Error> {
    static ZEROS: [u8; MESSAGE_BYTES - 1] = [0; MESSAGE_BYTES - 1];
    let prefix = [&[0][..], &(MESSAGE_BYTES as u32).to_be_bytes()].concat();
    let parts = stream::iter([Bytes::from(prefix), Bytes::from_static(&ZEROS)]).chain(stream::pending());
    let request = http::Request::post(format!("/minijob.v1.{method}"))
        .header("content-type", "application/grpc")
        .header("authorization", format!("Bearer {token}"))
        .body(tonic::body::Body::new(Body::from_stream(parts.map(Ok::<_, !>))));
    let response = channel.oneshot(request.unwrap()).await.ok()?;
    match tonic::Status::from_header_map(response.headers()) {
        Some(status) => Some(Error::from(&status)),
        None => std::future::pending().await,
    }
}

/// Waits until a condition holds.
pub(crate) async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.expect("the condition holds in time");
}
