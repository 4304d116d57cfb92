//! Wraps request and response bodies, so that middleware can observe or end them.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use proto::error::Error;

type NextFrame = Poll<Option<Result<Frame<Bytes>, axum::Error>>>;

/// Returns a body whose frames come from `poll`. It keeps the size hint of `body`, which a stream would lose.
pub(super) fn intercept(
    body: Body,
    poll: impl FnMut(&mut Body, &mut Context<'_>) -> NextFrame + Send + Unpin + 'static,
) -> Body {
    Body::new(Intercepted { body, poll })
}

/// Ends a body with an error: in gRPC trailers, or else by aborting the transfer.
pub(super) fn end_with(body: &mut Body, error: Error, has_trailers: bool) -> NextFrame {
    *body = Body::empty();
    let (status, mut trailers) = (tonic::Status::from(error), http::HeaderMap::new());
    Poll::Ready(Some(match has_trailers && status.add_header(&mut trailers).is_ok() {
        true => Ok(Frame::trailers(trailers)),
        false => Err(axum::Error::new(status)),
    }))
}

struct Intercepted<F> {
    body: Body,
    poll: F,
}

impl<F: FnMut(&mut Body, &mut Context<'_>) -> NextFrame + Unpin> http_body::Body for Intercepted<F> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> NextFrame {
        let Self { body, poll } = self.get_mut();
        poll(body, context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
