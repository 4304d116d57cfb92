//! The `registries` section of agent.yml, which lists where the agent registers services. Consul's standard
//! environment variables fill in missing settings.

use std::collections::BTreeMap;
use std::path::PathBuf;

use client::discovery::consul::{self, Token};
use client::discovery::http::Endpoint;
use client::discovery::kv::Kind;
use client::discovery::{self, kv};
use client_core::registry::key::Layout;
use jobspec::yaml::{Entries, Node, Reader};
use pki::tls::ExternalTlsOptions;
use proto::error::{Error, Kind as ErrorKind};
use proto::model::service::REGISTRIES;

use super::entry;
use super::values::{path, text};

const DEFAULT_CONSUL_ADDR: &str = "127.0.0.1:8500";

/// Connection settings for the local Consul agent. Unset fields fall back to the `CONSUL_*` environment
/// variables, then to the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Consul {
    /// `host:port`, prefixed with `https://` for TLS.
    pub address: Option<String>,
    /// A file that contains the ACL token.
    pub token_file: Option<PathBuf>,
    pub tls: Tls,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The trusted CA certificates. Defaults to the system's CAs.
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    /// The name to expect in the server's certificate.
    pub server_name: Option<String>,
}

const TLS_KEYS: [&str; 4] = ["ca_file", "cert_file", "key_file", "server_name"];

