//! Copies bytes between two sockets, and forwards half-closes and resets.
//!
//! `tokio::io::copy_bidirectional` would keep two buffers for each idle connection, drop the last message of a peer
//! that resets, and miss a reset of a socket that it is not reading.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::ReadBuf;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};

use super::socket::{CHUNK, Socket};

/// The time between two checks of a socket that is not being read. It is also the time for which the last bytes of a
/// socket are still forwarded after a write to that socket has failed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    /// All connections of a thread read into this buffer. A connection keeps only the bytes that it cannot write at once.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK]);
}

/// One direction of a connection.
#[derive(Default)]
struct Flow {
    unwritten: Vec<u8>,
    /// Whether the source has ended its stream.
    has_ended: bool,
    /// Whether the end has been forwarded.
    is_done: bool,
    /// Whether the flow waits for its source, and would therefore see an error of that socket.
    is_reading: bool,
    /// Whether the destination has closed its socket after it ended its own stream.
    is_abandoned: bool,
    write_error: Option<ErrorKind>,
}

impl Flow {
    /// Forwards bytes until a socket blocks or the flow ends. Returns only the errors of the source.
    fn advance(
        &mut self,
        context: &mut Context<'_>,
        from: &mut dyn Socket,
        to: &mut dyn Socket,
        reverse: &Self,
        on_transfer: &impl Fn(),
    ) -> io::Result<()> {
        self.is_reading = false;
        while !self.is_done && self.write_error.is_none() {
            match self.poll_flush(context, to) {
                Poll::Pending => break,
                Poll::Ready(Err(error)) => self.write_error = Some(error.kind()),
                Poll::Ready(Ok(())) if self.has_ended => self.is_done = true,
                Poll::Ready(Ok(())) => {
                    let copied =
                        BUFFER.with_borrow_mut(|buffer| self.poll_copy(context, from, to, buffer))?;
                    if copied.is_pending() {
                        self.is_reading = true;
                        break;
                    }
                    on_transfer();

                    // The kernel reports a reset only once. If a write got it, a read sees an ordinary end. `BrokenPipe`
                    // means that the stream had ended before the reset.
                    if self.has_ended
                        && let Some(kind) = reverse.write_error
                        && kind != ErrorKind::BrokenPipe
                    {
                        return Err(kind.into());
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads once, and keeps the bytes that the destination does not take at once. Pending only if the source is.
    fn poll_copy(
        &mut self,
        context: &mut Context<'_>,
        from: &mut dyn Socket,
        to: &mut dyn Socket,
        buffer: &mut [u8],
    ) -> Poll<io::Result<()>> {
        let mut buffer = ReadBuf::new(buffer);
        ready!(Pin::new(from).poll_read(context, &mut buffer))?;
        let bytes = buffer.filled();
        self.has_ended = bytes.is_empty();

        if !self.has_ended {
            match Pin::new(to).poll_write(context, bytes) {
                Poll::Ready(Ok(count)) => self.unwritten = bytes[count..].to_vec(),
                Poll::Ready(Err(error)) => self.write_error = Some(error.kind()),
                Poll::Pending => self.unwritten = bytes.to_vec(),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Writes the kept bytes, and then forwards the end of the stream if there is one.
    fn poll_flush(&mut self, context: &mut Context<'_>, to: &mut dyn Socket) -> Poll<io::Result<()>> {
        let mut to = Pin::new(to);
        while !self.unwritten.is_empty() {
            let count = ready!(to.as_mut().poll_write(context, &self.unwritten))?;
            self.unwritten = self.unwritten[count..].to_vec();
        }

        if !self.has_ended {
            return to.poll_flush(context);
        }
        // If the socket was reset, the next read reports that.
        match to.poll_shutdown(context) {
            Poll::Ready(Err(error)) if error.kind() == ErrorKind::NotConnected => Poll::Ready(Ok(())),
            outcome => outcome,
        }
    }

    /// Returns an earlier write error, or an error that is pending on the destination. Marks the flow as
    /// abandoned if the destination has closed its socket.
    fn check(&mut self, to: &dyn Socket, reverse: &Self) -> io::Result<()> {
        if let Some(kind) = self.write_error {
            return Err(kind.into());
        }
        match to.tcp().take_error()? {
            // A keepalive has found a closed socket. Its complete stream may still wait for a slow reader.
            Some(error) if error.kind() == ErrorKind::BrokenPipe => self.is_abandoned = true,
            Some(error) => return Err(error),
            None => self.is_abandoned |= reverse.is_done && to.is_closed(),
        }
        Ok(())
    }
}

struct Relay<'s> {
    near: &'s mut dyn Socket,
    far: &'s mut dyn Socket,
    /// From `near` to `far`.
    outward: Flow,
    /// From `far` to `near`.
    inward: Flow,
    checks: Interval,
}

impl Relay<'_> {
    fn write_error(&self) -> Option<ErrorKind> {
        self.outward.write_error.or(self.inward.write_error)
    }

    fn poll(&mut self, context: &mut Context<'_>, on_transfer: &impl Fn()) -> Poll<io::Result<()>> {
        let had_failed = self.write_error().is_some();
        self.outward.advance(context, self.near, self.far, &self.inward, on_transfer)?;
        self.inward.advance(context, self.far, self.near, &self.outward, on_transfer)?;
        if !had_failed && self.write_error().is_some() {
            // The other direction gets a full interval to forward its last bytes.
            self.checks.reset();
        }

        loop {
            let flows = [&self.outward, &self.inward];
            if flows.iter().all(|flow| flow.is_done || flow.write_error.is_some() || flow.is_abandoned) {
                let is_complete = flows.iter().any(|flow| flow.is_done) && self.write_error().is_none();
                let error = self.write_error().unwrap_or(ErrorKind::BrokenPipe);
                return Poll::Ready(if is_complete { Ok(()) } else { Err(error.into()) });
            }
            if flows.iter().all(|flow| flow.is_reading) {
                return Poll::Pending;
            }

            // A socket that is not being read does not report a reset, so check both at intervals.
            ready!(self.checks.poll_tick(context));
            self.outward.check(self.far, &self.inward)?;
            self.inward.check(self.near, &self.outward)?;
        }
    }
}

/// Forwards both streams until they have ended, without a time limit. Calls `on_transfer` after each read.
///
/// The sockets must have been prepared with [`super::prepare`]. Dropping them then resets both connections, unless this
/// function has returned `Ok`.
///
/// # Errors
/// Returns the first error of either socket. The end of a TLS stream without `close_notify` is an error.
pub async fn relay(near: &mut dyn Socket, far: &mut dyn Socket, on_transfer: impl Fn()) -> io::Result<()> {
    let mut checks = interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut relay = Relay { near, far, outward: Flow::default(), inward: Flow::default(), checks };
    poll_fn(move |context| relay.poll(context, &on_transfer)).await?;

    for socket in [&mut *near as &mut dyn Socket, far] {
        // Both streams are complete, so closing must no longer send a reset.
        rustix::net::sockopt::set_socket_linger(socket.tcp(), None)?;
        if socket.closes_last() {
            let tcp = socket.tcp();
            // Waits for the other end to close. An error or a timeout loses no data.
            timeout(CHECK_INTERVAL, tcp.peek(&mut [0])).await.ok();
        }
    }
    Ok(())
}
