//! The ingress nodes and their routes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// The state of the ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IngressStatus {
    pub nodes: Vec<IngressNode>,
    /// The routes that the caller may see, ordered by host and path.
    pub routes: Vec<RouteView>,
    pub acme_directory: String,
    /// The contact of the ACME account. Empty for a token with a scope.
    pub email: String,
    pub trusted_proxies: Vec<String>,
    #[serde(default)]
    pub proxy_protocol: Vec<String>,
    pub access_log: bool,
}

/// A node on which the ingress is enabled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IngressNode {
    pub name: String,
    /// The HTTP port and the HTTPS port. Empty unless the node is up and listens.
    pub ports: Vec<u16>,
    /// The reason why the node does not listen. Absent while its proxy starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// A route of a job or of the web UI.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteView {
    /// The host and the path.
    pub name: String,
    pub url: String,
    /// `namespace` and `job` are empty for the web UI.
    pub namespace: String,
    pub job: String,
    /// The group and its port, the target of a redirect, or `web UI`.
    pub destination: String,
    /// `none`, `pending`, `issued`, or `secret NAME`.
    pub certificate: String,
    /// The expiry of an issued certificate.
    pub expires_at: Option<Timestamp>,
    /// The reason why the route is not served, or why its certificate cannot be ordered.
    pub problem: Option<String>,
    /// The requests of the past two minutes. Absent if there were none, and in the status of a job.
    pub traffic: Option<RouteTraffic>,
}

/// The recent responses of a route, on all ingress nodes together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteTraffic {
    pub requests: u64,
    /// The responses with a status of 400 to 499.
    pub client_errors: u64,
    /// The responses with a status of 500 or more.
    pub server_errors: u64,
    /// The requests that their clients gave up while no copy was answering.
    #[serde(default)]
    pub unanswered: u64,
    /// The mean time until the header of a response.
    pub mean_latency_ms: u64,
    #[serde(default)]
    pub max_latency_ms: u64,
}

impl RouteView {
    /// The value of `certificate` until the first order has succeeded.
    pub const PENDING: &str = "pending";

    /// Summarizes the recent traffic, such as `120 requests, 3 4xx, 0 5xx, 12 ms (up to 80 ms)`.
    #[must_use]
    pub fn show_traffic(&self) -> String {
        let Some(traffic) = self.traffic else { return "no requests".to_owned() };
        let RouteTraffic { requests, client_errors, server_errors, mean_latency_ms, max_latency_ms, .. } =
            traffic;
        let unanswered = match traffic.unanswered {
            0 => String::new(),
            count => format!(", {count} unanswered"),
        };
        format!(
            "{requests} requests, {client_errors} 4xx, {server_errors} 5xx{unanswered}, {mean_latency_ms} ms (up to {max_latency_ms} ms)"
        )
    }
}
