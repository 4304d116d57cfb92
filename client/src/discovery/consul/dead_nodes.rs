//! Deregisters the services of nodes that died together with their Consul agent.
//!
//! Consul would keep them in the catalog for three days. Any minijob agent may remove them. Removal is
//! idempotent, and a node that returns registers its services again.

use std::collections::BTreeMap;
use std::time::Duration;

use client_core::registry::NODE;
use hyper::Method;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use super::Consul;
use crate::discovery::RegistryError;
use crate::discovery::http::escaped;

/// How long a node's Consul agent must be down before other nodes deregister its services. It may only be
/// restarting.
const LEFT_BEHIND_AFTER: Duration = Duration::from_secs(60);

/// The check by which Consul says whether a node answers.
const FAILED: &str = "/v1/health/state/critical?filter=CheckID%20==%20%22serfHealth%22";

/// Consul's nodes that do not answer, each since when that was seen.
#[derive(Default)]
pub(super) struct Failed(BTreeMap<String, Instant>);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    node: String,
}

/// None: the node is gone.
type Listed = Option<Node>;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    services: BTreeMap<String, Service>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Service {
    meta: Option<BTreeMap<String, String>>,
}

impl Consul {
    /// Takes out what is ours of nodes that have not answered for a while.
    pub(super) async fn take_out_left(&mut self) -> Result<(), RegistryError> {
        let failed: Vec<Check> = self.read_json(FAILED).await?;
        let now = Instant::now();
        let seen = &mut self.failed.0;
        seen.retain(|node, _| failed.iter().any(|check| check.node == *node));
        for check in failed {
            seen.entry(check.node).or_insert(now);
        }
        let due = |since: &Instant| now.duration_since(*since) >= LEFT_BEHIND_AFTER;
        let due: Vec<String> =
            seen.iter().filter(|(_, since)| due(since)).map(|(node, _)| node.clone()).collect();
        for node in due {
            let listed: Listed = self.read_json(&format!("/v1/catalog/node/{}", escaped(&node))).await?;
            let services = listed.into_iter().flat_map(|node| node.services);
            let ours =
                services.filter(|(_, service)| service.meta.as_ref().is_some_and(|it| it.contains_key(NODE)));
            for (id, _) in ours {
                tracing::info!(node, service = id, "taken out of Consul: its machine does not answer");
                let what = json!({"Node": node, "ServiceID": id}).to_string();
                self.put("/v1/catalog/deregister", what).await?;
            }
        }
        Ok(())
    }

    async fn read_json<T: for<'de> Deserialize<'de>>(&mut self, path: &str) -> Result<T, RegistryError> {
        let answer = self.ask(Method::GET, path, String::new()).await?;
        serde_json::from_slice(&answer)
            .map_err(|error| RegistryError::Away(format!("this is no Consul: {error}")))
    }
}
