//! Service discovery: registers this node's services in external registries.
//!
//! Allocations publish their services to [`desired`]. The syncer is the only writer of a registry and makes
//! it match, through the [`consul`] or [`kv`] backend. Tasks wait for a registry only briefly, before they
//! are stopped. [`lookup`] reads from Consul for templates, and [`registrator`] registers unmanaged
//! containers.

pub mod consul;
pub mod desired;
pub mod http;
pub mod kv;
pub mod lookup;
mod outcomes;
pub mod registrator;
mod syncer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client_core::registry::diff::{Registered, Step};
use client_core::registry::key::Layout;
use desired::DesiredServices;
use proto::ids::NodeId;
use tokio_util::sync::CancellationToken;

use crate::clock::Clock;

/// Without a renewal for this long, the node's services stop passing. Covers three renewals and an agent
/// restart.
const LIVENESS_TTL: Duration = Duration::from_secs(12);

/// How often the agent renews its liveness in the registry.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(4);

const REGISTRY_RETRY_FIRST: Duration = Duration::from_millis(100);

/// Maximum backoff when a registry is unreachable. A registry must be back in sync within 10 s of recovering.
const REGISTRY_RETRY_MAX: Duration = Duration::from_secs(4);

/// Timeout of a registry request. The Consul agent answers from memory.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum size of a registry response. An entry has about 1 KiB, and a node has at most a few thousand.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// The registry matches the desired services.
    Up,
    /// The registry is reachable but rejects a service.
    Rejected {
        registry: &'static str,
        /// The service ID and the registry's error message.
        message: String,
    },
    Unavailable {
        registry: &'static str,
        /// The error of the last attempt.
        message: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum RegistryError {
    /// The registry is unreachable, or its response is invalid.
    #[error("{0}")]
    Unavailable(String),
    /// The registry rejected the request. An immediate retry would fail the same way.
    #[error("rejected: {0}")]
    Rejected(String),
}

type Result<T, E = RegistryError> = std::result::Result<T, E>;

/// A registry backend that the syncer writes this node's services to.
trait Registry: Send {
    /// Renews the agent's liveness and returns this node's registered services by ID.
    ///
    /// If `host` is set, the result includes all services on that host, and those that Registrator registered
    /// for its containers count as ours.
    async fn fetch(&mut self, host: Option<&str>) -> Result<BTreeMap<String, Registered>>;

    async fn renew(&mut self) -> Result<()>;

    /// Returns the time between two calls of [`Self::renew`].
    fn renew_interval(&self) -> Duration {
        KEEPALIVE_INTERVAL
    }

    /// Applies one change. Idempotent.
    async fn apply(&mut self, step: &Step) -> Result<()>;

    /// Called when the agent stops. The services must not stay passing for longer than after a `renew`.
    /// `is_empty` means that the node has no services.
    async fn close(&mut self, is_empty: bool) -> Result<()>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Config {
    /// The Consul service catalog, with health checks.
    Consul(consul::Config),
    Kv(kv::Config),
}

impl Config {
    /// Returns the registry's name, as used in agent.yml and in messages.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Consul(_) => "consul",
            Self::Kv(kv::Config { layout: Layout::Dns { .. }, .. }) => "skydns",
            Self::Kv(kv::Config { kind: kv::Kind::Consul, .. }) => "consul_kv",
            Self::Kv(kv::Config { kind: kv::Kind::Zookeeper, .. }) => "zookeeper",
            Self::Kv(_) => "etcd",
        }
    }
}

/// Keeps a registry in sync with the desired services until `stop` is canceled.
pub async fn sync(
    config: Config,
    node: NodeId,
    services: Arc<DesiredServices>,
    clock: Clock,
    stop: CancellationToken,
) {
    let name = config.name();
    match config {
        Config::Consul(config) => {
            syncer::run(consul::Consul::new(config, node), name, node, &services, clock, stop).await;
        }
        Config::Kv(config) => {
            syncer::run(kv::KvRegistry::new(config), name, node, &services, clock, stop).await;
        }
    }
}
