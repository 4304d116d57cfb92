//! Registers services with the local Consul agent.
//!
//! The minijob agent runs the health checks. In Consul they are TTL checks that never expire and are updated
//! when the result changes. One extra service per node has a short TTL check that the agent renews every few
//! seconds, and every other service has an alias of that check. If the agent or the node hangs, all of its
//! services stop passing and Consul removes them.
//!
//! Unmanaged containers do not depend on the agent. They are registered as Registrator would register them,
//! with checks that Consul runs.

mod dead_nodes;
mod wire;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client_core::registry::diff::{Registered, Step, difference};
use client_core::registry::{Checker, Entry};
use hyper::{Method, StatusCode};
use proto::ids::NodeId;
use proto::time::BootTime;
use tokio::time::Instant;

use super::http::{Endpoint, HttpClient, HttpRequest};
use super::{KEEPALIVE_INTERVAL, LIVENESS_TTL, REGISTRY_TIMEOUT, Registry, RegistryError, Result};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub endpoint: Endpoint,
    pub token: Token,
    pub expiry: Expiry,
}

/// What Consul does with the services of an agent that was killed or hangs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The services become critical after this time without a renewal.
    pub ttl: Duration,
    /// Consul removes the services after they have been critical for this long. At least one minute.
    pub deregister_after: Duration,
}

