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
pub mod registrator;
mod syncer;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use client_core::registry::diff::{Shown, Step};
use client_core::registry::key::Layout;
use desired::DesiredServices;
use proto::ids::NodeId;
use tokio_util::sync::CancellationToken;

use crate::clock::Clock;

/// Without a renewal for this long, the node's services stop passing. Covers three renewals and an agent
/// restart.
const LIVENESS_TTL: Duration = Duration::from_secs(12);

/// Initial backoff when a registry is unreachable.
const REGISTRY_RETRY_FIRST: Duration = Duration::from_millis(100);

/// Maximum backoff when a registry is unreachable. The registry must be correct 10 s after it returns.
const REGISTRY_RETRY_MAX: Duration = Duration::from_secs(4);

/// Timeout of a registry request. The Consul agent answers from memory.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum size of a registry response. An entry has about 1 KiB, and a node has at most a few thousand.
const REGISTRY_ANSWER_BYTES: usize = 32 << 20;

/// Whether the registry shows what it should.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// It does.
    Up,
    /// It answers, and will not have a service.
    Refuses {
        /// Its name.
        registry: &'static str,
        /// Which, and what it says.
        why: String,
    },
    /// Nobody answers.
    Away {
        /// Its name.
        registry: &'static str,
        /// What the last try met, in words for people.
        why: String,
    },
}

/// Why something could not be done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum RegistryError {
    /// Nobody answers, or not as a registry does.
    #[error("{0}")]
    Away(String),
    /// It will not have this: another try now would end the same way.
    #[error("refused: {0}")]
    Refused(String),
}

/// A registry, as seen by the one who writes to it for this node.
trait Registry: Send {
    /// Shows that the agent lives, and returns what is shown of this node, by id. With `host` that is all that the machine of that name shows, and what
    /// Registrator has put in there of its containers is ours.
    fn begin(
        &mut self,
        host: Option<&str>,
    ) -> impl Future<Output = Result<BTreeMap<String, Shown>, RegistryError>> + Send;

    /// Shows that the agent still lives.
    fn renew(&mut self) -> impl Future<Output = Result<(), RegistryError>> + Send;

    /// Does one thing. Doing it twice does no harm.
    fn perform(&mut self, step: &Step) -> impl Future<Output = Result<(), RegistryError>> + Send;

    /// The agent ends: what is shown of its tasks must not say more than `renew` does. `is_empty`: there is nothing.
    fn part(&mut self, is_empty: bool) -> impl Future<Output = Result<(), RegistryError>> + Send;
}

/// A registry that this node tells of its services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Config {
    /// Consul's own, with its checks.
    Consul(consul::Config),
    /// A tree of keys.
    Keys(kv::Config),
}

impl Config {
    /// Returns what the registry is called, in agent.yml and where something is said of it.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Consul(_) => "consul",
            Self::Keys(kv::Config { layout: Layout::Dns { .. }, .. }) => "skydns",
            Self::Keys(kv::Config { kind: kv::Kind::Consul, .. }) => "consul_kv",
            Self::Keys(kv::Config { kind: kv::Kind::ZooKeeper, .. }) => "zookeeper",
            Self::Keys(_) => "etcd",
        }
    }
}

/// Makes a registry show what is on a board, until `stop`.
pub async fn announce(
    config: Config,
    node: NodeId,
    board: Arc<DesiredServices>,
    clock: Clock,
    stop: CancellationToken,
) {
    let name = config.name();
    match config {
        Config::Consul(config) => {
            syncer::run(consul::Consul::new(config, node), name, node, &board, clock, stop).await;
        }
        Config::Keys(config) => {
            syncer::run(kv::Keys::new(config), name, node, &board, clock, stop).await;
        }
    }
}
