//! Asks the service in a route's `forward_auth` whether a request may pass. The protocol is that of Traefik and Caddy.

use std::io;
use std::net::SocketAddrV4;

use client_core::names::resolve::{Resolution, resolve};
use http_body_util::{BodyExt as _, Limited};
use hyper::header::HeaderName;
use hyper::http::request::Parts;
use hyper::{Response, Version};
use proto::catalog::GroupKey;
use proto::model::route::AuthEndpoint;
use proto::model::{ForwardAuth, Route};

use super::Ingress;
use super::backends::Sender;
use super::body::Reply;
use super::headers::{self, HeaderChanges, Origin};
use super::routes::ActiveRoute;
use crate::proxy::UpstreamStream;
use crate::tunnel::within;

/// The largest body of the service's answer, such as a login page.
const MAX_ANSWER_BYTES: usize = 256 << 10;

pub(super) enum Decision {
    /// Holds the headers that the service has sent for the application. Those that it has omitted are removed.
    Approved(HeaderChanges),
    /// Holds the response for the client, which is usually a redirect to a login page.
    Denied(Response<Reply>),
}

impl Ingress {
    /// # Errors
    /// If the service does not answer within the route's timeout.
    pub(super) async fn ask_for_approval(
        &self,
        route: &ActiveRoute,
        auth: &ForwardAuth,
        head: &Parts,
        origin: &Origin,
    ) -> io::Result<Decision> {
        let limit = route.spec.timeout.unwrap_or(Route::DEFAULT_TIMEOUT);
        let decision = within(limit, self.ask(route, auth, head, origin)).await;
        decision.map_err(|error| io::Error::other(format!("cannot ask {}: {error}", auth.url)))
    }

    async fn ask(
        &self,
        route: &ActiveRoute,
        auth: &ForwardAuth,
        head: &Parts,
        origin: &Origin,
    ) -> io::Result<Decision> {
        let endpoint = auth.endpoint().ok_or(io::ErrorKind::InvalidInput)?;
        let request = headers::for_approval(head, origin, endpoint).ok_or(io::ErrorKind::InvalidInput)?;
        let caller = &route.target.as_ref().ok_or(io::ErrorKind::InvalidInput)?.group;

        // Only this step is reported as a problem, because a visitor could make the later ones fail.
        let upstream =
            async { self.proxy.connect(&caller.job, self.address_of(endpoint, caller)?).await }.await;
        route.set_auth_error(upstream.as_ref().err());
        let upstream = upstream?;

        let mut sender = Sender::open(UpstreamStream::new(upstream), Version::HTTP_11).await?;
        let answer = sender.send(request).await.map_err(|failure| io::Error::other(failure.into_error()))?;

        let (mut answer, body) = answer.into_parts();
        let body = Limited::new(body, MAX_ANSWER_BYTES).collect().await.map_err(io::Error::other)?;
        if answer.status.is_informational() {
            return Err(io::Error::other(format!("it has answered {}", answer.status)));
        }
        if !answer.status.is_success() {
            headers::remove_hop_by_hop(&mut answer.headers);
            answer.version = Version::HTTP_11;
            return Ok(Decision::Denied(Response::from_parts(answer, Reply::Own(Some(body.to_bytes())))));
        }

        let names = auth.headers.iter().filter_map(|name| name.parse::<HeaderName>().ok());
        let with_values =
            |name: HeaderName| (name.clone(), answer.headers.get_all(name).iter().cloned().collect());
        Ok(Decision::Approved(HeaderChanges(names.map(with_values).collect())))
    }

    /// Resolves the service's name as a task of `caller` would.
    fn address_of(&self, endpoint: AuthEndpoint<'_>, caller: &GroupKey) -> io::Result<SocketAddrV4> {
        let labels: Vec<&[u8]> = endpoint.host.split('.').map(str::as_bytes).collect();
        let address = match resolve(&self.tables.catalog.borrow(), Some(caller), &labels, None) {
            Resolution::Address(address) => Some(address),
            Resolution::Addresses(addresses) => addresses.first().copied(),
            Resolution::NoSuchName | Resolution::Foreign | Resolution::NeedsCaller => None,
        };

        let unknown = || io::Error::other(format!("no service has the name {}", endpoint.host));
        Ok(SocketAddrV4::new(address.ok_or_else(unknown)?, endpoint.port))
    }
}
