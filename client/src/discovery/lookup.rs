//! Watches Consul services and keys for templates, with one blocking query per service or key.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hyper::{Method, StatusCode};
use jobspec::template::{Answer, Instance, Need};
use serde::Deserialize;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::consul::Config;
use super::http::{Link, Question, Reply, escaped};
use super::{REGISTRY_RETRY_FIRST, REGISTRY_RETRY_MAX, RegistryError};

/// Wait time of a Consul blocking query.
const LOOKUP_WAIT: Duration = Duration::from_secs(60);

/// Timeout of a blocking query. Consul adds up to 1/16 of the wait time as jitter.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(75);

/// Maximum number of services and keys that templates watch. Each one uses a connection.
const LOOKUPS_AT_ONCE: usize = 500;

/// What is known of one question.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct News {
    /// The last answer; none: there was none yet. It stays while Consul is away.
    pub answer: Option<Answer>,
    /// Why nobody answers now.
    pub trouble: Option<String>,
}

/// Why something is not looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAsked {
    /// There is nobody to ask.
    #[error("this node knows no Consul: its agent.yml has to say `registries: {{consul: {{}}}}`")]
    NoConsul,
    /// Too much is asked already.
    #[error("the templates of this node ask for more than {LOOKUPS_AT_ONCE} services and keys")]
    TooMany,
}

/// Asks Consul for all templates of a node. Clones are the same.
#[derive(Clone)]
pub struct Lookup {
    shared: Arc<Shared>,
}

