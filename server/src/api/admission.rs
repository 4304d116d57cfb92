//! Admission control: counts each request and the memory of its messages against the pools of its caller.
//!
//! A request pays for its largest message until it ends, because the encoders and decoders keep their buffers.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures::StreamExt as _;
use http_body::Body as _;
use parking_lot::Mutex;
use pool::{Owner, Permit, Pool};
use proto::error::Error;
use proto::units::show_duration;
use proto::wire::MESSAGE_BYTES;

use super::access::is_grpc;
use super::body::{end_with, intercept};
use super::{HTTP_BODY_BYTES, routes};
use crate::limits::Budget;

/// Messages up to this size need no memory from the pool, so a caller that has used its share can still make
/// small requests. Larger ones take it in multiples of this size.
const FREE_KIB: usize = 32;
/// Time for the body of a request to arrive, unless it is a stream.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The compression flag and the length that precede each gRPC message.
const GRPC_PREFIX_BYTES: usize = 5;

/// The permits of one request. They are returned when its last byte has been sent.
pub(super) struct Ticket {
    owner: Owner,
    _request: Permit,
    memory: Pool,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    kib: usize,
    permits: Vec<Permit>,
}

impl Ticket {
    /// Admits a request, and returns it with a body that is limited by the caller's share of the memory.
    ///
    /// # Errors
    /// `unavailable` if a limit is reached or the body is too slow, or `too_large`.
    pub(super) async fn admit(
        budget: &Budget,
        owner: &Owner,
        request: Request,
    ) -> Result<(Arc<Self>, Request), Error> {
        let ticket = Arc::new(Self {
            owner: owner.clone(),
            _request: budget.requests.try_acquire(owner, 1)?,
            memory: budget.memory.clone(),
            held: Mutex::default(),
        });
        let (parts, body) = request.into_parts();
        let body = if routes::has_request_stream(&parts.uri) {
            ticket.clone().limit_request_stream(body)
        } else {
            let max = if is_grpc(&parts.uri) { MESSAGE_BYTES + GRPC_PREFIX_BYTES } else { HTTP_BODY_BYTES };
            let timed_out = |_| {
                let time = show_duration(BODY_TIMEOUT);
                Error::unavailable(format!("the request body did not arrive within {time}"))
            };
            tokio::time::timeout(BODY_TIMEOUT, ticket.read(body, max)).await.map_err(timed_out)??
        };
        Ok((ticket, Request::from_parts(parts, body)))
    }

    /// Makes sure that the ticket covers a message of this size.
    fn reserve(&self, bytes: usize) -> Result<(), Error> {
        let kib = bytes.div_ceil(1 << 10).next_multiple_of(FREE_KIB);
        let mut held = self.held.lock();
        if kib > held.kib.max(FREE_KIB) {
            let permit = self.memory.try_acquire(&self.owner, kib - held.kib)?;
            held.permits.push(permit);
            held.kib = kib;
        }
        Ok(())
    }

