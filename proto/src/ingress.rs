//! The configuration that the leader sends to the ingress nodes, and the traffic figures that they report.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::encoding::binary;
use crate::ids::{AllocId, JobKey};
use crate::model::{Route, RouteTls};

/// Everything that an ingress node needs besides the service catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    /// The clients whose `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// The load balancers whose connections must begin with a header of the PROXY protocol.
    pub proxy_protocol: Vec<IpNet>,
    pub access_log: bool,
    /// The thumbprint of the ACME account's key, from which the answer to every HTTP-01 challenge follows.
    pub thumbprint: Option<String>,
    /// The addresses of the servers, for the route of the web UI.
    pub servers: Vec<String>,
    pub routes: Vec<RouteEntry>,
    /// Certificates, keys and lists of users, by [`secret_label`] or [`certificate_label`].
    pub values: BTreeMap<String, Value>,
}

/// A route and its destination.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteEntry {
    /// Its `port` is set if it forwards to a group.
    pub route: Route,
    /// The ports that the same route had in earlier versions, newest first, for the copies that lack its `port`.
    pub earlier_ports: Vec<String>,
    /// The job and the name of its group. `None` is the web UI.
    pub group: Option<(JobKey, String)>,
    /// Whether the job is stopped or the group has a count of 0. Requests then do not wait for a copy.
    pub is_stopped: bool,
}

/// A confidential value, which `Debug` does not print.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value(#[serde(with = "binary")] pub Bytes);

impl fmt::Debug for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("(hidden)")
    }
}

/// Returns the label of a secret's value. It also binds the ciphertext in the state to its secret.
#[must_use]
pub fn secret_label(namespace: &str, name: &str) -> String {
    format!("secret {namespace}/{name}")
}

/// Returns the label of an ordered certificate, whose value is the private key and the chain in PEM.
#[must_use]
pub fn certificate_label(host: &str) -> String {
    format!("certificate {host}")
}

impl RouteEntry {
    #[must_use]
    pub fn job(&self) -> Option<&JobKey> {
        self.group.as_ref().map(|(job, _)| job)
    }

    /// Returns the labels of the certificate chain and of its key.
    #[must_use]
    pub fn tls_labels(&self) -> Option<[String; 2]> {
        match &self.route.tls {
            RouteTls::None => None,
            RouteTls::Auto => Some([&self.route.host; 2].map(|host| certificate_label(host))),
            RouteTls::Secrets { certificate, key } => {
                self.job().map(|job| [certificate, key].map(|name| secret_label(&job.namespace, name)))
            }
        }
    }

    /// Returns the label of the list of users.
    #[must_use]
    pub fn users_label(&self) -> Option<String> {
        Some(secret_label(&self.job()?.namespace, self.route.basic_auth.as_ref()?))
    }
}

/// The upper bounds of the latency histogram, in milliseconds. The last bucket has no bound.
pub const LATENCY_BOUNDS_MS: [u64; 22] = [
    1, 5, 10, 25, 50, 75, 100, 150, 250, 350, 500, 750, 1000, 1500, 2500, 3500, 5000, 7500, 10_000, 15_000,
    30_000, 60_000,
];

/// The responses of one route in some period. The latency is the time until the response's header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// The number of responses by status class, from 1xx to 5xx.
    pub responses: [u64; 5],
    /// The requests that their clients gave up while no copy was answering.
    pub unanswered: u64,
    /// The number of responses in each bucket of [`LATENCY_BOUNDS_MS`]. The counts are not cumulative.
    pub latencies: [u64; LATENCY_BOUNDS_MS.len() + 1],
    pub total_micros: u64,
    pub max_micros: u64,
}

impl Traffic {
    /// Without a status, the request counts as unanswered.
    pub fn record(&mut self, status: Option<u16>, latency: Duration) {
        match status {
            Some(status) => self.responses[usize::from(status / 100).clamp(1, 5) - 1] += 1,
            None => self.unanswered += 1,
        }

        let bucket = LATENCY_BOUNDS_MS.partition_point(|bound| Duration::from_millis(*bound) < latency);
        self.latencies[bucket] += 1;
        self.total_micros += latency.as_micros() as u64;
        self.max_micros = self.max_micros.max(latency.as_micros() as u64);
    }

    pub fn add(&mut self, other: &Self) {
        let sums = self.responses.iter_mut().chain(&mut self.latencies);
        let counts = other.responses.iter().chain(&other.latencies);
        for (sum, count) in sums.zip(counts) {
            *sum = sum.saturating_add(*count);
        }

        self.total_micros = self.total_micros.saturating_add(other.total_micros);
        self.unanswered = self.unanswered.saturating_add(other.unanswered);
        self.max_micros = self.max_micros.max(other.max_micros);
    }

    #[must_use]
    pub fn requests(&self) -> u64 {
        self.responses.into_iter().fold(self.unanswered, u64::saturating_add)
    }

    #[must_use]
    pub const fn client_errors(&self) -> u64 {
        self.responses[3]
    }

    #[must_use]
    pub const fn server_errors(&self) -> u64 {
        self.responses[4]
    }
}

/// The traffic of each route, by [`Route::name`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficByRoute(pub BTreeMap<String, Traffic>);

impl TrafficByRoute {
    pub fn add(&mut self, other: &Self) {
        for (route, traffic) in &other.0 {
            self.0.entry(route.clone()).or_default().add(traffic);
        }
    }
}

/// What a node has seen of a copy from the outside. A later variant overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CopyState {
    /// The servers have lost the copy's node, but that node still offers the copy to its peers.
    Reachable,
    /// The copy has just answered a request.
    Serving,
    /// Requests have failed or are late, and the ingress has not confirmed a fault yet.
    Suspected,
    /// The ingress cannot reach the copy's node.
    Unreachable,
    /// The copy answers with server errors.
    Errors,
    /// The copy accepts no connections, or gives no response in time.
    Unanswered,
}

impl CopyState {
    #[must_use]
    pub fn is_failure(self) -> bool {
        self > Self::Suspected
    }
}

/// The state of a copy, with its evidence. The greater of two verdicts is the worse one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Verdict {
    pub state: CopyState,
    /// The share of the examined requests that have failed.
    pub failed_percent: u8,
    /// Describes a failure, such as `GET shop.example.com/ got no response in 10s`.
    pub message: String,
}

impl From<CopyState> for Verdict {
    fn from(state: CopyState) -> Self {
        Self { state, failed_percent: 0, message: String::new() }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdicts(pub BTreeMap<AllocId, Verdict>);

/// Keeps the worst verdict of each copy.
impl FromIterator<(AllocId, Verdict)> for Verdicts {
    fn from_iter<I: IntoIterator<Item = (AllocId, Verdict)>>(all: I) -> Self {
        let mut worst = BTreeMap::new();
        for (alloc, verdict) in all {
            if worst.get(&alloc).is_none_or(|known| *known < verdict) {
                worst.insert(alloc, verdict);
            }
        }
        Self(worst)
    }
}

/// The observations of a node since its last report. It repeats a verdict every second while that applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficReport {
    pub routes: TrafficByRoute,
    pub copies: Verdicts,
}

impl TrafficReport {
    pub fn add(&mut self, later: &Self) {
        self.routes.add(&later.routes);
        self.copies.0.extend(later.copies.0.clone());
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.routes.0.is_empty() && self.copies.0.is_empty()
    }
}
