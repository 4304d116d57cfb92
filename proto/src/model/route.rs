//! Routes: the host names and paths under which the ingress nodes serve a group.

use std::collections::BTreeSet;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Group, Job, Protocol};
use crate::encoding::{is_default, optional_millis};

/// Sends the HTTP requests for a host and a path to a port of a group.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// A DNS name in lowercase. A first label of `*` matches any one label.
    #[serde_with(skip_apply)]
    pub host: String,
    /// A prefix of whole segments, such as `/api`. Only `/` itself ends with a slash.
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

    /// Returns the headers that make a health check look like a request through this route. Frameworks such as Django
    /// refuse an unknown host, and redirect plain HTTP.
    #[must_use]
    pub fn check_headers(&self) -> [(&'static str, String); 2] {
        let scheme = if self.tls == RouteTls::None { "http" } else { "https" };
        [("host", self.host.replace('*', "www")), ("x-forwarded-proto", scheme.to_owned())]
    }

    /// Returns a route for all paths of a host, with default settings.
    #[must_use]
    pub fn new(host: impl Into<String>) -> Self {
        Self { host: host.into(), path: "/".to_owned(), ..Self::default() }
    }

    /// Returns the host and the path, such as `shop.example.com/api`. It is unique in a cluster.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}{}", self.host, self.prefix())
    }

    /// Returns the path without a final slash.
    #[must_use]
    pub fn prefix(&self) -> &str {
        self.path.trim_end_matches('/')
    }

    #[must_use]
    pub const fn has_access_rules(&self) -> bool {
        self.basic_auth.is_some() || !self.allow_ips.is_empty()
    }

    /// Returns whether some host name matches both routes.
    #[must_use]
    pub fn shares_host(&self, other: &Self) -> bool {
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
