//! Sends the probes that [`client_core::ingress::health`] asks for.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use client_core::ingress::health::{Probe, ProbeResult};
use client_core::ingress::matching::forwarded_target;
use client_core::names::access::Refusal;
use hyper::body::Body as _;
use hyper::{Request, StatusCode, Version, header};
use proto::ids::AllocId;
use proto::ingress::CopyState;
use proto::model::Route;
use proto::time::boottime;
use proto::units::show_duration;
use tokio::time::{Instant, sleep, timeout};

use super::Ingress;
use super::backends::Sender;
use super::body::Upload;
use super::routes::ActiveRoute;
use crate::proxy::UpstreamStream;

/// The body of a response is read for this long, because a reset would fill the application's log with errors.
const BODY_TIMEOUT: Duration = Duration::from_secs(1);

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
                && !std::mem::replace(&mut is_logged, true)
            {
                tracing::warn!(
                    "{} fails requests: {cause}",
                    self.describe_copy(&route, alloc).unwrap_or_default()
                );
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
            Err(_) => (
                CopyState::Unanswered,
                format!(
                    "got no response in {}",
                    show_duration(Duration::from_secs(probe.time_limit.as_secs().max(1)))
                ),
            ),
        };
        ProbeResult::Failed(state, format!("GET {}{} {cause}", route.spec.host, probe.path))
    }

    async fn get(
        &self,
        route: &ActiveRoute,
        alloc: AllocId,
        path: &str,
        version: Version,
    ) -> Result<StatusCode, Failure> {
        let target = route.target.as_ref().ok_or(Failure::Refused(Refusal::NotReady))?;
        let connected = self.proxy.connect_copy(target, &route.ports, alloc).await;
        let stream = UpstreamStream::new(connected.map_err(Failure::Unreachable)?.map_err(Failure::Refused)?);

        let [(_, host), (scheme_header, scheme)] = route.spec.check_headers();
        let path = forwarded_target(&route.spec, path);
        let request = if version == Version::HTTP_2 {
            Request::get(format!("http://{host}{path}"))
        } else {
            Request::get(&*path).header(header::HOST, host)
        };
        let request = request
            .version(version)
            .header(scheme_header, scheme)
            .header(header::USER_AGENT, "minijob-check");
        let request = request.body(Upload::default()).map_err(protocol_error)?;

        let mut sender = Sender::open(stream, version).await.map_err(protocol_error)?;
        let (head, mut body) =
            sender.send(request).await.map_err(|it| protocol_error(it.into_error()))?.into_parts();
        // A body with a length must end or make progress. Any other may be a stream.
        let started = Instant::now();
        while body.size_hint().lower() > 0 && started.elapsed() < BODY_TIMEOUT {
            let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await else { break };
            frame.map_err(protocol_error)?;
        }

        tokio::spawn(timeout(BODY_TIMEOUT, async move {
            while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {}
            drop(sender);
        }));
        Ok(head.status)
    }

    /// Returns a text such as `web.0 on n1`.
    pub(super) fn describe_copy(&self, route: &ActiveRoute, alloc: AllocId) -> Option<String> {
        let (catalog, key) = (self.tables.catalog.borrow(), &route.target.as_ref()?.group);
        let copy = catalog.groups().get(key)?.copies.get(&alloc)?;
        let name = proto::names::alloc_name(&key.job.name, &key.group, copy.slot);
        Some(format!("{name} on {}", catalog.nodes().get(&copy.node)?.name))
    }
}

fn protocol_error(error: impl std::fmt::Display) -> Failure {
    Failure::Protocol(error.to_string())
}
