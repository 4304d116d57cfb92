//! Buffers the bodies of a route with `buffer`, so that a slow client occupies no worker of the application.

use std::task::{Context, Poll, ready};
use std::{fmt, io};

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use http_body_util::BodyExt as _;
use hyper::body::{Body, SizeHint};
use tokio::sync::mpsc;

use super::spool::Queue;
use super::workers::Worker;

/// A body that comes from a [`Queue`]. It has no trailers.
pub(super) struct Buffered {
    // The mutex only makes the stream `Sync`.
    parts: parking_lot::Mutex<BoxStream<'static, io::Result<Bytes>>>,
    /// `None` if the length is unknown.
    remaining: Option<u64>,
}

impl Buffered {
    /// Reads a body to its end. Fails if the queue is full.
    pub(super) async fn read_all<B>(mut body: B, mut queue: Queue) -> Result<Self, B::Error>
    where
        B: Body<Data = Bytes, Error: From<io::Error>> + Unpin,
    {
        while let Some(frame) = body.frame().await {
            let bytes = frame?.into_data().unwrap_or_default();
            queue.push(&bytes).await?;
        }

        let remaining = Some(queue.len());
        let parts = stream::try_unfold(queue, |mut queue| async move {
            let part = queue.pop().await?;
            Ok((!part.is_empty()).then_some((part, queue)))
        });
        Ok(Self { parts: parts.boxed().into(), remaining })
    }

    /// Reads a body in the background, as fast as it arrives. No part waits for a later one, so streams keep working.
    pub(super) fn read_ahead(
        body: impl Body<Data = Bytes, Error = io::Error> + Unpin + Send + 'static,
        mut queue: Queue,
        worker: Worker,
    ) -> Self {
        let remaining = body.size_hint().exact();
        let (sender, mut receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            // The space stays taken until the client reads on. Otherwise each of its next responses would fill it again.
            if let Err(error) = relay(body, &mut queue, worker, &sender).await {
                sender.send(Err(error)).await.ok();
            }
        });

        Self { parts: stream::poll_fn(move |context| receiver.poll_recv(context)).boxed().into(), remaining }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.remaining == Some(0)
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        self.remaining.map(SizeHint::with_exact).unwrap_or_default()
    }

    /// Returns the next bytes, or `None` at the end.
    pub(super) fn poll_part(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let part = ready!(self.parts.get_mut().poll_next_unpin(context));
        if let (Some(remaining), Some(Ok(bytes))) = (&mut self.remaining, &part) {
            *remaining = remaining.saturating_sub(bytes.len() as u64);
        }
        Poll::Ready(part)
    }
}

impl fmt::Debug for Buffered {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Buffered").field("remaining", &self.remaining).finish_non_exhaustive()
    }
}

/// Passes a body to its client through a queue. While the queue is full, the worker waits for the client, if it may.
async fn relay(
    mut body: impl Body<Data = Bytes, Error = io::Error> + Unpin,
    queue: &mut Queue,
    worker: Worker,
    client: &mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<()> {
    let mut is_full = false;
    let mut has_been_full = false;
    let mut waiting = Box::pin(worker.wait());
    loop {
        tokio::select! {
            biased;
            () = client.closed() => return Ok(()),
            error = &mut waiting, if has_been_full => return Err(error),
            Ok(slot) = client.reserve(), if !queue.is_empty() => {
                slot.send(Ok(queue.pop().await?));
                is_full &= !queue.is_empty();
            }
            frame = body.frame(), if !is_full => {
                let Some(frame) = frame else { break };
                let bytes = frame?.into_data().unwrap_or_default();

                // A client that keeps up needs no disk.
                if let Some(slot) = client.try_reserve().ok().filter(|_| queue.is_empty()) {
                    slot.send(Ok(bytes));
                    continue;
                }

                is_full = queue.push(&bytes).await.is_err();
                has_been_full |= is_full;
            }
        }
    }

    // This frees the connection to the copy.
    drop((body, waiting));
    while !queue.is_empty() {
        let Ok(slot) = client.reserve().await else { break };
        slot.send(Ok(queue.pop().await?));
    }
    Ok(())
}
