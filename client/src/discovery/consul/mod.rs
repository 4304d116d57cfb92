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

use bytes::Bytes;
use client_core::registry::diff::{Shown, Step, difference};
use client_core::registry::{Asks, Entry};
use hyper::{Method, StatusCode};
use proto::ids::NodeId;
use proto::time::BootTime;

use super::http::{Endpoint, Link, Question};
use super::{Registry, RegistryError};

/// Where Consul's agent listens, and what lets us in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Where.
    pub place: Endpoint,
    /// The token, if one is needed.
    pub token: Token,
}

/// What lets an agent write to Consul.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Token {
    /// Nothing is needed.
    #[default]
    None,
    /// This one.
    Text(String),
    /// What is in a file. It is read whenever a connection begins, so that it may be replaced.
    File(PathBuf),
}

impl Token {
    /// Returns what every request says; a file is read anew.
    pub(super) async fn header(&self) -> Result<Vec<(&'static str, String)>, RegistryError> {
        let token = match self {
            Self::None => None,
            Self::Text(text) => Some(text.clone()),
            Self::File(path) => {
                let read = tokio::fs::read_to_string(path).await;
                Some(read.map_err(|error| {
                    RegistryError::Away(format!("cannot read {}: {error}", path.display()))
                })?)
            }
        };
        let token = token.map(|token| ("x-consul-token", token.trim().to_owned()));
        Ok(token.into_iter().filter(|(_, token)| !token.is_empty()).collect())
    }
}

/// See the module.
pub(super) struct Consul {
    node: NodeId,
    link: Link,
    token: Token,
    headers: Vec<(&'static str, String)>,
    /// Whether our own service is as this version has it.
    has_begun: bool,
    failed: dead_nodes::Failed,
}

impl Consul {
    pub(super) fn new(config: Config, node: NodeId) -> Self {
        let Config { place, token } = config;
        Self {
            node,
            link: Link::new(place),
            token,
            headers: Vec::new(),
            has_begun: false,
            failed: dead_nodes::Failed::default(),
        }
    }

    /// Asks Consul.
    ///
    /// # Errors
    /// Refused with what it says when it answers with anything but success.
    async fn ask(&mut self, method: Method, path: &str, body: String) -> Result<Bytes, RegistryError> {
        let question = Question { method, path, headers: &self.headers, body };
        let (status, answer) = self.link.ask(question).await.map_err(RegistryError::Away)?;
        if status.is_success() {
            return Ok(answer);
        }
        let said = String::from_utf8_lossy(&answer);
        let said = said.lines().next().unwrap_or_default().trim();
        match status {
            // A server that it needs is away; that is nobody's refusal.
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => {
                Err(RegistryError::Away(format!("{status}: {said}")))
            }
            _ if said.is_empty() => Err(RegistryError::Refused(status.to_string())),
            _ => Err(RegistryError::Refused(said.to_owned())),
        }
    }

    /// Lists what is there of this node; with `host` all of the machine.
    async fn services(
        &mut self,
        host: Option<&str>,
    ) -> Result<BTreeMap<String, wire::Listed>, RegistryError> {
        self.headers = self.token.header().await?;
        let path = if host.is_some() { wire::SERVICES.into() } else { wire::services_path(self.node) };
        wire::services(&self.ask(Method::GET, &path, String::new()).await?)
    }

    /// Returns what a machine shows, without a word of our own.
    async fn read(&mut self, host: &str) -> Result<BTreeMap<String, Shown>, RegistryError> {
        let services = self.services(Some(host)).await?;
        wire::shown(self.node, Some(host), services, b"{}")
    }

    async fn put(&mut self, path: &str, body: String) -> Result<(), RegistryError> {
        self.ask(Method::PUT, path, body).await.map(drop)
    }
}

impl Registry for Consul {
    async fn begin(&mut self, host: Option<&str>) -> Result<BTreeMap<String, Shown>, RegistryError> {
        let services = self.services(host).await?;
        // What hangs on a service that is not there counts as passing: ours is there before any other.
        if !(self.has_begun && services.contains_key(&wire::own_id(self.node))) {
            self.put(wire::REGISTER, wire::own_service(self.node)).await?;
            self.has_begun = true;
        }
        // One that was there keeps what it said: that nobody lives.
        self.renew().await?;
        // Others see it too, and a token may not allow it: that is no reason to leave our own undone.
        if let Err(error) = self.take_out_left().await {
            tracing::debug!(%error, "cannot look for what dead machines have left in Consul");
        }
        let checks = self.ask(Method::GET, &wire::checks_path(self.node), String::new()).await?;
        wire::shown(self.node, host, services, &checks)
    }

    async fn renew(&mut self) -> Result<(), RegistryError> {
        let path = format!("{}{}", wire::UPDATE, wire::own_check(self.node));
        let renewed = self.put(&path, wire::verdict(true, "")).await;
        self.has_begun &= !matches!(renewed, Err(RegistryError::Refused(_)));
        renewed
    }

    async fn perform(&mut self, step: &Step) -> Result<(), RegistryError> {
        match step {
            Step::Remove(id) => match self.put(&format!("{}{id}", wire::DEREGISTER), String::new()).await {
                // Somebody else did it. What is not allowed is found when it is compared again.
                Err(RegistryError::Refused(why)) => {
                    tracing::warn!(service = id, why, "cannot take a service out of Consul");
                    Ok(())
                }
                done => done,
            },
            Step::Put(entry, passes) => {
                let service = match &entry.asks {
                    Asks::Agent => wire::service(self.node, entry, passes),
                    Asks::Registry(check) => wire::adopted(entry, check.as_deref()),
                };
                self.put(wire::REGISTER, service).await
            }
            Step::Say { id, check, passes, why } => {
                let path = format!("{}{}", wire::UPDATE, wire::check_id(id, *check));
                self.put(&path, wire::verdict(*passes, why)).await
            }
        }
    }

    async fn part(&mut self, is_empty: bool) -> Result<(), RegistryError> {
        match is_empty {
            true => {
                self.put(&format!("{}{}", wire::DEREGISTER, wire::own_id(self.node)), String::new()).await
            }
            false => self.renew().await,
        }
    }
}

/// Returns what a machine shows of containers, by id, and what would make it show `entries`. Changes nothing.
///
/// # Errors
/// Why Consul does not say, in words for people.
pub(crate) async fn preview(
    config: Config,
    host: &str,
    entries: &[Arc<Entry>],
) -> Result<(BTreeMap<String, Shown>, Vec<Step>), String> {
    let shown = Consul::new(config, NodeId(0)).read(host).await.map_err(|trouble| trouble.to_string())?;
    let wanted = entries.iter().map(|entry| (entry.id.clone(), entry.clone())).collect();
    let plan = difference(&wanted, &shown, BootTime(0));
    Ok((shown, plan.steps))
}
