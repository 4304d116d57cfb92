//! Answers one request: finds its route, applies the route's rules, and forwards it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use client_core::ingress::client::{contains, limit_key, visitor_key};
use client_core::ingress::matching::{NoMatch, forwarded_target};
use hyper::body::{Body as _, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use pki::users::Users;
use pool::Owner;
use proto::model::RouteTls;
use tokio::time::timeout;

use super::access_log::Entry;
use super::body::{Exchange, Reply, Upload};
use super::connection::{BUFFER_BYTES, Peer};
use super::headers::{self, HTTP_PORT, HTTPS_PORT, Origin, Protocol};
use super::outcome::{Outcome, Visitor};
use super::routes::{ActiveRoute, Routes};
use super::{Ingress, stall};

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
const PASSWORD_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// An error is the status of a page that the ingress writes itself.
type Answer = Result<Response<Reply>, StatusCode>;

impl Ingress {
    pub(super) async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
        peer: Arc<Peer>,
    ) -> Result<Response<Reply>, Infallible> {
        let routes = self.routes.load_full();
        let (head, body) = request.into_parts();
        let origin = Origin::of(&head, &peer, &routes.config.trusted_proxies);
        let entry = routes.config.access_log.then(|| Entry::new(&head, &peer, origin.as_ref()));
        let mut outcome = Outcome::new(&self, entry);
        let is_head = head.method == Method::HEAD;

        let answer = match origin {
            Some(origin) => {
                self.dispatch(&routes, head, Upload::new(body), &origin, peer, &mut outcome).await
            }
            None => Err(StatusCode::BAD_REQUEST),
        };

        let mut response = answer.unwrap_or_else(status_page);
        if is_head && let Reply::Own(text) = response.body_mut() {
            *text = None;
        }
        outcome.status = Some(response.status());
        stall::set_waiting_for_client(true);
        Ok(response)
    }

    /// Answers ACME challenges and redirects to HTTPS. Passes every other request to its route.
    async fn dispatch<'r>(
        &self,
        routes: &'r Routes,
        head: Parts,
        body: Upload,
        origin: &Origin,
        peer: Arc<Peer>,
        outcome: &mut Outcome<'r>,
    ) -> Answer {
        if let Some(answer) = challenge_answer(routes, &origin.host, head.uri.path()) {
            return Ok(page(StatusCode::OK, answer));
        }

        let route = routes.table.find(&origin.host, head.uri.path()).map_err(|reason| match reason {
            NoMatch::Unknown => StatusCode::NOT_FOUND,
            NoMatch::AmbiguousPath => StatusCode::BAD_REQUEST,
        })?;
        if route.spec.tls != RouteTls::None && !origin.is_https {
            let port = self.https_port_suffix(origin);
            return redirect(&head, format!("https://{}{port}{}", origin.host, target(&head)));
        }

        outcome.route = Some(route);
        self.serve_route(route, head, body, origin, peer, outcome).await
    }

    /// Returns the `:PORT` for a redirect to HTTPS, or an empty string for the default port.
    fn https_port_suffix(&self, origin: &Origin) -> String {
        // A client that has used the default port may have come through a port mapping.
        let has_used_custom_port = origin.port.is_some_and(|port| port != HTTP_PORT);
        match self.https_port {
            Some(port) if port != HTTPS_PORT && has_used_custom_port => format!(":{port}"),
            _ => String::new(),
        }
    }

    /// Applies the access rules and the limits of a route, and then redirects or forwards the request.
    async fn serve_route(
        &self,
        route: &ActiveRoute,
        mut head: Parts,
        mut body: Upload,
        origin: &Origin,
        peer: Arc<Peer>,
        outcome: &mut Outcome<'_>,
    ) -> Answer {
        if !route.spec.allow_ips.is_empty() && !contains(&route.spec.allow_ips, origin.client) {
            return Err(StatusCode::FORBIDDEN);
        }

        let client = Owner::Address(limit_key(origin.client));
        let unavailable = |_| StatusCode::SERVICE_UNAVAILABLE;
        let permits = [
            self.requests_by_client.try_acquire(&client, 1).map_err(|_| StatusCode::TOO_MANY_REQUESTS)?,
            self.requests_by_route.try_acquire(&route.owner, 1).map_err(unavailable)?,
            self.requests_by_job.try_acquire(&route.job, 1).map_err(unavailable)?,
        ];
        if let Some(users) = &route.users {
            Box::pin(self.authenticate(route, users.clone(), &head, &client)).await?;
        }

        if route.is_stopped {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }
        if let Some(url) = &route.spec.redirect {
            let target = forwarded_target(&route.spec, target(&head));
            return redirect(&head, format!("{}{target}", url.trim_end_matches('/')));
        }

        let protocol = backend_protocol(route, &head)?;
        let mut upgrade = head.extensions.remove::<OnUpgrade>();
        if protocol != Protocol::WebSocket {
            upgrade = None;
        }
        body.may_pause = protocol == Protocol::Http2;
        if route.target.is_some() {
            outcome.visitor = Some(visitor(&head, &body, origin, protocol));
        }

        let request =
            headers::forwarded(head, body, origin, &route.spec, protocol).ok_or(StatusCode::BAD_REQUEST)?;
        let (mut response, lease) = self.backends.send(route, request, outcome).await?;

        let source = outcome.alloc().map(|alloc| (route.clone(), alloc));
        let exchange = Box::new(Exchange { _lease: lease, permits: Arc::new(permits), _peer: peer, source });
        headers::remove_hop_by_hop(response.headers_mut());
        *response.version_mut() = Version::HTTP_11;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response.map(|body| Reply::Forwarded { body, exchange }));
        }

        let upgrade = upgrade.ok_or(StatusCode::BAD_GATEWAY)?;
        self.tasks.spawn(relay(upgrade, hyper::upgrade::on(&mut response), exchange));
        headers::add_upgrade(response.headers_mut());
        Ok(response.map(|_| Reply::Own(None)))
    }

    /// Checks the basic authentication of a request. Fails with 401, or with 429 if too many checks are
    /// running.
    async fn authenticate(
        &self,
        route: &ActiveRoute,
        users: Arc<Users>,
        head: &Parts,
        client: &Owner,
    ) -> Result<(), StatusCode> {
        let (user, password) = headers::basic_credentials(&head.headers).ok_or(StatusCode::UNAUTHORIZED)?;
        let is_correct = match users.check(&user, &password) {
            Some(is_correct) => is_correct,
            None => {
                // Visitors who guess passwords must delay neither the other clients nor the other routes.
                let acquire = async {
                    let of_client = route.password_checks.acquire(client, 1).await;
                    (of_client, self.password_checks.acquire(&route.owner, 1).await)
                };
                let permits = timeout(PASSWORD_CHECK_TIMEOUT, acquire).await;
                let permits = permits.map_err(|_| StatusCode::TOO_MANY_REQUESTS)?;

                let verify = move || {
                    // The thread keeps the permits, because it continues if the client gives up.
                    let _permits = permits;
                    // Another request of the same page may have verified the password in the meantime.
                    users.check(&user, &password).unwrap_or_else(|| users.verify(&user, &password))
                };
                tokio::task::spawn_blocking(verify).await.unwrap_or(false)
            }
        };

        if is_correct { Ok(()) } else { Err(StatusCode::UNAUTHORIZED) }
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
    Visitor {
        client: visitor_key(origin.client),
        method: head.method.clone(),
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

/// Returns the key authorization of an HTTP-01 challenge (RFC 8555, section 8.3). It is only valid for the cluster's
/// account, so every token can get an answer.
fn challenge_answer(routes: &Routes, host: &str, path: &str) -> Option<String> {
    let token = path.strip_prefix(CHALLENGE_PATH)?;
    let thumbprint = routes.config.thumbprint.as_ref()?;

    let is_token = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let uses_acme = routes.table.of_host(host).iter().any(|route| route.spec.tls == RouteTls::Auto);
    (is_token && uses_acme).then(|| format!("{token}.{thumbprint}"))
}

/// Returns the path and the query.
fn target(head: &Parts) -> &str {
    head.uri.path_and_query().map_or("/", |target| target.as_str())
}

fn redirect(head: &Parts, location: String) -> Answer {
    // After a 301, clients turn a POST into a GET.
    let status =
        if head.method.is_safe() { StatusCode::MOVED_PERMANENTLY } else { StatusCode::PERMANENT_REDIRECT };

    let mut response = status_page(status);
    let location = location.try_into().map_err(|_| StatusCode::BAD_REQUEST)?;
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

/// Returns a page that says nothing but its status.
fn status_page(status: StatusCode) -> Response<Reply> {
    let mut response = page(status, format!("{status}\n"));
    if status == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static("Basic realm=\"restricted\", charset=\"UTF-8\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

fn page(status: StatusCode, text: String) -> Response<Reply> {
    let mut response = Response::new(Reply::Own(Some(text.into())));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}