fn with_tls(keys: &[&'static str]) -> Vec<&'static str> {
    [keys, &TLS_KEYS].concat()
}

impl Tls {
    /// Builds the endpoint for an address. These settings apply only if the address starts with `https://`.
    fn endpoint(&self, address: &str) -> Endpoint {
        let is_tls = address.starts_with(HTTPS_PREFIX);
        let address = address.strip_prefix(HTTPS_PREFIX).unwrap_or(address).to_owned();
        let client_cert = self.cert_file.clone().zip(self.key_file.clone());
        let files =
            ExternalTlsOptions { ca: self.ca_file.clone(), client_cert, name: self.server_name.clone() };
        Endpoint { address, tls: is_tls.then_some(files) }
    }

    fn or_env(self, get_env: impl Fn(&str) -> Option<String>) -> Self {
        let file =
            |configured: Option<PathBuf>, name| configured.or_else(|| get_env(name).map(PathBuf::from));
        Self {
            ca_file: file(self.ca_file, "CONSUL_CACERT"),
            cert_file: file(self.cert_file, "CONSUL_CLIENT_CERT"),
            key_file: file(self.key_file, "CONSUL_CLIENT_KEY"),
            server_name: self.server_name.or_else(|| get_env("CONSUL_TLS_SERVER_NAME")),
        }
    }
}

impl Consul {
    /// Fills in unset fields from Consul's environment variables, which are read with `get_env`.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if `CONSUL_HTTP_ADDR` is not a valid address.
    pub fn resolve(&self, get_env: impl Fn(&str) -> Option<String>) -> Result<consul::Config, Error> {
        let get_env = |name: &str| get_env(name).filter(|text| !text.is_empty());
        let address = match (&self.address, get_env("CONSUL_HTTP_ADDR")) {
            (Some(address), _) => address.clone(),
            (None, Some(text)) => {
                let is_tls = get_env("CONSUL_HTTP_SSL").is_some_and(|on| on == "true" || on == "1");
                let text =
                    if is_tls && !text.contains("://") { format!("{HTTPS_PREFIX}{text}") } else { text };
                let invalid = |reason| Error::new(ErrorKind::Invalid, format!("CONSUL_HTTP_ADDR: {reason}"));
                parse_consul_address(&text).map_err(invalid)?
            }
            (None, None) => DEFAULT_CONSUL_ADDR.into(),
        };
        let file = self.token_file.clone().or_else(|| get_env("CONSUL_HTTP_TOKEN_FILE").map(PathBuf::from));
        let token = match (file, get_env("CONSUL_HTTP_TOKEN")) {
            (Some(file), _) => Token::File(file),
            (None, Some(text)) => Token::Text(text),
            (None, None) => Token::None,
        };
        let endpoint = self.tls.clone().or_env(get_env).endpoint(&address);
        Ok(consul::Config { endpoint, token, expiry: consul::Expiry::default() })
    }
}

const HTTPS_PREFIX: &str = "https://";

/// Parses a Consul address such as `http://127.0.0.1:8500`, where the scheme and port are optional. Returns
/// `host:port` or `https://host:port`.
pub fn parse_consul_address(text: &str) -> Result<String, String> {
    let invalid =
        || format!("`{text}`: expected a Consul agent address, such as `http://{DEFAULT_CONSUL_ADDR}`");
    host_and_port(text, 8500, 8501).ok_or_else(invalid)
}

fn parse_etcd_address(text: &str) -> Result<String, String> {
    let invalid = || format!("`{text}`: expected an etcd address, such as `http://127.0.0.1:2379`");
    host_and_port(text, 2379, 2379).ok_or_else(invalid)
}

fn parse_zookeeper_address(text: &str) -> Result<String, String> {
    let invalid = || format!("`{text}`: expected a Zookeeper address, such as `127.0.0.1:2181`");
    host_and_port(text, 2181, 2181).filter(|_| !text.contains("://")).ok_or_else(invalid)
}

/// Parses a registry address. If it has no port, uses `plain_port` or `tls_port`, depending on the scheme.
fn host_and_port(text: &str, plain_port: u16, tls_port: u16) -> Option<String> {
    let (scheme, bare, port) = match text.strip_prefix(HTTPS_PREFIX) {
        Some(bare) => (HTTPS_PREFIX, bare, tls_port),
        None => ("", text.strip_prefix("http://").unwrap_or(text), plain_port),
    };
    let bare = bare.trim_end_matches('/');
    let authority: tonic::codegen::http::uri::Authority = bare.parse().ok()?;
    let is_valid = !authority.host().is_empty() && !bare.contains('@');
    is_valid.then(|| format!("{scheme}{}:{}", authority.host(), authority.port_u16().unwrap_or(port)))
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registries {
    /// Consul's service catalog.
    pub consul: Option<Consul>,
    /// Key-value registries, keyed by their name in the file.
    pub kv_stores: BTreeMap<&'static str, KvStore>,
}

/// Settings of a key-value registry: Consul KV, etcd, SkyDNS or Zookeeper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvStore {
    /// Addresses in the format of [`Consul::address`], tried in order.
    pub endpoints: Vec<String>,
    pub kind: Kind,
    pub layout: Layout,
    /// A file that contains the ACL token. Used only for Consul KV.
    pub token_file: Option<PathBuf>,
    pub tls: Tls,
}

impl Registries {
    /// Builds the agent's runtime configuration. Consul's environment variables are read with `get_env`.
    ///
    /// # Errors
    /// An [`Error`] of kind `Invalid` if `CONSUL_HTTP_ADDR` is not a valid address.
    pub fn resolve(&self, get_env: impl Fn(&str) -> Option<String>) -> Result<Vec<discovery::Config>, Error> {
        let mut all = Vec::new();
        if let Some(consul) = &self.consul {
            all.push(discovery::Config::Consul(consul.resolve(&get_env)?));
        }
        for store in self.kv_stores.values() {
            let KvStore { endpoints, kind, layout, token_file, tls } = store.clone();
            let (endpoints, token) = if kind == Kind::Consul {
                let consul = Consul { address: endpoints.into_iter().next(), token_file, tls };
                let consul::Config { endpoint, token, .. } = consul.resolve(&get_env)?;
                (vec![endpoint], token)
            } else {
                (endpoints.iter().map(|endpoint| tls.endpoint(endpoint)).collect(), Token::None)
            };
            all.push(discovery::Config::Kv(kv::Config { kind, endpoints, layout, token }));
        }
        Ok(all)
    }
}

/// Decodes `{consul: {address: .., token_file: ..}, consul_kv: {.., prefix: /services}, etcd: {endpoints:
/// [..], api: v3, prefix: /services}, skydns: {endpoints: [..], api: v3, domain: cluster.local}, zookeeper:
/// {endpoints: [..], prefix: /services}}`.
pub(super) fn decode(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Registries> {
    let table = Entries::read(reader, node, key, &REGISTRIES);
    let consul = table.decode(reader, "consul", decode_consul);
    let mut kv_stores = BTreeMap::new();
    for name in ["consul_kv", "etcd", "skydns", "zookeeper"] {
        kv_stores.extend(table.decode(reader, name, decode_kv_store).map(|store| (name, store)));
    }
    Some(Registries { consul, kv_stores })
}

fn decode_consul(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Consul> {
    let table = Entries::read(reader, node, key, &with_tls(&["address", "token_file"]));
    Some(decode_consul_connection(reader, &table))
}

fn decode_consul_connection(reader: &mut Reader<'_>, table: &Entries<'_>) -> Consul {
    let address = table.parse(reader, "address", parse_consul_address);
    Consul { address, token_file: table.decode(reader, "token_file", path), tls: decode_tls(reader, table) }
}

fn decode_tls(reader: &mut Reader<'_>, table: &Entries<'_>) -> Tls {
    let [ca_file, cert_file, key_file] =
        ["ca_file", "cert_file", "key_file"].map(|key| table.decode(reader, key, path));
    if let Some(node) = table.get("cert_file").or(table.get("key_file"))
        && cert_file.is_some() != key_file.is_some()
    {
        reader.error(node.at, "`cert_file` and `key_file` must be set together", "set both or neither");
    }
    Tls { ca_file, cert_file, key_file, server_name: table.decode(reader, "server_name", text) }
}

fn decode_kv_store(reader: &mut Reader<'_>, node: &Node, name: &str) -> Option<KvStore> {
    let keys = match name {
        "consul_kv" => with_tls(&["address", "token_file", "prefix"]),
        "etcd" => with_tls(&["endpoints", "api", "prefix"]),
        "zookeeper" => vec!["endpoints", "prefix"],
        _ => with_tls(&["endpoints", "api", "domain"]),
    };
    let table = Entries::read(reader, node, name, &keys);
    let prefix = table.parse(reader, "prefix", parse_prefix);
    let layout = match table.get("domain") {
        Some(node) => Layout::Dns { domain: reader.parse(node, "domain", parse_domain)? },
        None if name == "skydns" => {
            reader.error(node.at, "`skydns` has no `domain`", "for example `domain: cluster.local`");
            return None;
        }
        None => {
            let prefix = prefix.unwrap_or_else(|| "/services".into());
            if name == "zookeeper" { Layout::Json { prefix } } else { Layout::Plain { prefix } }
        }
    };
    if name == "consul_kv" {
        let Consul { address, token_file, tls } = decode_consul_connection(reader, &table);
        let endpoints = address.into_iter().collect();
        return Some(KvStore { endpoints, kind: Kind::Consul, layout, token_file, tls });
    }
    let words = [("v2", Kind::Etcd2), ("v3", Kind::Etcd3)];
    let default = if name == "zookeeper" { Kind::Zookeeper } else { Kind::Etcd3 };
    let kind = table.get("api").and_then(|node| reader.keyword(node, "api", &words)).unwrap_or(default);
    let endpoint = if kind == Kind::Zookeeper { parse_zookeeper_address } else { parse_etcd_address };
    let endpoints = table.parse_list(reader, "endpoints", endpoint);
    let endpoints = endpoints.filter(|all| !all.is_empty()).unwrap_or_else(|| {
        let port = if kind == Kind::Zookeeper { 2181 } else { 2379 };
        vec![format!("127.0.0.1:{port}")]
    });
    Some(KvStore { endpoints, kind, layout, token_file: None, tls: decode_tls(reader, &table) })
}

fn parse_prefix(text: &str) -> Result<String, String> {
    let bare = text.trim_matches('/');
    if bare.is_empty() || bare.split('/').any(str::is_empty) {
        return Err(format!("`{text}`: expected a path such as `/services`"));
    }
    Ok(format!("/{bare}"))
}

fn parse_domain(text: &str) -> Result<String, String> {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-' || c == b'_')
    };
    let bare = text.trim_end_matches('.');
    match bare.split('.').all(is_label) {
        true => Ok(bare.to_owned()),
        false => Err(format!("`{text}`: expected a domain such as `cluster.local`")),
    }
}

/// Formats the section as YAML. Returns `None` if no registry is configured.
pub(super) fn to_yaml(registries: &Registries) -> Option<String> {
    if *registries == Registries::default() {
        return None;
    }
    let consul = registries.consul.iter().map(|consul| ("consul", entry::mapping(consul_pairs(consul))));
    let trees = registries.kv_stores.iter().map(|(name, store)| {
        let layout = match &store.layout {
            Layout::Plain { prefix } | Layout::Json { prefix } => ("prefix", entry::scalar(prefix)),
            Layout::Dns { domain } => ("domain", entry::scalar(domain)),
        };
        let rest = match store.kind {
            Kind::Consul => {
                let KvStore { token_file, tls, .. } = store.clone();
                consul_pairs(&Consul { address: store.endpoints.first().cloned(), token_file, tls })
            }
            Kind::Zookeeper => vec![("endpoints", entry::list(&store.endpoints))],
            Kind::Etcd2 | Kind::Etcd3 => {
                let api = if store.kind == Kind::Etcd2 { "v2" } else { "v3" };
                let own = [("endpoints", entry::list(&store.endpoints)), ("api", api.to_owned())];
                own.into_iter().chain(tls_pairs(&store.tls)).collect()
            }
        };
        (*name, entry::mapping(rest.into_iter().chain([layout])))
    });
    Some(entry::mapping(consul.chain(trees)))
}

fn consul_pairs(consul: &Consul) -> Vec<(&'static str, String)> {
    let address = consul.address.iter().map(|address| ("address", entry::scalar(address)));
    let token_file = consul.token_file.iter().map(|file| ("token_file", entry::path(file)));
    address.chain(token_file).chain(tls_pairs(&consul.tls)).collect()
}

fn tls_pairs(tls: &Tls) -> Vec<(&'static str, String)> {
    let Tls { ca_file, cert_file, key_file, server_name } = tls;
    let files = TLS_KEYS.into_iter().zip([ca_file, cert_file, key_file]);
    let files = files.filter_map(|(key, file)| Some((key, entry::path(file.as_ref()?))));
    files.chain(server_name.iter().map(|name| ("server_name", entry::scalar(name)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(consul: &Consul, variables: &[(&str, &str)]) -> Result<consul::Config, Error> {
        consul.resolve(|name| Some(variables.iter().find(|(known, _)| *known == name)?.1.to_owned()))
    }

    #[test]
    fn consul_address_is_parsed_like_consul_does() {
        for (text, expected) in [
            ("http://127.0.0.1:8500", "127.0.0.1:8500"),
            ("127.0.0.1:18500", "127.0.0.1:18500"),
            ("consul.local", "consul.local:8500"),
            ("http://[::1]:8500/", "[::1]:8500"),
            ("https://10.0.0.1", "https://10.0.0.1:8501"),
        ] {
            assert_eq!(parse_consul_address(text).as_deref(), Ok(expected));
        }
        for text in ["", "unix:///run/consul.sock", "a b", "http://"] {
            assert!(parse_consul_address(text).is_err(), "{text}");
        }
    }

    #[test]
    fn file_overrides_consul_variables() {
        let variables = [("CONSUL_HTTP_ADDR", "10.0.0.1:1"), ("CONSUL_HTTP_TOKEN", "t")];
        let config = resolved(&Consul::default(), &variables).expect("valid");
        assert_eq!((config.endpoint.address.as_str(), config.token), ("10.0.0.1:1", Token::Text("t".into())));
        let configured =
            Consul { address: Some("h:2".into()), token_file: Some("/t".into()), ..Consul::default() };
        let config = resolved(&configured, &variables).expect("valid");
        assert_eq!((config.endpoint.address.as_str(), config.token), ("h:2", Token::File("/t".into())));
        assert_eq!(resolved(&Consul::default(), &[]).expect("valid").endpoint.address, DEFAULT_CONSUL_ADDR);
    }

    #[test]
    fn consul_variables_enable_tls_and_set_the_ca() {
        let variables = [("CONSUL_HTTP_ADDR", "h"), ("CONSUL_HTTP_SSL", "true"), ("CONSUL_CACERT", "/ca")];
        let place = resolved(&Consul::default(), &variables).expect("valid").endpoint;
        let files = ExternalTlsOptions { ca: Some("/ca".into()), ..ExternalTlsOptions::default() };
        assert_eq!(place, Endpoint { address: "h:8501".into(), tls: Some(files) });
    }
}