impl Default for Expiry {
    fn default() -> Self {
        Self { ttl: LIVENESS_TTL, deregister_after: Duration::from_secs(60) }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Token {
    #[default]
    None,
    Text(String),
    /// A file that contains the token. It is read again on every reconnect, so the token can be rotated.
    File(PathBuf),
}

impl Token {
    /// Returns the authentication header, if any. A token file is read on every call.
    pub(super) async fn header(&self) -> Result<Vec<(&'static str, String)>> {
        let token = match self {
            Self::None => None,
            Self::Text(text) => Some(text.clone()),
            Self::File(path) => {
                let unreadable =
                    |error| RegistryError::Unavailable(format!("cannot read {}: {error}", path.display()));
                Some(tokio::fs::read_to_string(path).await.map_err(unreadable)?)
            }
        };
        let token = token.map(|token| ("x-consul-token", token.trim().to_owned()));
        Ok(token.into_iter().filter(|(_, token)| !token.is_empty()).collect())
    }
}

pub(super) struct Consul {
    node: NodeId,
    client: HttpClient,
    token: Token,
    expiry: Expiry,
    headers: Vec<(&'static str, String)>,
    /// Whether this process has registered the agent's liveness service.
    is_registered: bool,
    /// Unreachable Consul nodes, with the time that each was first seen failing.
    failed: BTreeMap<String, Instant>,
}

impl Consul {
    pub(super) fn new(config: Config, node: NodeId) -> Self {
        let Config { endpoint, token, expiry } = config;
        Self {
            node,
            client: HttpClient::new(endpoint, REGISTRY_TIMEOUT),
            token,
            expiry,
            headers: Vec::new(),
            is_registered: false,
            failed: BTreeMap::new(),
        }
    }

    /// Sends a request to Consul and returns the response body.
    ///
    /// # Errors
    /// `Unavailable` if Consul is unreachable or responds with 429, 503 or 504. `Rejected` for any other
    /// failure status.
    async fn request(&mut self, method: Method, path: &str, body: String) -> Result<Bytes> {
        let request = HttpRequest { method, path, headers: &self.headers, body };
        let response = self.client.send(request).await.map_err(RegistryError::Unavailable)?;
        let status = response.status();
        if status.is_success() {
            return Ok(response.into_body());
        }
        let message = String::from_utf8_lossy(response.body());
        let message = message.lines().next().unwrap_or_default().trim();
        match status {
            // The Consul servers are unavailable or overloaded, so a retry may succeed.
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => {
                Err(RegistryError::Unavailable(format!("{status}: {message}")))
            }
            _ if message.is_empty() => Err(RegistryError::Rejected(status.to_string())),
            _ => Err(RegistryError::Rejected(message.to_owned())),
        }
    }

    /// Lists this node's services, or all services of the Consul agent if `host` is set.
    async fn services(&mut self, host: Option<&str>) -> Result<BTreeMap<String, wire::ListedService>> {
        self.headers = self.token.header().await?;
        let path = if host.is_some() { wire::SERVICES.into() } else { wire::services_path(self.node) };
        wire::parse(&self.request(Method::GET, &path, String::new()).await?)
    }

    /// Returns the services registered on `host` without writing to Consul.
    async fn read(&mut self, host: &str) -> Result<BTreeMap<String, Registered>> {
        let services = self.services(Some(host)).await?;
        wire::join_checks(self.node, Some(host), services, b"{}")
    }

    /// Deregisters all services of this node. The liveness service goes last, because an alias of a missing
    /// service counts as passing.
    async fn deregister_all(&mut self) -> Result<()> {
        let prefix = client_core::registry::prefix(self.node);
        let listed = self.services(None).await?;
        let mut ids: Vec<String> = listed.into_keys().filter(|id| id.starts_with(&prefix)).collect();
        ids.sort_by_key(|id| *id == wire::liveness_id(self.node));
        for id in ids {
            self.apply(&Step::Remove(id)).await?;
        }
        Ok(())
    }

    async fn put(&mut self, path: &str, body: String) -> Result<()> {
        self.request(Method::PUT, path, body).await.map(drop)
    }
}

impl Registry for Consul {
    async fn fetch(&mut self, host: Option<&str>) -> Result<BTreeMap<String, Registered>> {
        let services = self.services(host).await?;
        // An alias of a missing service counts as passing, so the liveness service must be registered first.
        if !(self.is_registered && services.contains_key(&wire::liveness_id(self.node))) {
            self.put(wire::REGISTER, wire::liveness_service(self.node, self.expiry)).await?;
            self.is_registered = true;
        }
        // An existing liveness check keeps its old status, which may be critical.
        self.renew().await?;
        // Other agents also do this cleanup, and the token may not permit it, so a failure must not block the
        // sync.
        if let Err(error) = self.deregister_dead_nodes().await {
            tracing::debug!(%error, "cannot deregister the Consul services of dead nodes");
        }
        let checks = self.request(Method::GET, &wire::checks_path(self.node), String::new()).await?;
        wire::join_checks(self.node, host, services, &checks)
    }

    async fn renew(&mut self) -> Result<()> {
        let path = format!("{}{}", wire::UPDATE, wire::liveness_check_id(self.node));
        let renewed = self.put(&path, wire::check_update(true, "")).await;
        self.is_registered &= !matches!(renewed, Err(RegistryError::Rejected(_)));
        renewed
    }

    fn renew_interval(&self) -> Duration {
        KEEPALIVE_INTERVAL.min(self.expiry.ttl / 3)
    }

    async fn apply(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::Remove(id) => match self.put(&format!("{}{id}", wire::DEREGISTER), String::new()).await {
                // The service is already deregistered.
                Err(RegistryError::Rejected(message)) if message.contains("Unknown service") => Ok(()),
                done => done,
            },
            Step::Put(entry, passes) => {
                let service = match &entry.checker {
                    Checker::Agent => wire::service(self.node, self.expiry, entry, passes),
                    Checker::Registry(check) => wire::unmanaged_service(entry, check.as_deref()),
                };
                self.put(wire::REGISTER, service).await
            }
            Step::UpdateCheck { id, check, passes, message } => {
                let path = format!("{}{}", wire::UPDATE, wire::check_id(id, *check));
                self.put(&path, wire::check_update(*passes, message)).await
            }
        }
    }

    async fn close(&mut self, is_empty: bool) -> Result<()> {
        // The syncer may not have removed the service of the last task yet.
        if is_empty { self.deregister_all().await } else { self.renew().await }
    }
}

/// Deregisters the services of a node that no longer exists from the local Consul agent.
///
/// # Errors
/// If Consul cannot be queried.
pub(crate) async fn deregister_node(config: Config, node: NodeId) -> Result<(), String> {
    Consul::new(config, node).deregister_all().await.map_err(|error| error.to_string())
}

/// Returns the services registered on `host` by ID, and the steps that would make them match `entries`.
/// Changes nothing.
///
/// # Errors
/// If Consul cannot be queried.
pub(crate) async fn preview(
    config: Config,
    host: &str,
    entries: &[Arc<Entry>],
) -> Result<(BTreeMap<String, Registered>, Vec<Step>), String> {
    let registered = Consul::new(config, NodeId(0)).read(host).await.map_err(|error| error.to_string())?;
    let desired = entries.iter().map(|entry| (entry.id.clone(), entry.clone())).collect();
    let plan = difference(&desired, &registered, BootTime(0));
    Ok((registered, plan.steps))
}
