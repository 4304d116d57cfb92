//! The bodies of forwarded requests and responses. Both are streamed.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use pool::Permit;
use proto::ids::AllocId;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::backends::Lease;
use super::connection::Peer;
use super::routes::ActiveRoute;
use super::stall;

/// An upload may take any time, but must not pause for longer than this.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for which the rest of a refused upload is read and discarded, as with `lingering_close` in nginx.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// The body of a request. The default is empty.
#[derive(Debug, Default)]
pub(super) struct Upload {
    body: Option<Incoming>,
    /// For gRPC, whose streams can be silent for hours.
    pub(super) may_pause: bool,
    /// Runs while the client sends nothing.
    idle_timer: Option<Pin<Box<Sleep>>>,
    /// `None` without a body.
    pub(super) progress: Option<Arc<Progress>>,
}

/// Distinguishes a slow client from a backend that does not read or answer. It holds the time at which the backend
/// got the latest part of the body, or `None` while the backend waits for the client.
#[derive(Debug)]
pub(super) struct Progress(Mutex<Option<Instant>>);

impl Progress {
    /// Returns the time since which the backend has had all the data that it has asked for. While the backend waits
    /// for the client, that is the current time.
    pub(super) fn delivered_at(&self) -> Instant {
        self.0.lock().unwrap_or_else(Instant::now)
    }
}

/// An error of the client's body, which is no fault of the backend.
#[derive(Debug, thiserror::Error)]
#[error("the request's body is incomplete")]
pub(super) struct UploadError;

/// The body of a response.
pub(super) enum Reply {
    /// A page of the ingress itself. `None` if it is empty or has been sent.
    Own(Option<Bytes>),
    Forwarded {
        body: Incoming,
        exchange: Box<Exchange>,
    },
}

/// The resources that a request holds until its response has ended.
pub(super) struct Exchange {
    pub(super) _lease: Lease,
    pub(super) permits: Arc<[Permit; 3]>,
    pub(super) _peer: Arc<Peer>,
    /// The route and the copy that send the response. `None` for the web UI.
    pub(super) source: Option<(ActiveRoute, AllocId)>,
}

/// A part of a response. HTTP/2 can buffer it after the exchange has ended, and it must count against its client.
struct Chunk {
    bytes: Bytes,
    _permits: Arc<[Permit; 3]>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Upload {
    pub(super) fn new(body: Incoming) -> Self {
        if body.is_end_stream() {
            return Self::default();
        }

        let progress = Arc::new(Progress(Mutex::new(Some(Instant::now()))));
        Self { body: Some(body), may_pause: false, idle_timer: None, progress: Some(progress) }
    }
}

/// Reads the rest of an unfinished upload. A client whose upload is reset reports that as an error, and never shows
/// the 401 or 413 that it has received.
impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(body) = self.body.take()
            && !body.is_end_stream()
            && !self.may_pause
        {
            tokio::spawn(timeout(LINGER_TIMEOUT, discard(body)));
        }
    }
}

/// Reads a body until it ends or fails.
pub(super) async fn discard(mut body: Incoming) {
    while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {}
}

impl Body for Upload {
    type Data = Bytes;
    type Error = UploadError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = Pin::new(body).poll_frame(context);
        if let Some(progress) = &self.progress {
            *progress.0.lock() = frame.is_ready().then(Instant::now);
        }
        if frame.is_ready() || self.may_pause {
            self.idle_timer = None;
            return frame.map_err(|_| UploadError);
        }

        let idle_timer = self.idle_timer.get_or_insert_with(|| Box::pin(sleep(UPLOAD_IDLE_TIMEOUT)));
        ready!(idle_timer.as_mut().poll(context));
        Poll::Ready(Some(Err(UploadError)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

/// Suspects the copy if a response of a known length is unfinished, because a copy can also hang after the header.
/// Without a length, a hang cannot be distinguished from a stream.
impl Drop for Reply {
    fn drop(&mut self) {
        if let Self::Forwarded { body, exchange } = self
            && body.size_hint().lower() > 0
            && let Some((route, copy)) = &exchange.source
        {
            route.health().suspect_body(*copy);
        }
    }
}

impl Body for Reply {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match self.get_mut() {
            Self::Own(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Self::Forwarded { body, exchange } => {
                let frame = Pin::new(body).poll_frame(context);
                // hyper asks for the next frame only when the flow control window is open.
                stall::set_waiting_for_client(frame.is_ready());

                let counted = |bytes| Bytes::from_owner(Chunk { bytes, _permits: exchange.permits.clone() });
                frame.map_ok(|frame| frame.map_data(counted)).map_err(io::Error::other)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Own(text) => text.is_none(),
            Self::Forwarded { body, .. } => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Own(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Self::Forwarded { body, .. } => body.size_hint(),
        }
    }
}