struct Shared {
    consul: Option<Config>,
    watched: Mutex<BTreeMap<Need, watch::Sender<News>>>,
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl Lookup {
    /// Asks this Consul, if there is one, until `stop`.
    #[must_use]
    pub fn new(consul: Option<Config>, tracker: TaskTracker, stop: CancellationToken) -> Self {
        Self { shared: Arc::new(Shared { consul, watched: Mutex::default(), tracker, stop }) }
    }

    /// Returns whether there is a Consul to ask, which is told of services too.
    #[must_use]
    pub fn knows_consul(&self) -> bool {
        self.shared.consul.is_some()
    }

    /// Returns what is known of a question, as that changes. Asked again it is the same watcher's; it ends when nobody listens.
    ///
    /// # Errors
    /// See [`NotAsked`].
    pub fn ask(&self, need: &Need) -> Result<watch::Receiver<News>, NotAsked> {
        let consul = self.shared.consul.clone().ok_or(NotAsked::NoConsul)?;
        let mut watched = self.shared.watched();
        if let Some(known) = watched.get(need) {
            return Ok(known.subscribe());
        }
        if watched.len() >= LOOKUPS_AT_ONCE {
            return Err(NotAsked::TooMany);
        }
        let (sender, news) = watch::channel(News::default());
        watched.insert(need.clone(), sender.clone());
        let follow = follow(self.shared.clone(), consul, need.clone(), sender);
        self.shared.tracker.spawn(self.shared.stop.clone().run_until_cancelled_owned(follow));
        Ok(news)
    }
}

impl Shared {
    fn watched(&self) -> MutexGuard<'_, BTreeMap<Need, watch::Sender<News>>> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets a question, unless somebody listens again.
    fn forget(&self, need: &Need, sender: &watch::Sender<News>) -> bool {
        let mut watched = self.watched();
        let is_over = sender.receiver_count() == 0;
        if is_over {
            watched.remove(need);
        }
        is_over
    }
}

async fn follow(shared: Arc<Shared>, consul: Config, need: Need, sender: watch::Sender<News>) {
    let mut asking = Asking { link: Link::new(consul.place.clone()), consul, seen: 0 };
    let mut pause = REGISTRY_RETRY_FIRST;
    loop {
        let asked = tokio::select! {
            asked = asking.ask(&need) => asked,
            () = sender.closed() => match shared.forget(&need, &sender) {
                true => return,
                false => continue,
            },
        };
        match asked {
            Ok(answer) => {
                pause = REGISTRY_RETRY_FIRST;
                let now = News { answer: Some(answer), trouble: None };
                sender.send_if_modified(|news| std::mem::replace(news, now.clone()) != now);
            }
            Err(trouble) => {
                tracing::debug!(%need, %trouble, "cannot be looked up");
                let trouble = Some(trouble.to_string());
                sender.send_if_modified(|news| {
                    std::mem::replace(&mut news.trouble, trouble.clone()) != trouble
                });
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(REGISTRY_RETRY_MAX);
            }
        }
    }
}

/// One question, asked again and again.
struct Asking {
    consul: Config,
    link: Link,
    /// The number of the last answer; 0: the next one comes at once.
    seen: u64,
}

impl Asking {
    /// Returns the next answer, which may be the same as before.
    async fn ask(&mut self, need: &Need) -> Result<Answer, RegistryError> {
        let path = match need {
            Need::Service(name) => {
                format!("/v1/health/service/{}?passing=1", escaped(name).replace('/', "%2F"))
            }
            Need::Key(path) => format!("/v1/kv/{}?", escaped(path.trim_matches('/'))),
        };
        let path = format!("{path}&index={}&wait={}s", self.seen, LOOKUP_WAIT.as_secs());
        let headers = self.consul.token.header().await?;
        let question = Question { method: Method::GET, path: &path, headers: &headers, body: String::new() };
        let Reply { status, headers, body } =
            self.link.ask_within(LOOKUP_TIMEOUT, question).await.map_err(RegistryError::Away)?;
        let is_missing_key = status == StatusCode::NOT_FOUND && matches!(need, Need::Key(_));
        if !status.is_success() && !is_missing_key {
            self.seen = 0;
            let said = String::from_utf8_lossy(&body);
            return Err(RegistryError::Refused(format!(
                "{status}: {}",
                said.lines().next().unwrap_or_default()
            )));
        }
        let index = headers.get("x-consul-index").and_then(|index| index.to_str().ok()?.parse().ok());
        // As its documentation has it: numbers that go back begin anew, as after a restore.
        self.seen = index.filter(|index| *index >= self.seen).unwrap_or(0);
        let unreadable =
            |error: serde_json::Error| RegistryError::Away(format!("this is no Consul: {error}"));
        match need {
            Need::Key(_) if is_missing_key => Ok(Answer::Key(None)),
            Need::Key(_) => key(&body).map_err(unreadable),
            Need::Service(_) => service(&body).map_err(unreadable),
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Key {
    /// None: it is empty.
    value: Option<String>,
}

fn key(body: &[u8]) -> serde_json::Result<Answer> {
    let keys: Vec<Key> = serde_json::from_slice(body)?;
    let text = |key: Key| {
        let bytes = BASE64.decode(key.value.unwrap_or_default()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    };
    Ok(Answer::Key(keys.into_iter().next().map(text)))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Found {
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

/// Reads where a service is found, in an order that changes with nothing but itself.
fn service(body: &[u8]) -> serde_json::Result<Answer> {
    let found: Vec<Found> = serde_json::from_slice(body)?;
    let instance = |Found { node, service }: Found| Instance {
        address: if service.address.is_empty() { node.address } else { service.address },
        port: service.port,
        id: service.id,
        node: node.node,
        tags: service.tags.unwrap_or_default(),
        meta: service.meta.unwrap_or_default(),
    };
    let mut instances: Vec<Instance> = found.into_iter().map(instance).collect();
    instances.sort_unstable();
    Ok(Answer::Service(instances))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_of_consul_are_read() {
        let body = br#"[{"Node":{"Node":"vm2","Address":"10.0.0.2"},"Service":{"ID":"b","Address":"","Port":80,"Tags":null,"Meta":null}},
            {"Node":{"Node":"vm1","Address":"10.0.0.1"},"Service":{"ID":"a","Address":"10.1.0.1","Port":81,"Tags":["x"],"Meta":{"k":"v"}}}]"#;
        let Ok(Answer::Service(found)) = service(body) else { panic!("it is read") };
        let places: Vec<_> =
            found.iter().map(|one| (one.address.as_str(), one.port, one.node.as_str())).collect();
        assert_eq!(places, [("10.0.0.2", 80, "vm2"), ("10.1.0.1", 81, "vm1")]);
        let red = key(br#"[{"Key":"color","Value":"cmVk","Flags":0}]"#).expect("it is read");
        assert_eq!(red, Answer::Key(Some("red".into())));
        let empty = key(br#"[{"Key":"color","Value":null}]"#).expect("it is read");
        assert_eq!(empty, Answer::Key(Some(String::new())));
    }

    #[test]
    fn without_a_consul_nothing_is_asked() {
        let lookup = Lookup::new(None, TaskTracker::new(), CancellationToken::new());
        assert_eq!(lookup.ask(&Need::Key("a".into())).err(), Some(NotAsked::NoConsul));
    }
}
