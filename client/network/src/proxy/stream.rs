//! A connection to a copy as a stream that this process reads and writes itself.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::source::{Place, Upstream};
use crate::tunnel::Socket;

/// How long a closed stream waits for the copy to close its side, so that the copy sees no reset.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Fails when the copy is demoted or its node dies, and counts as activity for a drain.
pub struct UpstreamStream {
    /// `None` only while the stream is dropped.
    upstream: Option<Upstream>,
    reset: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    is_shut_down: bool,
}

impl UpstreamStream {
    #[must_use]
    pub fn new(upstream: Upstream) -> Self {
        // Every poll locks the token, so the connections to one node must not share it.
        let reset = upstream.reset().map(|reset| Box::pin(reset.child_token().cancelled_owned()));
        Self { upstream: Some(upstream), reset, is_shut_down: false }
    }

    fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut Box<dyn Socket>>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let upstream = self.upstream.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        let result = operation(Pin::new(&mut upstream.socket), context);
        if let (Poll::Ready(_), Place::Local(activity)) = (&result, &upstream.place) {
            activity.touch();
        }

        if result.is_pending()
            && self.reset.as_mut().is_some_and(|reset| reset.as_mut().poll(context).is_ready())
        {
            return Poll::Ready(Err(io::ErrorKind::HostUnreachable.into()));
        }
        result
    }
}

impl AsyncRead for UpstreamStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().poll(context, |socket, context| socket.poll_read(context, to))
    }
}

impl AsyncWrite for UpstreamStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().poll(context, |socket, context| socket.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().poll(context, |socket, context| socket.poll_write_vectored(context, parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll(context, |socket, context| socket.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_shut_down = true;
        self.get_mut().poll(context, |socket, context| socket.poll_shutdown(context))
    }
}

impl Drop for UpstreamStream {
    fn drop(&mut self) {
        let Some(upstream) = self.upstream.take() else { return };
        if !self.is_shut_down {
            // Dropping the socket resets the connection.
            return;
        }

        let Upstream { mut socket, place, .. } = upstream;
        // A drain need not wait for the close.
        drop(place);
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        runtime.spawn(async move {
            // After an error or a timeout, the copy gets a reset.
            timeout(CLOSE_TIMEOUT, tokio::io::copy(&mut socket, &mut tokio::io::sink())).await.ok();
        });
    }
}
