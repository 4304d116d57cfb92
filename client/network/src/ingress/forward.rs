//! Forwards a request that has passed the rules of its route, and prepares the response for the client.

use std::sync::Arc;

use client_core::ingress::client::visitor_key;
use hyper::body::Body as _;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use pool::Owner;

use super::body::{Exchange, Permits, Reply, Upload, UploadError};
use super::buffer::Buffered;
use super::connection::BUFFER_BYTES;
use super::headers::{self, HeaderChanges, Origin, Protocol};
use super::outcome::{Outcome, Visitor};
use super::request::{Answer, Received, owner_of};
use super::routes::ActiveRoute;
use super::spool::PART_BYTES;
use super::workers::Worker;
use super::{Ingress, compress, sticky};

pub(super) struct Admitted<'o> {
    pub(super) request: Received,
    pub(super) origin: &'o Origin,
    /// The headers from the service in `forward_auth`.
    pub(super) approval: HeaderChanges,
    pub(super) permits: Permits,
}

impl Ingress {
    pub(super) async fn forward(
        self: &Arc<Self>,
        route: &ActiveRoute,
        admitted: Admitted<'_>,
        outcome: &mut Outcome<'_>,
    ) -> Answer {
        let Admitted { request: Received { mut head, mut body, peer }, origin, approval, permits } = admitted;
        let client = owner_of(origin.client);
        let protocol = backend_protocol(route, &head)?;
        let mut upgrade = head.extensions.remove::<OnUpgrade>();
        if protocol != Protocol::WebSocket {
            upgrade = None;
        }

        body.may_pause = protocol == Protocol::Http2;
        if route.spec.body_limit().is_some() {
            let received = Box::pin(self.receive(route, body, &client)).await;
            body = received.map_err(|error| outcome.fail_upload(&error))?;
        }
        if route.target.is_some() {
            outcome.visitor = Some(visitor(&head, &body, origin, protocol));
        }

        let preferred = if route.spec.sticky { sticky::copies(&head.headers) } else { Vec::new() };
        // An HTTP/1.0 client could not tell a truncated body of unknown length from a complete one.
        let may_compress = route.spec.compress && head.version != Version::HTTP_10;
        let encodings = if may_compress { head.headers.get(header::ACCEPT_ENCODING).cloned() } else { None };
        let mut request =
            headers::forwarded(head, body, origin, &route.spec, protocol).ok_or(StatusCode::BAD_REQUEST)?;
        route.reserved_headers.apply(request.headers_mut());
        approval.apply(request.headers_mut());
        route.request_headers.apply(request.headers_mut());

        let (mut response, lease) = self.backends.send(route, request, &preferred, outcome).await?;

        headers::remove_hop_by_hop(response.headers_mut());
        *response.version_mut() = Version::HTTP_11;
        if route.spec.sticky
            && let Some(copy) = outcome.alloc().filter(|copy| !preferred.contains(copy))
        {
            sticky::remember(response.headers_mut(), copy, &route.spec.path, origin.is_https);
        }

        let source = outcome.alloc().map(|alloc| (route.clone(), alloc));
        let exchange = Box::new(Exchange { _lease: lease, permits: Arc::new(permits), peer, source });
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            // A small response fits into the buffers of the sockets, and gRPC needs its trailers.
            let is_small = response.size_hint().exact().is_some_and(|bytes| bytes <= PART_BYTES as u64);
            let permits = exchange.permits.clone();
            let is_buffered = route.spec.buffer && protocol != Protocol::Http2 && !is_small;
            let response = if is_buffered && let Some(copy) = outcome.alloc() {
                let queue = self.spool.responses.queue(&route.job, &client);
                let worker =
                    Worker { ingress: self.clone(), route: route.clone(), copy, client: client.clone() };
                response.map(|body| Reply::buffered(body, exchange, queue, worker))
            } else {
                response.map(|body| Reply::Forwarded { body, exchange })
            };
            return Ok(self.encode(response, encodings, &client, permits).await);
        }

        let upgrade = upgrade.ok_or(StatusCode::BAD_GATEWAY)?;
        self.tasks.spawn(relay(upgrade, hyper::upgrade::on(&mut response), exchange));
        headers::add_upgrade(response.headers_mut());
        Ok(response.map(|_| Reply::Own(None)))
    }

    /// Applies `max_body` and `buffer`. A gRPC stream is never buffered, because it may wait for the response.
    async fn receive(
        &self,
        route: &ActiveRoute,
        mut body: Upload,
        client: &Owner,
    ) -> Result<Upload, UploadError> {
        body.limit(route.spec.body_limit().unwrap_or(u64::MAX))?;
        if !route.spec.buffer || body.may_pause || body.is_end_stream() {
            return Ok(body);
        }

        let buffered = Buffered::read_all(body, self.spool.uploads.queue(&route.job, client)).await;
        if let Err(UploadError::Buffer(error)) = &buffered {
            self.failures.warn(format_args!("route {} cannot buffer an upload: {error}", route.spec.name()));
        }
        buffered.map(Upload::buffered)
    }

    /// `encodings` are those that the client accepts, if the route has `compress`.
    /// This step follows the buffer, so that no worker of the application waits for the encoder.
    async fn encode(
        &self,
        response: Response<Reply>,
        encodings: Option<HeaderValue>,
        client: &Owner,
        permits: Arc<Permits>,
    ) -> Response<Reply> {
        if let Some(encodings) = encodings
            && compress::is_worthwhile(&response)
            && let Ok(permit) = self.compressions.try_acquire(client, 1)
        {
            let response = Box::pin(compress::apply(response, encodings, permit)).await;
            return response.map(|body| Reply::Compressed { body, permits });
        }
        response
    }
}

/// Returns the protocol to the backend, or 404 for a path that the route of the web UI does not offer.
fn backend_protocol(route: &ActiveRoute, head: &Parts) -> Result<Protocol, StatusCode> {
    if route.target.is_some() {
        return Ok(Protocol::of(head));
    }

    // The servers' port also has the gRPC services of the cluster's members, which must stay unreachable.
    let first_segment = head.uri.path().split('/').nth(1);
    match first_segment {
        Some("" | "ui" | "v1") => Ok(Protocol::Http2),
        _ => Err(StatusCode::NOT_FOUND),
    }
}

fn visitor(head: &Parts, body: &Upload, origin: &Origin, protocol: Protocol) -> Visitor {
    let is_long_upload = body.size_hint().exact().is_none_or(|bytes| bytes > BUFFER_BYTES as u64);
    // Any visitor can send gRPC to a copy that speaks only HTTP/1.1. That must not count against its working pages.
    let method = match protocol {
        Protocol::Http2 => Method::from_bytes(b"gRPC").unwrap_or_default(),
        Protocol::Http1 | Protocol::WebSocket => head.method.clone(),
    };

    Visitor {
        client: visitor_key(origin.client),
        method,
        url: head.uri.path_and_query().cloned(),
        is_page: head.method == Method::GET && protocol == Protocol::Http1 && head.uri.query().is_none(),
        is_stream: body.may_pause || is_long_upload,
    }
}

/// Forwards the bytes of a WebSocket until both sides have closed it, or the backend's node dies.
async fn relay(client: OnUpgrade, backend: OnUpgrade, _exchange: Box<Exchange>) {
    let Ok((client, backend)) = tokio::try_join!(client, backend) else { return };
    let mut client = TokioIo::new(client);
    let mut backend = TokioIo::new(backend);

    // An error needs no handling, because both connections are closed after it.
    tokio::io::copy_bidirectional(&mut client, &mut backend).await.ok();
}
