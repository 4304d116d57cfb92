//! Reads the origin of a request from its header, and rewrites the header for the backend.

use std::collections::BTreeMap;
use std::net::IpAddr;

use base64::Engine as _;
use client_core::ingress::client;
use client_core::ingress::matching::{forwarded_target, host_of};
use hyper::body::Body as _;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, Version};
use ipnet::IpNet;
use proto::model::Route;
use proto::model::route::AuthEndpoint;

use super::body::Upload;
use super::connection::Peer;

pub(super) const HTTP_PORT: u16 = 80;
pub(super) const HTTPS_PORT: u16 = 443;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The headers that apply to one connection (RFC 9110, section 7.6.1).
const HOP_BY_HOP: [&str; 7] = [
    "connection",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// The client of a request, and the URL that it has used.
#[derive(Debug)]
pub(super) struct Origin {
    pub(super) client: IpAddr,
    pub(super) is_https: bool,
    /// In lowercase, without the port.
    pub(super) host: String,
    pub(super) port: Option<u16>,
    authority: HeaderValue,
    is_from_trusted_proxy: bool,
}

/// The protocol between the ingress and the backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    WebSocket,
    Http2,
}

/// Headers to replace, each with its new values. A header without values is removed.
#[derive(Debug, Default)]
pub(super) struct HeaderChanges(pub(super) Vec<(HeaderName, Vec<HeaderValue>)>);

impl HeaderChanges {
    /// Parses the headers of a route. `Host` is left out, because HTTP/2 has it in the URL.
    pub(super) fn of(headers: &BTreeMap<String, String>) -> Self {
        let parse = |(name, value): (&String, &String)| {
            let values = if value.is_empty() { Vec::new() } else { vec![value.parse().ok()?] };
            Some((name.parse().ok()?, values))
        };
        Self(headers.iter().filter(|(name, _)| *name != "host").filter_map(parse).collect())
    }

    pub(super) fn apply(&self, headers: &mut HeaderMap) {
        for (name, values) in &self.0 {
            // An application that reads `_` like `-` must not find the client's own value.
            let plain = |byte| if b"_.".contains(&byte) { b'-' } else { byte };
            remove_where(headers, |other| other.bytes().map(plain).eq(name.as_str().bytes().map(plain)));
            headers.extend(values.iter().map(|value| (name.clone(), value.clone())));
        }
    }
}

impl Origin {
    /// Returns the URL that the client has asked for.
    pub(super) fn url(&self, target: &str) -> Vec<u8> {
        let scheme = if self.is_https { "https://" } else { "http://" };
        // A pattern must not be evaded with capitals or a final dot in the host.
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        format!("{scheme}{}{port}{target}", self.host).into_bytes()
    }

    /// Returns `None` for a request that is malformed, or that a backend could parse differently than the
    /// ingress.
    pub(super) fn of(head: &Parts, peer: &Peer, trusted: &[IpNet]) -> Option<Self> {
        let all = |name: HeaderName| head.headers.get_all(name).into_iter().map(HeaderValue::as_bytes);
        let is_plain = head.method != Method::CONNECT
            && head.uri.path().starts_with('/')
            && [header::HOST, header::TRANSFER_ENCODING].into_iter().all(|name| all(name).count() <= 1)
            && all(header::TRANSFER_ENCODING).all(|coding| coding.eq_ignore_ascii_case(b"chunked"));
        if !is_plain {
            return None;
        }

        let authority: HeaderValue = match head.uri.authority() {
            Some(authority) => authority.as_str().parse().ok()?,
            None => head.headers.get(header::HOST)?.clone(),
        };
        let text = authority.to_str().ok()?;

        let is_from_trusted_proxy = client::contains(trusted, peer.address);
        let is_https = match tokens(&head.headers, FORWARDED_PROTO).next() {
            Some(scheme) if is_from_trusted_proxy => scheme.eq_ignore_ascii_case("https") || scheme == "wss",
            _ => peer.is_tls,
        };

        Some(Self {
            client: client::address(peer.address, all(FORWARDED_FOR), trusted)?,
            is_https,
            host: host_of(text)?,
            port: text.split_once(':').and_then(|(_, port)| port.parse().ok()),
            authority,
            is_from_trusted_proxy,
        })
    }
}

impl Protocol {
    /// Chooses the protocol for a request. Only upgrades to WebSocket are forwarded, because one to `h2c`
    /// would bypass the rules of all routes.
    pub(super) fn of(head: &Parts) -> Self {
        let content_type = tokens(&head.headers, header::CONTENT_TYPE).next().unwrap_or_default();
        let is_grpc = content_type.split(['+', ';']).next() == Some("application/grpc");
        let has =
            |name, wanted: &str| tokens(&head.headers, name).any(|token| token.eq_ignore_ascii_case(wanted));

        match head.version {
            Version::HTTP_2 if is_grpc => Self::Http2,
            Version::HTTP_11 if has(header::UPGRADE, "websocket") && has(header::CONNECTION, "upgrade") => {
                Self::WebSocket
            }
            _ => Self::Http1,
        }
    }
}

