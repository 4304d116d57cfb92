//! Clients for the HTTP APIs of etcd and Consul KV.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Store;
use crate::discovery::consul::Token;
use crate::discovery::http::{Endpoint, HttpClient, HttpRequest, percent_encode};
use crate::discovery::{LIVENESS_TTL, REGISTRY_TIMEOUT, RegistryError, Result};

/// TTL of a key in the etcd v2 API.
const KEY_TTL: Duration = Duration::from_secs(60);

/// How often etcd v2 keys are renewed. Each key costs one request.
const KEY_RENEW_INTERVAL: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Api {
    Etcd2,
    Etcd3,
    Consul,
}

/// An HTTP client for a key-value store, and the lease that its keys are attached to.
pub(super) struct HttpStore {
    api: Api,
    client: HttpClient,
    token: Token,
    headers: Vec<(&'static str, String)>,
    /// The etcd v3 lease or Consul session, once created.
    lease: Option<String>,
    /// Next renewal time for etcd v2 keys, which have individual TTLs.
    renew_at: Instant,
}

#[async_trait]
impl Store for HttpStore {
    fn set_endpoint(&mut self, endpoint: &Endpoint) {
        self.client = HttpClient::new(endpoint.clone(), REGISTRY_TIMEOUT);
    }

    async fn ensure_lease(&mut self) -> Result<()> {
        if self.lease.is_some() && self.renew_lease().await? {
            return Ok(());
        }
        self.headers = self.token.header().await?;
        self.lease = match self.api {
            Api::Etcd2 => None,
            Api::Etcd3 => {
                let grant = json!({"TTL": LIVENESS_TTL.as_secs().to_string()});
                Some(string_field(&self.call("/v3/lease/grant", &grant).await?, "ID")?)
            }
            Api::Consul => {
                let ttl = format!("{}s", LIVENESS_TTL.as_secs());
                let session = json!({"Name": "minijob", "TTL": ttl, "Behavior": "delete", "LockDelay": "0s"});
                let response = self.request(Method::PUT, "/v1/session/create", session.to_string()).await?;
                Some(string_field(&parse_json(&response)?, "ID")?)
            }
        };
        Ok(())
    }

    async fn owned_keys(&mut self, root: &str) -> Result<BTreeSet<String>> {
        let lease = self.lease.clone().unwrap_or_default();
        match self.api {
            Api::Etcd2 => {
                let path = format!("/v2/keys{}?recursive=true", percent_encode(root));
                let response = match self.request(Method::GET, &path, String::new()).await {
                    Err(RegistryError::Rejected(message)) if message.contains(NO_KEY) => {
                        return Ok(BTreeSet::new());
                    }
                    response => parse_json(&response?)?,
                };
                let mut found = BTreeSet::new();
                let mut nodes = vec![&response["node"]];
                while let Some(node) = nodes.pop() {
                    nodes.extend(node["nodes"].as_array().into_iter().flatten());
                    found.extend(node["key"].as_str().filter(|_| node["dir"] != true).map(str::to_owned));
                }
                Ok(found)
            }
            Api::Etcd3 => {
                let response = self.call("/v3/lease/timetolive", &json!({"ID": lease, "keys": true})).await?;
                let keys = response["keys"].as_array().into_iter().flatten();
                let decode = |key: &Value| String::from_utf8(BASE64.decode(key.as_str()?).ok()?).ok();
                Ok(keys.filter_map(decode).collect())
            }
            Api::Consul => {
                let path = format!("/v1/kv/{}/?recurse", percent_encode(root.trim_start_matches('/')));
                let response = match self.request(Method::GET, &path, String::new()).await {
                    // No key has this prefix.
                    Err(RegistryError::Rejected(message)) if message.contains("404") => {
                        return Ok(BTreeSet::new());
                    }
                    response => parse_json(&response?)?,
                };
                let all = response.as_array().into_iter().flatten();
                let ours = all.filter(|pair| pair["Session"] == lease.as_str());
                Ok(ours.filter_map(|pair| pair["Key"].as_str()).map(|key| format!("/{key}")).collect())
            }
        }
    }

    async fn put(&mut self, key: &str, value: &str) -> Result<()> {
        let lease = self.lease.clone().unwrap_or_default();
        match self.api {
            Api::Etcd2 => {
                let body = format!("ttl={}&value={}", KEY_TTL.as_secs(), percent_encode(value));
                self.request(Method::PUT, &format!("/v2/keys{}", percent_encode(key)), body).await.map(drop)
            }
            Api::Etcd3 => {
                let (key, value) = (BASE64.encode(key), BASE64.encode(value));
                self.call("/v3/kv/put", &json!({"key": key, "value": value, "lease": lease})).await.map(drop)
            }
            Api::Consul => {
                let path = format!("/v1/kv/{}", percent_encode(key.trim_start_matches('/')));
                let acquire_path = format!("{path}?acquire={lease}");
                let acquired = self.request(Method::PUT, &acquire_path, value.to_owned()).await?;
                if acquired.trim_ascii() == b"true" {
                    return Ok(());
                }
                // The previous agent's session still holds the key.
                self.request(Method::DELETE, &path, String::new()).await?;
                self.request(Method::PUT, &acquire_path, value.to_owned()).await.map(drop)
            }
        }
    }

