//! Signal handling. The first SIGTERM or SIGINT starts a graceful shutdown, and the second forces an exit.
//! SIGHUP reloads the configuration.

use std::future::poll_fn;
use std::task::Poll;

use proto::error::Error;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Signal handlers that stay installed between waits, so that no signal is lost.
pub struct Signals(Vec<(SignalKind, Signal)>);

impl Signals {
    /// Installs handlers for SIGTERM and SIGINT for the lifetime of the process. Must be called within a
    /// Tokio runtime.
    ///
    /// # Errors
    /// `Kind::Internal` if a handler cannot be installed.
    pub fn new() -> Result<Self, Error> {
        Self(Vec::new()).with(SignalKind::terminate())?.with(SignalKind::interrupt())
    }

    /// Also handles SIGHUP, which would otherwise terminate the process.
    pub fn with_reload(self) -> Result<Self, Error> {
        self.with(SignalKind::hangup())
    }

    pub fn with(mut self, kind: SignalKind) -> Result<Self, Error> {
        let failed = |cause| Error::internal(format!("cannot listen for signals: {cause}"));
        self.0.push((kind, signal(kind).map_err(failed)?));
        Ok(self)
    }

    /// Waits for the next SIGTERM or SIGINT. Other signals stay pending.
    pub async fn next(&mut self) {
        self.next_of(|kind| kind == SignalKind::terminate() || kind == SignalKind::interrupt()).await;
    }

    /// Waits for the next handled signal.
    pub async fn next_any(&mut self) -> SignalKind {
        self.next_of(|_| true).await
    }

    async fn next_of(&mut self, is_wanted: fn(SignalKind) -> bool) -> SignalKind {
        let received = poll_fn(|context| {
            for (kind, signal) in &mut self.0 {
                if is_wanted(*kind) && signal.poll_recv(context).is_ready() {
                    return Poll::Ready(*kind);
                }
            }
            Poll::Pending
        });
        received.await
    }
}