/// Returns the request for the backend, or `None` if its target is invalid.
pub(super) fn forwarded(
    mut head: Parts,
    body: Upload,
    origin: &Origin,
    route: &Route,
    protocol: Protocol,
) -> Option<Request<Upload>> {
    let headers = &mut head.headers;
    describe_origin(headers, origin)?;
    if route.strip_prefix {
        headers.insert(FORWARDED_PREFIX, route.prefix().parse().ok()?);
    }

    let authority = match route.request_headers.get("host") {
        Some(host) => host.parse().ok()?,
        None => origin.authority.clone(),
    };
    let target = forwarded_target(route, head.uri.path_and_query()?.as_str());
    if protocol == Protocol::Http2 {
        headers.remove(header::HOST);
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        let scheme = if route.backend_tls { "https" } else { "http" };
        head.uri = format!("{scheme}://{}{target}", authority.to_str().ok()?).try_into().ok()?;
        head.version = Version::HTTP_2;
        return Some(Request::from_parts(head, body));
    }

    headers.insert(header::HOST, authority);
    set_framing(headers, &body);
    // Trailers could add the headers that were removed above.
    headers.remove(header::TRAILER);
    join_cookies(headers)?;
    if protocol == Protocol::WebSocket {
        add_upgrade(headers);
    }

    head.uri = target.try_into().ok()?;
    head.version = Version::HTTP_11;
    Some(Request::from_parts(head, body))
}

/// Returns the request that describes a client's request to the service in `forward_auth`.
pub(super) fn for_approval(
    head: &Parts,
    origin: &Origin,
    service: AuthEndpoint<'_>,
) -> Option<Request<Upload>> {
    let mut headers = head.headers.clone();
    describe_origin(&mut headers, origin)?;
    join_cookies(&mut headers)?;
    headers.remove(header::CONTENT_LENGTH);
    headers.remove(header::TRAILER);

    // The service decides by these three, and a trusted proxy may have passed on a client's own values.
    headers.insert(FORWARDED_HOST, origin.authority.clone());
    headers.insert(FORWARDED_METHOD, head.method.as_str().parse().ok()?);
    headers
        .insert(FORWARDED_URI, HeaderValue::from_bytes(head.uri.path_and_query()?.as_str().as_bytes()).ok()?);
    headers.insert(header::HOST, service.authority.parse().ok()?);

    let mut request = Request::get(service.target).body(Upload::default()).ok()?;
    *request.headers_mut() = headers;
    Some(request)
}

/// Derives the HTTP/1.1 framing from the body as it was parsed, never from the client's header.
fn set_framing(headers: &mut HeaderMap, body: &Upload) {
    let had_length = headers.remove(header::CONTENT_LENGTH).is_some();
    match body.size_hint().exact() {
        Some(0) if !had_length => {}
        Some(length) => {
            headers.insert(header::CONTENT_LENGTH, length.into());
        }
        None => {
            headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
    }
}

/// HTTP/2 clients split the `Cookie` header, but HTTP/1.1 allows only one (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) -> Option<()> {
    let cookies: Vec<&[u8]> = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1 {
        let joined: HeaderValue = cookies.join(&b"; "[..]).try_into().ok()?;
        headers.insert(header::COOKIE, joined);
    }
    Some(())
}

/// Replaces the headers about the client's connection with those of a proxy.
fn describe_origin(headers: &mut HeaderMap, origin: &Origin) -> Option<()> {
    remove_hop_by_hop(headers);
    remove_where(headers, |name| is_forged(name, origin.is_from_trusted_proxy));
    // The ingress itself sends `100 Continue` when the body is read.
    headers.remove(header::EXPECT);

    let scheme = if origin.is_https { "https" } else { "http" };
    let usual_port = if origin.is_https { HTTPS_PORT } else { HTTP_PORT };
    let client = HeaderValue::try_from(origin.client.to_string()).ok()?;

    // `insert` panics if the map is full, so reserve room for the headers below.
    headers.try_reserve(6).ok()?;
    headers.insert(FORWARDED_FOR, client.clone());
    headers.insert(REAL_IP, client);
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(scheme));
    // Existing values are kept. They come from a trusted proxy, because all others have been removed.
    headers.entry(FORWARDED_HOST).or_insert_with(|| origin.authority.clone());
    headers.entry(FORWARDED_PORT).or_insert_with(|| origin.port.unwrap_or(usual_port).into());
    Some(())
}

/// Returns whether an application could take a client's header for one of a proxy. PHP reads `_` and `.` like `-`.
fn is_forged(name: &str, is_from_trusted_proxy: bool) -> bool {
    if name.contains(['_', '.']) {
        return is_forged(&name.replace(['_', '.'], "-"), false);
    }

    let names_origin = name.starts_with("x-forwarded-") || ["forwarded", "x-real-ip"].contains(&name);
    // Some frameworks replace the path with the first two, and gunicorn with the others. Either bypasses a route's rules.
    let changes_path = ["x-original-url", "x-rewrite-url", "script-name", "path-info"].contains(&name);
    // CGI turns `Proxy` into `HTTP_PROXY`.
    changes_path || name == "proxy" || (names_origin && !is_from_trusted_proxy)
}

pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    if headers.contains_key(header::TRANSFER_ENCODING) {
        headers.remove(header::CONTENT_LENGTH);
    }

    // `Connection` lists further headers that apply only to this connection.
    let listed: Vec<HeaderName> =
        tokens(headers, header::CONNECTION).filter_map(|name| name.parse().ok()).collect();
    for name in listed {
        headers.remove(name);
    }
    remove_where(headers, |name| HOP_BY_HOP.contains(&name));
}

pub(super) fn add_upgrade(headers: &mut HeaderMap) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
}

/// Returns the user and the password of `Authorization: Basic`.
pub(super) fn basic_credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = base64::engine::general_purpose::STANDARD.decode(encoded.trim()).ok()?;
    let (user, password) = str::from_utf8(&decoded).ok()?.split_once(':')?;
    scheme.eq_ignore_ascii_case("basic").then(|| (user.to_owned(), password.to_owned()))
}

fn remove_where(headers: &mut HeaderMap, is_removed: impl Fn(&str) -> bool) {
    let names: Vec<HeaderName> = headers.keys().filter(|name| is_removed(name.as_str())).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// Returns the comma-separated parts of all values of a header.
pub(super) fn tokens(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}