    async fn delete(&mut self, key: &str) -> Result<()> {
        match self.api {
            Api::Etcd2 => {
                let path = format!("/v2/keys{}", percent_encode(key));
                match self.request(Method::DELETE, &path, String::new()).await {
                    Err(RegistryError::Rejected(message)) if message.contains(NO_KEY) => Ok(()),
                    done => done.map(drop),
                }
            }
            Api::Etcd3 => {
                self.call("/v3/kv/deleterange", &json!({"key": BASE64.encode(key)})).await.map(drop)
            }
            Api::Consul => {
                let path = format!("/v1/kv/{}", percent_encode(key.trim_start_matches('/')));
                self.request(Method::DELETE, &path, String::new()).await.map(drop)
            }
        }
    }

    /// Renews the lease or session. For etcd v2, renews each key when it is due.
    async fn renew(&mut self, keys: &[&str]) -> Result<()> {
        if self.api != Api::Etcd2 {
            return match self.renew_lease().await? {
                true => Ok(()),
                false => Err(RegistryError::Unavailable("lease or session expired".into())),
            };
        }
        if Instant::now() >= self.renew_at {
            let body = format!("refresh=true&prevExist=true&ttl={}", KEY_TTL.as_secs());
            for key in keys {
                self.request(Method::PUT, &format!("/v2/keys{}", percent_encode(key)), body.clone()).await?;
            }
            self.renew_at = Instant::now() + KEY_RENEW_INTERVAL;
        }
        Ok(())
    }
}

impl HttpStore {
    pub(super) fn new(api: Api, endpoint: Endpoint, token: Token) -> Self {
        let client = HttpClient::new(endpoint, REGISTRY_TIMEOUT);
        Self { api, client, token, headers: Vec::new(), lease: None, renew_at: Instant::now() }
    }

    /// Renews the lease or session. Returns whether it is still valid.
    async fn renew_lease(&mut self) -> Result<bool> {
        let Some(lease) = self.lease.clone() else { return Ok(self.api == Api::Etcd2) };
        let is_valid = match self.api {
            Api::Etcd2 => true,
            Api::Etcd3 => {
                let response = self.call("/v3/lease/keepalive", &json!({"ID": lease})).await?;
                // An expired lease has no TTL left.
                response["result"]["TTL"].as_str().is_some_and(|ttl| ttl != "0")
            }
            Api::Consul => {
                let path = format!("/v1/session/renew/{lease}");
                match self.request(Method::PUT, &path, String::new()).await {
                    Ok(_) => true,
                    Err(RegistryError::Rejected(_)) => false,
                    Err(error) => return Err(error),
                }
            }
        };
        if !is_valid {
            self.lease = None;
        }
        Ok(is_valid)
    }

    async fn call(&mut self, path: &str, body: &Value) -> Result<Value> {
        parse_json(&self.request(Method::POST, path, body.to_string()).await?)
    }

    async fn request(&mut self, method: Method, path: &str, body: String) -> Result<Bytes> {
        let mut headers = self.headers.clone();
        if self.api == Api::Etcd2 {
            headers.push(("content-type", "application/x-www-form-urlencoded".to_owned()));
        }
        let request = HttpRequest { method, path, headers: &headers, body };
        let response = self.client.send(request).await.map_err(RegistryError::Unavailable)?;
        let status = response.status();
        if status.is_success() {
            return Ok(response.into_body());
        }
        let message = format!("{status}: {}", String::from_utf8_lossy(response.body()).trim());
        let is_transient = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
        Err(if is_transient { RegistryError::Unavailable(message) } else { RegistryError::Rejected(message) })
    }
}

/// The etcd v2 error code for a missing key.
const NO_KEY: &str = "\"errorCode\":100";

fn parse_json(response: &[u8]) -> Result<Value> {
    serde_json::from_slice(response)
        .map_err(|error| RegistryError::Unavailable(format!("invalid response from registry: {error}")))
}

fn string_field(response: &Value, key: &str) -> Result<String> {
    let text = response[key].as_str().map(str::to_owned);
    text.ok_or_else(|| {
        RegistryError::Unavailable(format!("invalid response from registry: missing field {key}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encodes_only_reserved_characters() {
        assert_eq!(percent_encode("/services/web/vm7:web.0:80"), "/services/web/vm7:web.0:80");
        assert_eq!(percent_encode(r#"{"a b":1}&?"#), "%7B%22a%20b%22:1%7D%26%3F");
        assert_eq!(percent_encode("ö"), "%C3%B6");
    }
}
