//! Decides whether a worker of the application may wait for a client whose buffer is full.
//!
//! The ingress does not know the number of workers. It sends a probe whenever one starts to wait, so the last one never does.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use pool::{Owner, Permit};
use proto::ids::AllocId;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::Ingress;
use super::routes::ActiveRoute;

/// One client occupies at most this many workers.
const MAX_WAITING: usize = 2;
/// A client with fewer buffered MiB has not caused the lack of space. It is served as without `buffer`.
const PAGE_MIB: usize = 16;
/// After a failed probe, no worker waits for the client for this long. Otherwise each of its queued requests would stall
/// the copy for the time of another probe.
const PENALTY: Duration = Duration::from_secs(30);

/// The worker that sends one buffered response.
#[derive(Clone)]
pub(super) struct Worker {
    pub(super) ingress: Arc<Ingress>,
    pub(super) route: ActiveRoute,
    pub(super) copy: AllocId,
    pub(super) client: Owner,
}

impl Worker {
    /// Counts the worker as waiting until the future is dropped. Returns only if the response must be aborted.
    pub(super) async fn wait(self) -> io::Error {
        let spool = &self.ingress.spool;
        if spool.responses.by_client.held_by(&self.client) < PAGE_MIB {
            return pending().await;
        }

        let permit = spool.waiting.try_acquire(&self.client, 1).map(Arc::new);
        if let Ok(permit) = permit
            && spool.waiting.held_by(&self.client) <= MAX_WAITING
        {
            // The probe outlasts the response, because many short waits stall a copy like a long one.
            let (abort, aborted) = oneshot::channel();
            tokio::spawn(self.clone().probe(permit.clone(), abort));
            if aborted.await.is_err() {
                return pending().await;
            }
        }

        self.ingress.failures.warn(format_args!(
            "route {} aborted a response that exceeds its client's buffer; serve large files from a route without `buffer`",
            self.route.spec.name()
        ));
        io::ErrorKind::QuotaExceeded.into()
    }

    async fn probe(self, _permit: Arc<Permit>, abort: oneshot::Sender<()>) {
        if self.ingress.has_free_worker(&self.route, self.copy).await {
            return;
        }

        let _penalty = self.ingress.spool.waiting.try_acquire(&self.client, MAX_WAITING);
        abort.send(()).ok();
        sleep(PENALTY).await;
    }
}
