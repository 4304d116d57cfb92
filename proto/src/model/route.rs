//! Routes: the host names, paths and TCP ports under which the ingress nodes serve a group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ipnet::IpNet;
use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use super::{Group, Job, Protocol};
use crate::encoding::{is_default, optional_millis};

/// Sends the HTTP requests for a host and a path, or the connections to a TCP port, to a port of a group.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// A DNS name in lowercase. A first label of `*` matches any one label. Empty for a TCP route.
    #[serde_with(skip_apply)]
    pub host: String,
    /// A prefix of whole segments, such as `/api`. Only `/` itself and an exact path end with a slash.
    #[serde_with(skip_apply)]
    pub path: String,
    /// The name of the port. See [`Group::route_port`].
    pub port: Option<String>,
    /// Whether `path` is removed from the forwarded request.
    pub strip_prefix: bool,
    /// Redirects to this URL instead of forwarding. The path and the query of the request are appended.
    pub redirect: Option<String>,
    /// The clients that may use the route. Empty means all.
    pub allow_ips: Vec<IpNet>,
    /// The name of the secret that lists the users.
    pub basic_auth: Option<String>,
    pub tls: RouteTls,
    /// The time from the end of a request to the header of its response. `None` means [`Self::DEFAULT_TIMEOUT`], and no
    /// limit for gRPC, whose streams may send their header with the first message.
    #[serde(with = "optional_millis")]
    pub timeout: Option<Duration>,
    /// Whether the route matches only `path` itself, and nothing below it.
    pub exact: bool,
    /// The first rule that matches a request's URL answers it. Other requests are forwarded.
    pub redirect_rules: Vec<RedirectRule>,
    /// Whether a cookie keeps each client on one copy.
    pub sticky: bool,
    /// The headers to set in the forwarded request, by lowercase name. An empty value removes the header.
    pub request_headers: BTreeMap<String, String>,
    /// The same for the response.
    pub response_headers: BTreeMap<String, String>,
    /// Whether responses are compressed for the clients that accept it.
    pub compress: bool,
    /// The largest request body, in bytes.
    pub max_body: Option<u64>,
    /// Whether the ingress reads the whole body of a request before it connects to a copy.
    pub buffer: bool,
    /// Whether the copies serve HTTPS. Their certificates are not verified.
    pub backend_tls: bool,
    pub forward_auth: Option<ForwardAuth>,
    /// The port on every ingress node that makes this a TCP route. Only `port` and `allow_ips` apply to such a route.
    pub tcp: Option<u16>,
}

/// Redirects the requests whose URL matches a pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedirectRule {
    /// A regular expression that is searched in the whole URL, such as `https://shop.example.com/old?page=2`.
    pub from: String,
    /// Replaces the match. `$1` or `${1}` stands for a group.
    pub to: String,
    pub permanent: bool,
}

/// A service that must approve each request, as with `forwardAuth` in Traefik and `forward_auth` in Caddy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardAuth {
    /// `http://NAME:PORT/PATH`, with a service name as the route's job would use it.
    pub url: String,
    /// The lowercase names of the headers that are copied from the approval to the forwarded request.
    pub headers: Vec<String>,
}

/// The source of a route's certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteTls {
    /// The leader orders it from an ACME server.
    #[default]
    Auto,
    /// The route is served over plain HTTP.
    None,
    /// The names of the secrets with the certificate chain and the private key, in PEM.
    Secrets { certificate: String, key: String },
}

impl Route {
    /// The same as `proxy_read_timeout` in nginx.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

    /// The default of `max_body` with `buffer`.
    pub const DEFAULT_BUFFERED_BODY: u64 = 100 << 20;
    pub const MAX_BUFFERED_BODY: u64 = 1 << 30;
    /// The number of TCP routes in a cluster. An ingress process passes all its ports to its successor in one message.
    pub const MAX_TCP_ROUTES: usize = 250;

    /// Returns the size of the largest request body, in bytes.
    #[must_use]
    pub fn body_limit(&self) -> Option<u64> {
        self.max_body.or(self.buffer.then_some(Self::DEFAULT_BUFFERED_BODY))
    }

