//! Clients for the HTTP APIs of etcd and Consul KV.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::discovery::consul::Token;
use crate::discovery::http::{Link, Question, escaped};
use crate::discovery::{LIVENESS_TTL, RegistryError};

/// TTL of a key in the etcd v2 API.
const KEY_TTL: Duration = Duration::from_secs(60);

/// How often etcd v2 keys are renewed. Each key costs one request.
const KEY_RENEW_INTERVAL: Duration = Duration::from_secs(20);

/// How they are spoken to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Api {
    Etcd2,
    Etcd3,
    Consul,
}

/// A tree, and what holds our keys in it.
pub(super) struct Web {
    api: Api,
    pub(super) link: Link,
    token: Token,
    headers: Vec<(&'static str, String)>,
    /// The lease of etcd 3, or the session of Consul; none yet.
    hold: Option<String>,
    /// When keys of etcd 2 are renewed next, which each have a time of their own.
    renew_at: Instant,
}

impl Web {
    pub(super) fn new(api: Api, link: Link, token: Token) -> Self {
        Self { api, link, token, headers: Vec::new(), hold: None, renew_at: Instant::now() }
    }

    /// Makes sure that there is something for keys to hang on.
    pub(super) async fn hold(&mut self) -> Result<(), RegistryError> {
        if self.hold.is_some() && self.renew_hold().await? {
            return Ok(());
        }
        self.headers = self.token.header().await?;
        self.hold = match self.api {
            Api::Etcd2 => None,
            Api::Etcd3 => {
                let grant = json!({"TTL": LIVENESS_TTL.as_secs().to_string()});
                Some(text(&self.call("/v3/lease/grant", &grant).await?, "ID")?)
            }
            Api::Consul => {
                let ttl = format!("{}s", LIVENESS_TTL.as_secs());
                let session = json!({"Name": "minijob", "TTL": ttl, "Behavior": "delete", "LockDelay": "0s"});
                let answer = self.ask(Method::PUT, "/v1/session/create", session.to_string()).await?;
                Some(text(&read(&answer)?, "ID")?)
            }
        };
        Ok(())
    }

    /// Returns which of our keys are there.
    pub(super) async fn held(&mut self, root: &str) -> Result<BTreeSet<String>, RegistryError> {
        let hold = self.hold.clone().unwrap_or_default();
        match self.api {
            Api::Etcd2 => {
                let path = format!("/v2/keys{}?recursive=true", escaped(root));
                let answer = match self.ask(Method::GET, &path, String::new()).await {
                    Err(RegistryError::Refused(why)) if why.contains(NO_KEY) => return Ok(BTreeSet::new()),
                    answer => read(&answer?)?,
                };
                let mut found = BTreeSet::new();
                let mut nodes = vec![&answer["node"]];
                while let Some(node) = nodes.pop() {
                    nodes.extend(node["nodes"].as_array().into_iter().flatten());
                    found.extend(node["key"].as_str().filter(|_| node["dir"] != true).map(str::to_owned));
                }
                Ok(found)
            }
            Api::Etcd3 => {
                let answer = self.call("/v3/lease/timetolive", &json!({"ID": hold, "keys": true})).await?;
                let keys = answer["keys"].as_array().into_iter().flatten();
                let plain = |key: &Value| String::from_utf8(BASE64.decode(key.as_str()?).ok()?).ok();
                Ok(keys.filter_map(plain).collect())
            }
            Api::Consul => {
                let path = format!("/v1/kv/{}/?recurse", escaped(root.trim_start_matches('/')));
                let answer = match self.ask(Method::GET, &path, String::new()).await {
                    // Nothing is there.
                    Err(RegistryError::Refused(why)) if why.contains("404") => return Ok(BTreeSet::new()),
                    answer => read(&answer?)?,
                };
                let all = answer.as_array().into_iter().flatten();
                let ours = all.filter(|pair| pair["Session"] == hold.as_str());
                Ok(ours.filter_map(|pair| pair["Key"].as_str()).map(|key| format!("/{key}")).collect())
            }
        }
    }

    pub(super) async fn put(&mut self, key: &str, value: &str) -> Result<(), RegistryError> {
        let hold = self.hold.clone().unwrap_or_default();
        match self.api {
            Api::Etcd2 => {
                let body = format!("ttl={}&value={}", KEY_TTL.as_secs(), escaped(value));
                self.ask(Method::PUT, &format!("/v2/keys{}", escaped(key)), body).await.map(drop)
            }
            Api::Etcd3 => {
                let (key, value) = (BASE64.encode(key), BASE64.encode(value));
                self.call("/v3/kv/put", &json!({"key": key, "value": value, "lease": hold})).await.map(drop)
            }
            Api::Consul => {
                let path = format!("/v1/kv/{}", escaped(key.trim_start_matches('/')));
                let ours = format!("{path}?acquire={hold}");
                let taken = self.ask(Method::PUT, &ours, value.to_owned()).await?;
                if taken.trim_ascii() == b"true" {
                    return Ok(());
                }
                // The agent before us holds it, for a while yet.
                self.ask(Method::DELETE, &path, String::new()).await?;
                self.ask(Method::PUT, &ours, value.to_owned()).await.map(drop)
            }
        }
    }