    /// Reads a whole body. Unread data would stay in the connection's buffer, where no pool counts it.
    async fn read(&self, body: Body, max: usize) -> Result<Body, Error> {
        let mut chunks = body.into_data_stream();
        let mut all = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|_| Error::invalid("cannot read the request body"))?;
            if all.len() + chunk.len() > max {
                return Err(Error::too_large(format!("the request body exceeds the limit of {max} bytes")));
            }
            self.reserve(all.len() + chunk.len())?;
            all.extend_from_slice(&chunk);
        }
        Ok(all.into())
    }

    fn limit_request_stream(self: Arc<Self>, body: Body) -> Body {
        let mut messages = MessageLengths::default();
        Body::from_stream(body.into_data_stream().map(move |chunk| -> Result<Bytes, axum::BoxError> {
            let chunk = chunk?;
            // The decoder rejects a longer message.
            self.reserve(messages.largest_in(&chunk).min(MESSAGE_BYTES)).map_err(tonic::Status::from)?;
            // A node has only one lasting session. It pays only for incomplete messages, so that the sessions of
            // many nodes never add up to the limit.
            if messages.remaining == 0 && matches!(self.owner, Owner::Node(_)) {
                *self.held.lock() = Held::default();
            }
            Ok(chunk)
        }))
    }

    /// Attaches the ticket to a response.
    ///
    /// # Errors
    /// `unavailable` if the body is complete and exceeds the caller's share. A stream ends with that error instead.
    pub(super) fn respond(self: Arc<Self>, response: Response, is_grpc: bool) -> Result<Response, Error> {
        let bytes = response.body().size_hint().exact().unwrap_or_default();
        self.reserve(bytes as usize).map_err(Error::with_unknown_outcome)?;
        Ok(response.map(|body| self.limit_response(body, is_grpc)))
    }

    fn limit_response(self: Arc<Self>, body: Body, is_grpc: bool) -> Body {
        intercept(body, move |body, context| {
            let Some(frame) = ready!(Pin::new(&mut *body).poll_frame(context)?) else {
                return Poll::Ready(None);
            };
            if let Err(error) = self.reserve(frame.data_ref().map_or(0, Bytes::len)) {
                return end_with(body, error.with_unknown_outcome(), is_grpc);
            }
            let frame = frame.map_data(|data| Bytes::from_owner(Unsent { data, _ticket: self.clone() }));
            Poll::Ready(Some(Ok(frame)))
        })
    }
}

/// Finds the length prefixes in a stream of gRPC messages.
#[derive(Default)]
struct MessageLengths {
    /// The part of the next prefix that has arrived.
    prefix: Vec<u8>,
    /// The bytes of the current message that have not arrived.
    remaining: usize,
}

impl MessageLengths {
    /// Returns the largest length that the next chunk of the stream announces.
    fn largest_in(&mut self, mut chunk: &[u8]) -> usize {
        let mut largest = 0;
        loop {
            let skipped = self.remaining.min(chunk.len());
            self.remaining -= skipped;
            let Some((byte, rest)) = chunk[skipped..].split_first() else { return largest };
            chunk = rest;
            self.prefix.push(*byte);
            if let [_, a, b, c, d] = self.prefix[..] {
                self.remaining = u32::from_be_bytes([a, b, c, d]) as usize;
                largest = largest.max(self.remaining);
                self.prefix.clear();
            }
        }
    }
}

/// Keeps the ticket while data waits in the connection's buffer. That can outlast the body.
struct Unsent {
    data: Bytes,
    _ticket: Arc<Ticket>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Runs a future, with a permit for each poll. The runtime serves its run queue in order, so a caller with a
/// thousand expensive reads in it would delay heartbeats and all other requests. They wait in the pool instead.
pub(super) async fn run_fairly<T>(pool: &Pool, owner: &Owner, future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        let permit = pool.acquire(owner, 1).await;
        tokio::task::yield_now().await;
        if let Poll::Ready(output) = futures::poll!(&mut future) {
            return output;
        }
        drop(permit);
        futures::pending!();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_lengths_are_found_wherever_the_stream_is_split() {
        let stream = [&[0, 0, 0, 0, 6][..], &[0xff; 6], &[0; 5], &[0, 0, 0, 1, 0], &[0xff; 9]].concat();
        for size in 1..=stream.len() {
            let mut messages = MessageLengths::default();
            assert_eq!(
                stream.chunks(size).map(|chunk| messages.largest_in(chunk)).max(),
                Some(256),
                "{size}"
            );
        }
    }

    #[tokio::test]
    async fn read_overtakes_the_queued_reads_of_another_token() {
        let pool = Pool::new("running reads", 4);
        let order = Arc::new(Mutex::new(Vec::new()));
        let reads = ["flood"; 1000].into_iter().chain(["other"]).map(|name| {
            let (pool, order) = (pool.clone(), order.clone());
            let read = async move { order.lock().push(name) };
            tokio::spawn(async move { run_fairly(&pool, &Owner::Token(name.into()), read).await })
        });
        futures::future::try_join_all(reads).await.unwrap();
        let position = order.lock().iter().position(|name| *name == "other").unwrap();
        assert!(position < 100, "{position}");
    }
}
