//! Watches services and keys for templates. Services come from Consul if the node has it, and otherwise from the catalog.
//!
//! Each service or key in Consul has one blocking query.
//! Consul limits the connections of a client, so the lookups beyond a job's share of connections are polled.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use client_core::names::lookup::Call;
use hyper::http::response::Parts;
use hyper::{Method, StatusCode};
use jobspec::template::{Instance, Lookup, LookupResult, ServiceQuery};
use parking_lot::Mutex;
use pool::{Exhausted, Owner};
use proto::catalog::{Catalog, GroupKey};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::consul::Config;
use super::http::{HttpClient, HttpRequest, percent_encode};
use super::{REGISTRY_RETRY_FIRST, REGISTRY_RETRY_MAX, RegistryError, Result};
use crate::node::limits::Limits;

/// Wait time of a Consul blocking query.
const LOOKUP_WAIT: Duration = Duration::from_secs(60);

/// Timeout of a blocking query. Consul adds up to 1/16 of the wait time as jitter.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(75);

/// Time between two queries of a lookup that has no connection for a blocking query.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The latest state of a watched service or key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LookupState {
    /// The last result, or `None` before the first. It is kept while Consul is unavailable.
    pub value: Option<LookupResult>,
    /// The error of the last query to Consul, if it failed.
    pub error: Option<String>,
    /// Why the job cannot use the service. `value` then has no instances.
    pub refusal: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    #[error("Consul is not configured on this node: add `registries: {{consul: {{}}}}` to agent.yml")]
    NoConsul,
    #[error(transparent)]
    TooMany(#[from] Exhausted),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Call(GroupKey, ServiceQuery),
    Consul(ConsulQuery),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ConsulQuery {
    Service(String),
    Key(String),
}

/// Runs the lookups for all templates of a node. Clones share the same watchers.
#[derive(Clone)]
pub struct Resolver {
    shared: Arc<Shared>,
}

struct Shared {
    consul: Option<Config>,
    catalog: Option<watch::Receiver<Catalog>>,
    limits: Limits,
    watched: Mutex<BTreeMap<Subject, watch::Sender<LookupState>>>,
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl Resolver {
    /// Creates a lookup client whose watchers run until `stop` is canceled. An agent without servers has no `catalog`.
    #[must_use]
    pub fn new(
        consul: Option<Config>,
        catalog: Option<watch::Receiver<Catalog>>,
        limits: Limits,
        tracker: TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        Self {
            shared: Arc::new(Shared { consul, catalog, limits, watched: Mutex::default(), tracker, stop }),
        }
    }

    /// Returns whether Consul is configured, both for lookups and for service registration.
    #[must_use]
    pub fn has_consul(&self) -> bool {
        self.shared.consul.is_some()
    }

    /// Subscribes to a service or key. Subscribers to the same query share one watcher, which stops when the
    /// last receiver is dropped. It counts against the share of its first subscriber.
    ///
    /// # Errors
    /// If the lookup needs Consul and it is not configured, or the job has too many lookups. See [`LookupError`].
    pub fn subscribe(
        &self,
        need: &Lookup,
        caller: &GroupKey,
    ) -> Result<watch::Receiver<LookupState>, LookupError> {
        let subject = match need {
            Lookup::Service(query) if self.has_consul() || self.shared.catalog.is_some() => {
                Subject::Call(caller.clone(), query.clone())
            }
            Lookup::Key(path) if self.has_consul() => Subject::Consul(ConsulQuery::Key(path.clone())),
            _ => return Err(LookupError::NoConsul),
        };
        Ok(self.shared.subscribe(subject, Owner::Job(caller.job.clone()))?)
    }
}

impl Shared {
    fn subscribe(
        self: &Arc<Self>,
        subject: Subject,
        owner: Owner,
    ) -> Result<watch::Receiver<LookupState>, Exhausted> {
        let mut watched = self.watched.lock();
        if let Some(existing) = watched.get(&subject) {
            return Ok(existing.subscribe());
        }
        // Only a call subscribes to a service in Consul, and the call is already counted.
        let is_counted = !matches!(subject, Subject::Consul(ConsulQuery::Service(_)));
        let permit = is_counted.then(|| self.limits.lookups.try_acquire(&owner, 1)).transpose()?;
        let (sender, state) = watch::channel(LookupState::default());
        watched.insert(subject.clone(), sender.clone());
        let shared = self.clone();
        let watcher = async move {
            let _permit = permit;
            let watch = async {
                match &subject {
                    Subject::Call(caller, query) => shared.watch_call(caller, query, &owner, &sender).await,
                    Subject::Consul(query) => shared.watch_consul(query, &owner, &sender).await,
                }
            };
            tokio::select! {
                () = watch => {}
                () = shared.remove_when_unused(&subject, &sender) => {}
            }
        };
        self.tracker.spawn(self.stop.clone().run_until_cancelled_owned(watcher));
        Ok(state)
    }

    /// Waits until a watcher has no subscriber, and removes it.
    async fn remove_when_unused(&self, subject: &Subject, sender: &watch::Sender<LookupState>) {
        loop {
            sender.closed().await;
            let mut watched = self.watched.lock();
            if sender.receiver_count() == 0 {
                watched.remove(subject);
                return;
            }
        }
    }

    async fn watch_call(
        self: &Arc<Self>,
        caller: &GroupKey,
        query: &ServiceQuery,
        owner: &Owner,
        sender: &watch::Sender<LookupState>,
    ) {
        let (_no_servers, empty) = watch::channel(Catalog::default());
        let mut catalog = self.catalog.clone().unwrap_or(empty);
        // The scope of the call depends on the catalog, even with Consul.
        if self.catalog.is_some() && catalog.wait_for(|catalog| catalog.range().is_some()).await.is_err() {
            return;
        }
        let mut consul;
        loop {
            let state = {
                let catalog = catalog.borrow_and_update();
                let call = Call { catalog: &catalog, caller, query };
                // The new subscription precedes the drop of the old one, so an unchanged name keeps its watcher.
                let subject = Subject::Consul(ConsulQuery::Service(call.registered_name()));
                consul = self.consul.as_ref().and_then(|_| self.subscribe(subject, owner.clone()).ok());
                answer(call, consul.as_mut().map(|consul| consul.borrow_and_update().clone()))
            };
            publish(sender, &state);
            let consul_changed = async { consul.as_mut()?.changed().await.ok() };
            tokio::select! {
                Ok(()) = catalog.changed() => {}
                Some(()) = consul_changed => {}
                else => return,
            }
        }
    }

    async fn watch_consul(&self, need: &ConsulQuery, owner: &Owner, sender: &watch::Sender<LookupState>) {
        let Some(consul) = self.consul.clone() else { return };
        let client = HttpClient::new(consul.endpoint.clone(), LOOKUP_TIMEOUT);
        let mut query = BlockingQuery { client, consul, index: 0, poll_at: Instant::now() };
        let mut backoff = REGISTRY_RETRY_FIRST;
        loop {
            match query.next(need, owner, &self.limits).await {
                Ok(value) => {
                    backoff = REGISTRY_RETRY_FIRST;
                    publish(sender, &LookupState { value: Some(value), ..LookupState::default() });
                }
                Err(error) => {
                    tracing::debug!(%error, "Consul lookup failed");
                    let state = LookupState { error: Some(error.to_string()), ..sender.borrow().clone() };
                    publish(sender, &state);
                    tokio::time::sleep(backoff).await;
                    backoff = (backoff * 2).min(REGISTRY_RETRY_MAX);
                }
            }
        }
    }
}

/// Returns the state of a call, from the state of its service in Consul or else from the catalog.
fn answer(call: Call<'_>, consul: Option<LookupState>) -> LookupState {
    let (found, error) = match consul {
        Some(LookupState { value: Some(LookupResult::Service(found)), error, .. }) => (found, error),
        Some(unanswered) => return unanswered,
        None => (call.catalog_instances(), None),
    };
    let selected = call.select(found);
    let refusal = selected.as_ref().err().cloned();
    LookupState { value: Some(LookupResult::Service(selected.unwrap_or_default())), error, refusal }
}

fn publish(sender: &watch::Sender<LookupState>, new: &LookupState) {
    sender.send_if_modified(|state| std::mem::replace(state, new.clone()) != *new);
}

/// A repeated Consul blocking query.
struct BlockingQuery {
    consul: Config,
    client: HttpClient,
    /// The `X-Consul-Index` of the last response. With 0, the next query returns immediately.
    index: u64,
    /// The earliest time of the next poll.
    poll_at: Instant,
}

impl BlockingQuery {
    /// Sends a blocking query if `owner` may keep another connection open, and polls otherwise. The decision is
    /// made for each query, so that the connections are divided again when another job needs some.
    async fn next(&mut self, need: &ConsulQuery, owner: &Owner, limits: &Limits) -> Result<LookupResult> {
        if let Ok(_permit) = limits.consul_watches.try_acquire(owner, 1) {
            return self.poll(need).await.inspect_err(|_| self.client.close());
        }
        self.client.close();
        sleep_until(self.poll_at).await;
        let _permit = limits.consul_polls.acquire(owner, 1).await;
        self.index = 0;
        let result = self.poll(need).await;
        self.client.close();
        self.poll_at = Instant::now() + POLL_INTERVAL;
        result
    }

    /// Waits for the next result, which may equal the previous one.
    async fn poll(&mut self, need: &ConsulQuery) -> Result<LookupResult> {
        let path = match need {
            ConsulQuery::Service(name) => {
                format!("/v1/health/service/{}?passing=1", percent_encode(name).replace('/', "%2F"))
            }
            ConsulQuery::Key(path) => format!("/v1/kv/{}?", percent_encode(path.trim_matches('/'))),
        };
        let path = format!("{path}&index={}&wait={}s", self.index, LOOKUP_WAIT.as_secs());
        let headers = self.consul.token.header().await?;
        let request =
            HttpRequest { method: Method::GET, path: &path, headers: &headers, body: String::new() };
        let response = self.client.send(request).await.map_err(RegistryError::Unavailable)?;
        let (Parts { status, headers, .. }, body) = response.into_parts();
        let is_missing_key = status == StatusCode::NOT_FOUND && matches!(need, ConsulQuery::Key(_));
        if !status.is_success() && !is_missing_key {
            self.index = 0;
            let message = String::from_utf8_lossy(&body);
            let first_line = message.lines().next().unwrap_or_default();
            return Err(RegistryError::Rejected(format!("{status}: {first_line}")));
        }
        let index = headers.get("x-consul-index").and_then(|index| index.to_str().ok()?.parse().ok());
        // The Consul documentation requires a reset if the index goes backward, for example after a restore.
        self.index = index.filter(|index| *index >= self.index).unwrap_or(0);
        let invalid = |error: serde_json::Error| {
            RegistryError::Unavailable(format!("invalid response from Consul: {error}"))
        };
        match need {
            ConsulQuery::Key(_) if is_missing_key => Ok(LookupResult::Key(None)),
            ConsulQuery::Key(_) => parse_key(&body).map_err(invalid),
            ConsulQuery::Service(_) => parse_service(&body).map_err(invalid),
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Key {
    /// `None` if the value is empty.
    value: Option<String>,
}

fn parse_key(body: &[u8]) -> serde_json::Result<LookupResult> {
    let keys: Vec<Key> = serde_json::from_slice(body)?;
    let text = |key: Key| {
        let bytes = BASE64.decode(key.value.unwrap_or_default()).unwrap_or_default();
        // Replacing the invalid bytes would give the task a corrupt file.
        String::from_utf8(bytes).map_err(|_| serde::de::Error::custom("the value is not UTF-8 text"))
    };
    keys.into_iter().next().map(text).transpose().map(LookupResult::Key)
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceEntry {
    node: Node,
    service: Service,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    node: String,
    address: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Service {
    #[serde(rename = "ID")]
    id: String,
    #[serde(default)]
    address: String,
    port: u16,
    tags: Option<Vec<String>>,
    meta: Option<BTreeMap<String, String>>,
}

/// Parses the instances of a service and sorts them, so that the order is deterministic.
fn parse_service(body: &[u8]) -> serde_json::Result<LookupResult> {
    let found: Vec<ServiceEntry> = serde_json::from_slice(body)?;
    let instance = |ServiceEntry { node, service }: ServiceEntry| Instance {
        address: if service.address.is_empty() { node.address } else { service.address },
        port: service.port,
        id: service.id,
        node: node.node,
        tags: service.tags.unwrap_or_default(),
        meta: service.meta.unwrap_or_default(),
    };
    let mut instances: Vec<Instance> = found.into_iter().map(instance).collect();
    instances.sort_unstable();
    Ok(LookupResult::Service(instances))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_consul_responses() {
        let body = br#"[{"Node":{"Node":"vm2","Address":"10.0.0.2"},"Service":{"ID":"b","Address":"","Port":80,"Tags":null,"Meta":null}},
            {"Node":{"Node":"vm1","Address":"10.0.0.1"},"Service":{"ID":"a","Address":"10.1.0.1","Port":81,"Tags":["x"],"Meta":{"k":"v"}}}]"#;
        let Ok(LookupResult::Service(found)) = parse_service(body) else { panic!("expected a service list") };
        let addresses: Vec<_> = found
            .iter()
            .map(|instance| (instance.address.as_str(), instance.port, instance.node.as_str()))
            .collect();
        assert_eq!(addresses, [("10.0.0.2", 80, "vm2"), ("10.1.0.1", 81, "vm1")]);
        let red = parse_key(br#"[{"Key":"color","Value":"cmVk","Flags":0}]"#).expect("key parses");
        assert_eq!(red, LookupResult::Key(Some("red".into())));
        parse_key(br#"[{"Key":"color","Value":"/w=="}]"#).expect_err("the value is not UTF-8");
        let empty = parse_key(br#"[{"Key":"color","Value":null}]"#).expect("key parses");
        assert_eq!(empty, LookupResult::Key(Some(String::new())));
    }

    #[test]
    fn lookup_fails_without_consul() {
        let lookup =
            Resolver::new(None, None, Limits::default(), TaskTracker::new(), CancellationToken::new());
        let caller = GroupKey { job: proto::ids::JobKey::new("default", "web"), group: "web".into() };
        assert_eq!(lookup.subscribe(&Lookup::Key("a".into()), &caller).err(), Some(LookupError::NoConsul));
    }
}
