//! The bodies of forwarded requests and responses. Both are streamed, unless a route has `buffer`.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use pool::Permit;
use proto::ids::AllocId;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::backends::Lease;
use super::buffer::Buffered;
use super::compress::Compressed;
use super::connection::Peer;
use super::routes::ActiveRoute;
use super::spool::Queue;
use super::stall;
use super::workers::Worker;

/// An upload may take any time, but must not pause for longer than this.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for which the rest of a refused upload is read and discarded, as with `lingering_close` in nginx.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// The body of a request. The default is empty.
#[derive(Debug, Default)]
pub(super) struct Upload {
    source: Source,
    /// The number of bytes that the client may still send.
    allowance: Option<u64>,
    /// For gRPC, whose streams can be silent for hours.
    pub(super) may_pause: bool,
    /// Runs while the client sends nothing.
    idle_timer: Option<Pin<Box<Sleep>>>,
    /// `None` without a body.
    pub(super) progress: Option<Arc<Progress>>,
}

#[derive(Debug, Default)]
enum Source {
    #[default]
    Empty,
    Client(Incoming),
    Buffer(Box<Buffered>),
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
pub(super) enum UploadError {
    #[error("the request's body is incomplete")]
    Incomplete,
    #[error("the request's body is larger than `max_body`")]
    TooLarge,
    #[error("cannot buffer the request's body: {0}")]
    Buffer(#[from] io::Error),
}

impl UploadError {
    pub(super) const fn status(&self) -> StatusCode {
        match self {
            Self::Incomplete => StatusCode::BAD_REQUEST,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Buffer(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// The body of a response.
pub(super) enum Reply {
    /// A page of the ingress itself. `None` if it is empty or has been sent.
    Own(Option<Bytes>),
    Forwarded {
        body: Incoming,
        exchange: Box<Exchange>,
    },
    /// A forwarded response that can outlast its exchange with the copy.
    Buffered {
        body: Buffered,
        permits: Arc<Permits>,
        _peer: Arc<Peer>,
    },
    /// A forwarded or buffered response that is compressed as the client reads it.
    Compressed {
        body: Compressed,
        permits: Arc<Permits>,
    },
}

/// The shares of a request in the limits of its client, its route and its job.
pub(super) type Permits = [Permit; 3];

/// The resources that a request holds until its response has ended.
pub(super) struct Exchange {
    pub(super) _lease: Lease,
    pub(super) permits: Arc<Permits>,
    pub(super) peer: Arc<Peer>,
    /// The route and the copy that send the response. `None` for the web UI.
    pub(super) source: Option<(ActiveRoute, AllocId)>,
}

/// A part of a response. HTTP/2 can buffer it after the exchange has ended, and it must count against its client.
struct Chunk {
    bytes: Bytes,
    _permits: Arc<Permits>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Upload {
    pub(super) fn new(body: Incoming) -> Self {
        if body.is_end_stream() { Self::default() } else { Self::of(Source::Client(body)) }
    }

    pub(super) fn buffered(body: Buffered) -> Self {
        Self::of(Source::Buffer(Box::new(body)))
    }

    fn of(source: Source) -> Self {
        let progress = Some(Arc::new(Progress(Mutex::new(Some(Instant::now())))));
        Self { source, allowance: None, may_pause: false, idle_timer: None, progress }
    }

    /// Lets the body fail after `bytes`. Fails at once if the client has announced more.
    pub(super) fn limit(&mut self, bytes: u64) -> Result<(), UploadError> {
        self.allowance = Some(bytes);
        if self.size_hint().lower() > bytes { Err(UploadError::TooLarge) } else { Ok(()) }
    }

    fn count(&mut self, frame: Frame<Bytes>) -> Result<Frame<Bytes>, UploadError> {
        if let Some((allowance, data)) = self.allowance.as_mut().zip(frame.data_ref()) {
            *allowance = allowance.checked_sub(data.len() as u64).ok_or(UploadError::TooLarge)?;
        }
        Ok(frame)
    }
}

/// Reads the rest of an unfinished upload. A client whose upload is reset reports that as an error, and never shows
/// the 401 or 413 that it has received.
impl Drop for Upload {
    fn drop(&mut self) {
        if let Source::Client(body) = std::mem::take(&mut self.source)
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
        let frame = match &mut self.source {
            Source::Empty => return Poll::Ready(None),
            Source::Client(body) => Pin::new(body).poll_frame(context).map_err(|_| UploadError::Incomplete),
            Source::Buffer(body) => body.poll_part(context).map_ok(Frame::data).map_err(UploadError::Buffer),
        };
        if let Some(progress) = &self.progress {
            *progress.0.lock() = frame.is_ready().then(Instant::now);
        }
        if frame.is_ready() || self.may_pause {
            self.idle_timer = None;
            return frame.map(|frame| frame.map(|frame| self.count(frame?)));
        }

        let idle_timer = self.idle_timer.get_or_insert_with(|| Box::pin(sleep(UPLOAD_IDLE_TIMEOUT)));
        ready!(idle_timer.as_mut().poll(context));
        Poll::Ready(Some(Err(UploadError::Incomplete)))
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Empty => true,
            Source::Client(body) => body.is_end_stream(),
            Source::Buffer(body) => body.has_ended(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Empty => SizeHint::with_exact(0),
            Source::Client(body) => body.size_hint(),
            Source::Buffer(body) => body.size_hint(),
        }
    }
}

impl Reply {
    /// Returns a forwarded response that the copy can finish before the client has read it.
    pub(super) fn buffered(body: Incoming, exchange: Box<Exchange>, queue: Queue, worker: Worker) -> Self {
        let (permits, peer) = (exchange.permits.clone(), exchange.peer.clone());
        let body = Buffered::read_ahead(Self::Forwarded { body, exchange }, queue, worker);
        Self::Buffered { body, permits, _peer: peer }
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
        let (frame, permits) = match self.get_mut() {
            Self::Own(text) => return Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Self::Forwarded { body, exchange } => {
                (Pin::new(body).poll_frame(context).map_err(io::Error::other), &exchange.permits)
            }
            Self::Compressed { body, permits } => (body.poll_frame(context), &*permits),
            Self::Buffered { body, permits, .. } => (body.poll_part(context).map_ok(Frame::data), &*permits),
        };
        // hyper asks for the next frame only when the flow control window is open.
        stall::set_waiting_for_client(frame.is_ready());

        let counted = |bytes| Bytes::from_owner(Chunk { bytes, _permits: permits.clone() });
        frame.map_ok(|frame| frame.map_data(counted))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Own(text) => text.is_none(),
            Self::Forwarded { body, .. } => body.is_end_stream(),
            Self::Compressed { .. } => false,
            Self::Buffered { body, .. } => body.has_ended(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Own(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Self::Forwarded { body, .. } => body.size_hint(),
            Self::Compressed { .. } => SizeHint::default(),
            Self::Buffered { body, .. } => body.size_hint(),
        }
    }
}
