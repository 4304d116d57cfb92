//! A connection to a copy as a stream that this process reads and writes itself.

use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::time::timeout;
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::source::{Place, Upstream};
use crate::tunnel::Socket;

/// How long a closed stream waits for the copy to close its side, so that the copy sees no reset.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// A copy that sends more is in the middle of an abandoned response. Reading on would keep its worker busy.
const CLOSE_BYTES: u64 = 64 << 10;

/// Fails when the copy is demoted or its node dies, and counts as activity for a drain.
pub struct UpstreamStream {
    /// `None` only while the stream is dropped.
    upstream: Option<Upstream>,
    reset: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    is_shut_down: bool,
    /// Reported only after the last byte from the copy, which may have refused an upload and closed its socket.
    write_error: Option<io::ErrorKind>,
    has_read_all: bool,
}

impl UpstreamStream {
    #[must_use]
    pub fn new(upstream: Upstream) -> Self {
        // Every poll locks the token, so the connections to one node must not share it.
        let reset = upstream.reset().map(|reset| Box::pin(reset.child_token().cancelled_owned()));
        Self { upstream: Some(upstream), reset, is_shut_down: false, write_error: None, has_read_all: false }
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

    /// Like [`Self::poll`], but returns `discarded` while a closed connection has unread bytes.
    fn poll_output<T>(
        &mut self,
        context: &mut Context<'_>,
        discarded: T,
        operation: impl FnOnce(Pin<&mut Box<dyn Socket>>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.write_error.is_none() {
            match ready!(self.poll(context, operation)) {
                Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset) => {
                    self.write_error = Some(error.kind())
                }
                result => return Poll::Ready(result),
            }
        }

        match self.write_error {
            Some(kind) if self.has_read_all => Poll::Ready(Err(kind.into())),
            _ => Poll::Ready(Ok(discarded)),
        }
    }
}

impl AsyncRead for UpstreamStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let room = to.remaining();
        ready!(this.poll(context, |socket, context| socket.poll_read(context, to)))?;

        // The kernel reports a reset only once. A truncated response must not look complete.
        this.has_read_all = room > 0 && to.remaining() == room;
        if this.has_read_all && this.write_error == Some(ConnectionReset) {
            return Poll::Ready(Err(ConnectionReset.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for UpstreamStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().poll_output(context, bytes.len(), |socket, context| socket.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = parts.iter().map(|part| part.len()).sum();
        self.get_mut()
            .poll_output(context, length, |socket, context| socket.poll_write_vectored(context, parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_output(context, (), |socket, context| socket.poll_flush(context))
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

        let Upstream { socket, place, .. } = upstream;
        // A drain need not wait for the close.
        drop(place);
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        runtime.spawn(async move {
            // After an error or a timeout, the copy gets a reset.
            timeout(CLOSE_TIMEOUT, tokio::io::copy(&mut socket.take(CLOSE_BYTES), &mut tokio::io::sink()))
                .await
                .ok();
        });
    }
}
