//! Answers one request: finds its route, and applies the route's rules.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use client_core::ingress::client::{contains, limit_key};
use client_core::ingress::matching::{NoMatch, forwarded_target};
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode};
use pki::users::Users;
use pool::Owner;
use proto::model::RouteTls;
use tokio::time::timeout;

use super::access_log::Entry;
use super::body::{Permits, Reply, Upload};
use super::connection::Peer;
use super::forward::Admitted;
use super::forward_auth::Decision;
use super::headers::{self, HTTP_PORT, HTTPS_PORT, HeaderChanges, Origin};
use super::outcome::Outcome;
use super::routes::{ActiveRoute, Routes};
use super::{Ingress, stall};

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
const PASSWORD_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// An error is the status of a page that the ingress writes itself.
pub(super) type Answer = Result<Response<Reply>, StatusCode>;

/// A request, and the connection on which it has arrived.
pub(super) struct Received {
    pub(super) head: Parts,
    pub(super) body: Upload,
    pub(super) peer: Arc<Peer>,
}

impl Ingress {
    pub(super) async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
        peer: Arc<Peer>,
    ) -> Result<Response<Reply>, !> {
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
        self: &Arc<Self>,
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
            let url = format!("https://{}{port}{}", origin.host, target(&head));
            return redirect(&head, url.as_bytes(), true);
        }

        outcome.route = Some(route);
        let request = Received { head, body, peer };
        let mut response =
            self.serve_route(route, request, origin, outcome).await.unwrap_or_else(status_page);
        route.response_headers.apply(response.headers_mut());
        Ok(response)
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
        self: &Arc<Self>,
        route: &ActiveRoute,
        request: Received,
        origin: &Origin,
        outcome: &mut Outcome<'_>,
    ) -> Answer {
        let head = &request.head;
        let permits = self.admit(route, origin.client)?;
        if let Some(users) = &route.users {
            Box::pin(self.authenticate(route, users.clone(), head, &owner_of(origin.client))).await?;
        }
        if route.is_stopped {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }

        let mut approval = HeaderChanges::default();
        if let Some(auth) = &route.spec.forward_auth {
            match Box::pin(self.ask_for_approval(route, auth, head, origin)).await {
                Ok(Decision::Approved(headers)) => approval = headers,
                Ok(Decision::Denied(response)) => return Ok(response),
                Err(error) => {
                    outcome.error = Some(error.to_string());
                    return Err(StatusCode::BAD_GATEWAY);
                }
            }
        }

        if let Some(url) = &route.spec.redirect {
            let target = forwarded_target(&route.spec, target(head));
            return redirect(head, format!("{}{target}", url.trim_end_matches('/')).as_bytes(), true);
        }
        if !route.spec.redirect_rules.is_empty()
            && let Some((url, is_permanent)) = route.redirect_of(&origin.url(target(head)))
        {
            return redirect(head, &url, is_permanent);
        }

        self.forward(route, Admitted { request, origin, approval, permits }, outcome).await
    }

    /// Applies `allow_ips` and the limits. Fails with 403, 429 or 503.
    pub(super) fn admit(&self, route: &ActiveRoute, client: IpAddr) -> Result<Permits, StatusCode> {
        if !route.spec.allow_ips.is_empty() && !contains(&route.spec.allow_ips, client) {
            return Err(StatusCode::FORBIDDEN);
        }

        let unavailable = |_| StatusCode::SERVICE_UNAVAILABLE;
        Ok([
            self.requests_by_client
                .try_acquire(&owner_of(client), 1)
                .map_err(|_| StatusCode::TOO_MANY_REQUESTS)?,
            self.requests_by_route.try_acquire(&route.owner, 1).map_err(unavailable)?,
            self.requests_by_job.try_acquire(&route.job, 1).map_err(unavailable)?,
        ])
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

/// Returns the owner against whose share a client's requests count.
pub(super) fn owner_of(client: IpAddr) -> Owner {
    Owner::Address(limit_key(client))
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

fn redirect(head: &Parts, location: &[u8], is_permanent: bool) -> Answer {
    // After a 301 or a 302, clients turn a POST into a GET.
    let status = match (head.method.is_safe(), is_permanent) {
        (true, true) => StatusCode::MOVED_PERMANENTLY,
        (true, false) => StatusCode::FOUND,
        (false, true) => StatusCode::PERMANENT_REDIRECT,
        (false, false) => StatusCode::TEMPORARY_REDIRECT,
    };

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