    /// Returns the headers that make a health check look like a request through this route. Frameworks such as Django
    /// refuse an unknown host, and redirect plain HTTP.
    #[must_use]
    pub fn check_headers(&self) -> [(&'static str, String); 2] {
        let scheme = if self.tls == RouteTls::None { "http" } else { "https" };
        let host = self.request_headers.get("host").cloned().unwrap_or_else(|| self.host.replace('*', "www"));
        [("host", host), ("x-forwarded-proto", scheme.to_owned())]
    }

    /// Returns a route for all paths of a host, with default settings.
    #[must_use]
    pub fn new(host: impl Into<String>) -> Self {
        Self { host: host.into(), path: "/".to_owned(), ..Self::default() }
    }

    /// Returns a TCP route from a port of the ingress nodes.
    #[must_use]
    pub fn new_tcp(port: u16) -> Self {
        Self { tcp: Some(port), tls: RouteTls::None, ..Self::new("") }
    }

    /// Returns the name of the node condition that an agent raises if it cannot open the port of a TCP route.
    #[must_use]
    pub fn blocked_port_condition(port: u16) -> String {
        format!("ingress: route tcp:{port}")
    }

    /// Returns a name that is unique in a cluster: `shop.example.com/api`, `shop.example.com/health$` for an exact path,
    /// or `tcp:2222`.
    #[must_use]
    pub fn name(&self) -> String {
        match self.tcp {
            Some(port) => format!("tcp:{port}"),
            None if self.exact => format!("{}{}$", self.host, self.path),
            None => format!("{}{}", self.host, self.prefix()),
        }
    }

    /// Returns the path without a final slash.
    #[must_use]
    pub fn prefix(&self) -> &str {
        self.path.trim_end_matches('/')
    }

    #[must_use]
    pub const fn has_access_rules(&self) -> bool {
        self.basic_auth.is_some() || self.forward_auth.is_some() || !self.allow_ips.is_empty()
    }

    /// Returns whether some host name, or the TCP port, matches both routes.
    #[must_use]
    pub fn shares_host(&self, other: &Self) -> bool {
        if self.tcp.is_some() || other.tcp.is_some() {
            return self.tcp == other.tcp;
        }

        let covers = |wildcard: &str, host: &str| wildcard_of(host).is_some_and(|it| it == wildcard);
        self.host == other.host || covers(&self.host, &other.host) || covers(&other.host, &self.host)
    }

    /// Returns the names of the secrets that the route needs.
    pub fn secrets(&self) -> impl Iterator<Item = &String> {
        let tls = match &self.tls {
            RouteTls::Secrets { certificate, key } => Some([certificate, key]),
            RouteTls::Auto | RouteTls::None => None,
        };
        tls.into_iter().flatten().chain(&self.basic_auth)
    }
}

impl RedirectRule {
    /// The memory of one compiled pattern. All routes of the cluster are in one process.
    const PATTERN_BYTES: usize = 64 << 10;

    /// Compiles `from`. Its classes, such as `\w`, match only ASCII.
    pub fn pattern(&self) -> Result<Regex, regex::Error> {
        let mut builder = RegexBuilder::new(&self.from);
        builder.unicode(false).size_limit(Self::PATTERN_BYTES).dfa_size_limit(Self::PATTERN_BYTES).build()
    }
}

/// The parts of [`ForwardAuth::url`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthEndpoint<'u> {
    /// The host and the port, as they were written.
    pub authority: &'u str,
    pub host: &'u str,
    pub port: u16,
    /// The path and the query.
    pub target: &'u str,
}

impl ForwardAuth {
    /// Returns `None` unless the URL has the form `http://HOST[:PORT][/PATH]`.
    #[must_use]
    pub fn endpoint(&self) -> Option<AuthEndpoint<'_>> {
        let rest = self.url.strip_prefix("http://")?;
        let (authority, target) = rest.find('/').map_or((rest, "/"), |slash| rest.split_at(slash));
        let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));

        // The names of Compose services may have underscores.
        let is_valid = is_host_name(&host.to_ascii_lowercase().replace('_', "x"))
            && target.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"#<>\\`".contains(&byte));
        is_valid.then_some(AuthEndpoint { authority, host, port: port.parse().ok()?, target })
    }
}

/// Returns the wildcard that matches a host: `*.example.com` for `shop.example.com`.
#[must_use]
pub fn wildcard_of(host: &str) -> Option<String> {
    Some(format!("*.{}", host.split_once('.')?.1))
}

/// Returns whether a text is a lowercase DNS name of RFC 1123, and not an IP address.
#[must_use]
pub fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        (1..=63).contains(&label.len()) && label.bytes().all(fits) && label.trim_matches('-') == label
    };
    text.len() <= 253 && text.split('.').all(is_label) && text.parse::<std::net::Ipv4Addr>().is_err()
}

/// Parses a network such as `10.0.0.0/8`, or a single address.
#[must_use]
pub fn parse_network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<std::net::IpAddr>().ok().map(IpNet::from))
}

impl Job {
    pub fn routes(&self) -> impl Iterator<Item = &Route> {
        self.groups.values().flat_map(|group| &group.routes)
    }
}

impl Group {
    /// Returns the port that a route forwards to: its `port`, or else the only TCP port, or else the port `http`.
    /// Returns `None` for a redirect.
    #[must_use]
    pub fn route_port<'g>(&'g self, route: &'g Route) -> Option<&'g str> {
        let tcp =
            || self.ports.iter().filter(|(_, port)| port.protocol != Protocol::Udp).map(|(name, _)| name);
        let default = || tcp().find(|name| *name == "http" || tcp().nth(1).is_none());
        route.port.as_ref().or_else(default).filter(|_| route.redirect.is_none()).map(String::as_str)
    }

    #[must_use]
    pub fn routed_ports(&self) -> BTreeSet<&str> {
        self.routes.iter().filter_map(|route| self.route_port(route)).collect()
    }

    /// Returns whether a container's port stays unpublished, so that no client can get around the rules of its route.
    /// A port with `static` or `address` is published anyway.
    #[must_use]
    pub fn is_route_only(&self, port: &str) -> bool {
        self.routes.iter().any(|route| self.route_port(route) == Some(port))
            && self.ports.get(port).is_some_and(|port| port.number.is_none() && port.address.is_none())
            && self.publisher(port).is_some()
    }
}
