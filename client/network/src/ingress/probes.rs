//! Sends the ingress's own requests, such as the probes that [`client_core::ingress::health`] asks for.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use client_core::ingress::health::{Probe, ProbeResult};
use client_core::ingress::matching::forwarded_target;
use client_core::names::access::Refusal;
use hyper::body::{Body as _, Incoming};
use hyper::{Request, StatusCode, Version, header};
use proto::ids::AllocId;
use proto::ingress::CopyState;
use proto::model::Route;
use proto::time::boottime;
use proto::units::show_duration;
use tokio::time::{Instant, sleep, timeout};

use super::Ingress;
use super::body::{Upload, discard};
use super::routes::ActiveRoute;

/// The body of a response is read for this long, because a reset would fill the application's log with errors.
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
/// A free worker answers a cheap request within this time.
const WORKER_TIMEOUT: Duration = Duration::from_secs(1);

enum Failure {
    Unreachable(std::io::Error),
    Refused(Refusal),
    Protocol(String),
}

impl Ingress {
    /// Probes a copy until it is cleared or gone. `name` is that of the route, whose settings may change meanwhile.
    pub(super) async fn examine(self: Arc<Self>, name: String, alloc: AllocId) {
        let mut is_logged = false;
        loop {
            let Some(route) = self.routes.load().get(&name).cloned() else { return };
            let limit = route.spec.timeout.unwrap_or(Route::DEFAULT_TIMEOUT);
            let Some(probe) = route.health().next_probe(alloc, limit, boottime()) else { return };

            let result = self.probe(&route, alloc, &probe).await;
            let pause = route.health().record_probe(alloc, &probe, result.clone(), boottime());
            if let ProbeResult::Failed(_, cause) = result
                && route.health().is_unresponsive(Some(alloc), boottime())
                && !is_logged
            {
                is_logged = true;
                let copy = self.describe_copy(&route, alloc).unwrap_or_default();
                tracing::warn!("{copy} fails requests: {cause}");
            }
            sleep(pause).await;
        }
    }

    async fn probe(&self, route: &ActiveRoute, alloc: AllocId, probe: &Probe) -> ProbeResult {
        let exchange = async {
            let first = self.get(route, alloc, &probe.path, Version::HTTP_11).await;
            if !matches!(first, Err(Failure::Protocol(_))) {
                return first;
            }
            // A gRPC server speaks only HTTP/2.
            self.get(route, alloc, &probe.path, Version::HTTP_2).await.or(first)
        };

        let started = Instant::now();
        let (state, cause) = match timeout(probe.time_limit, exchange).await {
            // 501 is the answer of a server that has no handler for GET.
            Ok(Ok(status)) if !status.is_server_error() || status == StatusCode::NOT_IMPLEMENTED => {
                return ProbeResult::Answered(started.elapsed());
            }
            Ok(Ok(status)) => (CopyState::Errors, format!("returned {status}")),
            Ok(Err(Failure::Protocol(error))) => (CopyState::Errors, format!("failed: {error}")),
            Ok(Err(Failure::Refused(Refusal::Closed))) => {
                (CopyState::Unanswered, "was not accepted by the task".to_owned())
            }
            Ok(Err(Failure::Refused(refusal @ (Refusal::Denied | Refusal::UnknownNode)))) => {
                (CopyState::Unreachable, format!("was refused: {refusal}"))
            }
            Ok(Err(Failure::Refused(_))) => return ProbeResult::NotReady,
            Ok(Err(Failure::Unreachable(error))) => {
                (CopyState::Unreachable, format!("cannot reach its node from the ingress: {error}"))
            }
            Err(_) => {
                let whole_seconds = Duration::from_secs(probe.time_limit.as_secs().max(1));
                (CopyState::Unanswered, format!("got no response in {}", show_duration(whole_seconds)))
            }
        };
        ProbeResult::Failed(state, format!("GET {}{} {cause}", route.spec.host, probe.path))
    }

    /// Returns whether a new request ends promptly, with any result. Every public site gets requests for this path.
    pub(super) async fn has_free_worker(&self, route: &ActiveRoute, alloc: AllocId) -> bool {
        let path = format!("{}/robots.txt", route.spec.path.trim_end_matches('/'));
        timeout(WORKER_TIMEOUT, self.get(route, alloc, &path, Version::HTTP_11)).await.is_ok()
    }

    /// Requests a page from one copy, on a new connection.
    async fn get(
        &self,
        route: &ActiveRoute,
        alloc: AllocId,
        path: &str,
        version: Version,
    ) -> Result<StatusCode, Failure> {
        let target = route.target.as_ref().ok_or(Failure::Refused(Refusal::NotReady))?;
        let connected = self.proxy.connect_copy(target, &route.ports, alloc).await;
        let upstream = connected.map_err(Failure::Unreachable)?.map_err(Failure::Refused)?;

        let mut request = probe_request(&route.spec, path, version)?;
        route.request_headers.apply(request.headers_mut());
        let mut sender = self.backends.open(&route.spec, upstream, version).await.map_err(protocol_error)?;
        let response = sender.send(request).await.map_err(|failure| protocol_error(failure.into_error()))?;
        let (head, mut body) = response.into_parts();
        check_body(&mut body).await?;

        tokio::spawn(timeout(BODY_TIMEOUT, async move {
            discard(body).await;
            // The connection must stay open until here.
            drop(sender);
        }));
        Ok(head.status)
    }

    /// Returns a text such as `web.0 on n1`.
    pub(super) fn describe_copy(&self, route: &ActiveRoute, alloc: AllocId) -> Option<String> {
        let catalog = self.tables.catalog.borrow();
        let key = &route.target.as_ref()?.group;
        let copy = catalog.groups().get(key)?.copies.get(&alloc)?;
        let name = proto::names::alloc_name(&key.job.name, &key.group, copy.slot);
        Some(format!("{name} on {}", catalog.nodes().get(&copy.node)?.name))
    }
}

fn probe_request(route: &Route, path: &str, version: Version) -> Result<Request<Upload>, Failure> {
    let [(_, host), (scheme_header, scheme)] = route.check_headers();
    let path = forwarded_target(route, path);
    let request = if version == Version::HTTP_2 {
        Request::get(format!("http://{host}{path}"))
    } else {
        Request::get(&*path).header(header::HOST, host)
    };

    request
        .version(version)
        .header(scheme_header, scheme)
        .header(header::USER_AGENT, "minijob-check")
        .body(Upload::default())
        .map_err(protocol_error)
}

/// Waits until a body of a known length has ended, or still makes progress after [`BODY_TIMEOUT`]. Any other body may
/// be a stream, so it is not read.
async fn check_body(body: &mut Incoming) -> Result<(), Failure> {
    let started = Instant::now();
    while body.size_hint().lower() > 0 && started.elapsed() < BODY_TIMEOUT {
        let Some(frame) = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await else { break };
        frame.map_err(protocol_error)?;
    }
    Ok(())
}

fn protocol_error(error: impl std::fmt::Display) -> Failure {
    Failure::Protocol(error.to_string())
}