    pub(super) async fn delete(&mut self, key: &str) -> Result<(), RegistryError> {
        match self.api {
            Api::Etcd2 => {
                match self.ask(Method::DELETE, &format!("/v2/keys{}", escaped(key)), String::new()).await {
                    Err(RegistryError::Refused(why)) if why.contains(NO_KEY) => Ok(()),
                    done => done.map(drop),
                }
            }
            Api::Etcd3 => {
                self.call("/v3/kv/deleterange", &json!({"key": BASE64.encode(key)})).await.map(drop)
            }
            Api::Consul => {
                let path = format!("/v1/kv/{}", escaped(key.trim_start_matches('/')));
                self.ask(Method::DELETE, &path, String::new()).await.map(drop)
            }
        }
    }

    /// Shows that we live.
    pub(super) async fn renew<'a>(
        &mut self,
        keys: impl Iterator<Item = &'a str>,
    ) -> Result<(), RegistryError> {
        if self.api != Api::Etcd2 {
            return match self.renew_hold().await? {
                true => Ok(()),
                false => Err(RegistryError::Away("what our keys hung on is gone".into())),
            };
        }
        if Instant::now() >= self.renew_at {
            let body = format!("refresh=true&prevExist=true&ttl={}", KEY_TTL.as_secs());
            for key in keys {
                self.ask(Method::PUT, &format!("/v2/keys{}", escaped(key)), body.clone()).await?;
            }
            self.renew_at = Instant::now() + KEY_RENEW_INTERVAL;
        }
        Ok(())
    }

    /// Returns whether the lease or the session still holds.
    async fn renew_hold(&mut self) -> Result<bool, RegistryError> {
        let Some(hold) = self.hold.clone() else { return Ok(self.api == Api::Etcd2) };
        let holds = match self.api {
            Api::Etcd2 => true,
            Api::Etcd3 => {
                let answer = self.call("/v3/lease/keepalive", &json!({"ID": hold})).await?;
                // One that has run out has no time left.
                answer["result"]["TTL"].as_str().is_some_and(|ttl| ttl != "0")
            }
            Api::Consul => {
                let path = format!("/v1/session/renew/{hold}");
                match self.ask(Method::PUT, &path, String::new()).await {
                    Ok(_) => true,
                    Err(RegistryError::Refused(_)) => false,
                    Err(trouble) => return Err(trouble),
                }
            }
        };
        if !holds {
            self.hold = None;
        }
        Ok(holds)
    }

    async fn call(&mut self, path: &str, body: &Value) -> Result<Value, RegistryError> {
        read(&self.ask(Method::POST, path, body.to_string()).await?)
    }

    async fn ask(&mut self, method: Method, path: &str, body: String) -> Result<Bytes, RegistryError> {
        let mut headers = self.headers.clone();
        if self.api == Api::Etcd2 {
            headers.push(("content-type", "application/x-www-form-urlencoded".to_owned()));
        }
        let question = Question { method, path, headers: &headers, body };
        let (status, answer) = self.link.ask(question).await.map_err(RegistryError::Away)?;
        if status.is_success() {
            return Ok(answer);
        }
        let said = format!("{status}: {}", String::from_utf8_lossy(&answer).trim());
        match status {
            _ if status.is_server_error() => Err(RegistryError::Away(said)),
            StatusCode::TOO_MANY_REQUESTS => Err(RegistryError::Away(said)),
            _ => Err(RegistryError::Refused(said)),
        }
    }
}

/// How etcd 2 says that there is no such key.
const NO_KEY: &str = "\"errorCode\":100";

fn read(answer: &[u8]) -> Result<Value, RegistryError> {
    serde_json::from_slice(answer)
        .map_err(|error| RegistryError::Away(format!("this is no such registry: {error}")))
}

fn text(answer: &Value, key: &str) -> Result<String, RegistryError> {
    let text = answer[key].as_str().map(str::to_owned);
    text.ok_or_else(|| RegistryError::Away(format!("this is no such registry: it says no {key}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_means_something_is_written_as_a_number() {
        assert_eq!(escaped("/services/web/vm7:web.0:80"), "/services/web/vm7:web.0:80");
        assert_eq!(escaped(r#"{"a b":1}&?"#), "%7B%22a%20b%22:1%7D%26%3F");
        assert_eq!(escaped("ö"), "%C3%B6");
    }
}
