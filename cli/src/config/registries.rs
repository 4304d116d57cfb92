//! Where an agent announces its services: `registries` of agent.yml, and what Consul's own variables say.

use std::collections::BTreeMap;
use std::path::PathBuf;

use client::discovery::consul::{self, Token};
use client::discovery::http::Endpoint;
use client::discovery::kv::Kind;
use client::discovery::{self, kv};
use client_core::registry::key::Layout;
use jobspec::yaml::{Node, Reader};
use pki::tls::Files;
use proto::error::{Error, Kind as ErrorKind};

use super::entry;
use super::table::{Key, Table, acted};
use super::values::{parsed, path, texts};

/// Where Consul's agent listens unless told otherwise.
const USUAL: &str = "127.0.0.1:8500";

/// The machine's own Consul agent, as a file or a flag names it. What is left out Consul's variables say, and the usual place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Consul {
    /// `host:port`, with `https://` before it where it speaks TLS.
    pub address: Option<String>,
    /// Holds the token.
    pub token_file: Option<PathBuf>,
    /// Whom to believe there.
    pub tls: Tls,
}

/// What a file says of TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// CAs; none: those of the machine.
    pub ca_file: Option<PathBuf>,
    /// Our own certificate, and its key.
    pub cert_file: Option<PathBuf>,
    /// See `cert_file`.
    pub key_file: Option<PathBuf>,
    /// The name that is in the server's certificate.
    pub server_name: Option<String>,
}

const TLS_KEYS: [&str; 4] = ["ca_file", "cert_file", "key_file", "server_name"];

/// The keys of a registry: its own, and those of TLS.
macro_rules! with_tls {
    ($($own:literal),*) => {
        &[$(acted($own),)* acted(TLS_KEYS[0]), acted(TLS_KEYS[1]), acted(TLS_KEYS[2]), acted(TLS_KEYS[3])]
    };
}

impl Tls {
    /// Returns where an address is, with all that TLS needs if it speaks that.
    fn place(&self, address: &str) -> Endpoint {
        let (address, is_tls) = match address.strip_prefix(SECURED) {
            Some(address) => (address.to_owned(), true),
            None => (address.to_owned(), false),
        };
        let own = self.cert_file.clone().zip(self.key_file.clone());
        let files = Files { ca: self.ca_file.clone(), own, name: self.server_name.clone() };
        Endpoint { address, tls: is_tls.then_some(files) }
    }

    fn or(self, variable: impl Fn(&str) -> Option<String>) -> Self {
        let file = |known: Option<PathBuf>, name| known.or_else(|| variable(name).map(PathBuf::from));
        Self {
            ca_file: file(self.ca_file, "CONSUL_CACERT"),
            cert_file: file(self.cert_file, "CONSUL_CLIENT_CERT"),
            key_file: file(self.key_file, "CONSUL_CLIENT_KEY"),
            server_name: self.server_name.or_else(|| variable("CONSUL_TLS_SERVER_NAME")),
        }
    }
}

impl Consul {
    /// Puts Consul's own variables beside what was said. `variable` reads one.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for an address that is none.
    pub fn resolve(&self, variable: impl Fn(&str) -> Option<String>) -> Result<consul::Config, Error> {
        let variable = |name: &str| variable(name).filter(|text| !text.is_empty());
        let address = match (&self.address, variable("CONSUL_HTTP_ADDR")) {
            (Some(address), _) => address.clone(),
            (None, Some(text)) => {
                let is_tls = variable("CONSUL_HTTP_SSL").is_some_and(|on| on == "true" || on == "1");
                let text = if is_tls && !text.contains("://") { format!("{SECURED}{text}") } else { text };
                let wrong = |why| Error::new(ErrorKind::Invalid, format!("CONSUL_HTTP_ADDR: {why}"));
                address(&text).map_err(wrong)?
            }
            (None, None) => USUAL.into(),
        };
        let file = self.token_file.clone().or_else(|| variable("CONSUL_HTTP_TOKEN_FILE").map(PathBuf::from));
        let token = match (file, variable("CONSUL_HTTP_TOKEN")) {
            (Some(file), _) => Token::File(file),
            (None, Some(text)) => Token::Text(text),
            (None, None) => Token::None,
        };
        Ok(consul::Config { place: self.tls.clone().or(variable).place(&address), token })
    }
}

/// Before an address: what is there speaks TLS.
const SECURED: &str = "https://";

/// Reads `http://127.0.0.1:8500`, with or without its beginning and its port. Returns `host:port`, after `https://` where that was written.
///
/// # Errors
/// What is wrong, and how it would be right.
pub fn address(text: &str) -> Result<String, String> {
    let wrong = || format!("`{text}`: expected the address of Consul's agent, such as `http://{USUAL}`");
    host_and_port(text, 8500, 8501).ok_or_else(wrong)
}

fn endpoint(text: &str) -> Result<String, String> {
    let wrong = || format!("`{text}`: expected an address of etcd, such as `http://127.0.0.1:2379`");
    host_and_port(text, 2379, 2379).ok_or_else(wrong)
}

fn zookeeper(text: &str) -> Result<String, String> {
    let wrong = || format!("`{text}`: expected an address of ZooKeeper, such as `127.0.0.1:2181`");
    host_and_port(text, 2181, 2181).filter(|_| !text.contains("://")).ok_or_else(wrong)
}

/// Reads an address of a registry; `plain` and `secured` are the ports where none is written.
fn host_and_port(text: &str, plain: u16, secured: u16) -> Option<String> {
    let (before, bare, port) = match text.strip_prefix(SECURED) {
        Some(bare) => (SECURED, bare, secured),
        None => ("", text.strip_prefix("http://").unwrap_or(text), plain),
    };
    let bare = bare.trim_end_matches('/');
    let authority: tonic::codegen::http::uri::Authority = bare.parse().ok()?;
    let is_one = !authority.host().is_empty() && !bare.contains('@');
    is_one.then(|| format!("{before}{}:{}", authority.host(), authority.port_u16().unwrap_or(port)))
}

/// Who is told of an agent's services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registries {
    /// Consul's own registry.
    pub consul: Option<Consul>,
    /// Trees of keys, each under its name in the file.
    pub trees: BTreeMap<&'static str, Tree>,
}

/// A tree of keys, as a file names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tree {
    /// As [`Consul::address`], tried in turn.
    pub endpoints: Vec<String>,
    /// By which API.
    pub kind: Kind,
    /// Where in it services are.
    pub layout: Layout,
    /// Holds the token, where it is Consul's.
    pub token_file: Option<PathBuf>,
    /// Whom to believe there.
    pub tls: Tls,
}

impl Registries {
    /// Returns what the agent is told. `variable` reads one of Consul's own variables.
    ///
    /// # Errors
    /// [`Error`] of the kind `Invalid` for an address that is none.
    pub fn resolve(
        &self,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Vec<discovery::Config>, Error> {
        let mut all = Vec::new();
        if let Some(consul) = &self.consul {
            all.push(discovery::Config::Consul(consul.resolve(&variable)?));
        }
        for tree in self.trees.values() {
            let Tree { endpoints, kind, layout, token_file, tls } = tree.clone();
            let (endpoints, token) = if kind == Kind::Consul {
                let consul = Consul { address: endpoints.into_iter().next(), token_file, tls };
                let consul::Config { place, token } = consul.resolve(&variable)?;
                (vec![place], token)
            } else {
                (endpoints.iter().map(|endpoint| tls.place(endpoint)).collect(), Token::None)
            };
            all.push(discovery::Config::Keys(kv::Config { kind, endpoints, layout, token }));
        }
        Ok(all)
    }
}

/// Reads `{consul: {address: .., token_file: ..}, consul_kv: {.., prefix: /services}, etcd: {endpoints: [..], api: v3, prefix: /services},
/// skydns: {endpoints: [..], api: v3, domain: cluster.local}, zookeeper: {endpoints: [..], prefix: /services}}`.
pub(super) fn registries(reader: &mut Reader<'_>, node: &Node) -> Option<Registries> {
    const KEYS: &[Key] =
        &[acted("consul"), acted("consul_kv"), acted("etcd"), acted("skydns"), acted("zookeeper")];
    let table = Table::read(reader, "", Some(node), KEYS, "registries");
    let consul = table.get(reader, "consul", consul).map(|consul| consul.value);
    let mut trees = BTreeMap::new();
    for name in ["consul_kv", "etcd", "skydns", "zookeeper"] {
        let tree = table.get(reader, name, |reader, node| tree(reader, node, name));
        trees.extend(tree.map(|tree| (name, tree.value)));
    }
    Some(Registries { consul, trees })
}

fn consul(reader: &mut Reader<'_>, node: &Node) -> Option<Consul> {
    const KEYS: &[Key] = with_tls!["address", "token_file"];
    let table = Table::read(reader, "", Some(node), KEYS, "consul");
    Some(place(reader, &table))
}

fn place(reader: &mut Reader<'_>, table: &Table<'_>) -> Consul {
    let address = table.get(reader, "address", |reader, node| parsed(reader, node, "address", address));
    let token_file = table.get(reader, "token_file", |reader, node| path(reader, node, "token_file"));
    Consul {
        address: address.map(|address| address.value),
        token_file: token_file.map(|file| file.value),
        tls: tls(reader, table),
    }
}

fn tls(reader: &mut Reader<'_>, table: &Table<'_>) -> Tls {
    let mut file = |key: &'static str| {
        table.get(reader, key, |reader, node| path(reader, node, key)).map(|file| file.value)
    };
    let [ca_file, cert_file, key_file] = [TLS_KEYS[0], TLS_KEYS[1], TLS_KEYS[2]].map(&mut file);
    if let Some(lonely) = table.node("cert_file").or(table.node("key_file"))
        && cert_file.is_some() != key_file.is_some()
    {
        reader.fault(lonely.at, "`cert_file` and `key_file` belong together", "name both, or none");
    }
    let server_name = table.node("server_name").and_then(|node| reader.text(node, "server_name"));
    Tls { ca_file, cert_file, key_file, server_name: server_name.map(str::to_owned) }
}

fn tree(reader: &mut Reader<'_>, node: &Node, name: &'static str) -> Option<Tree> {
    const OF_CONSUL: &[Key] = with_tls!["address", "token_file", "prefix"];
    const ETCD: &[Key] = with_tls!["endpoints", "api", "prefix"];
    const SKYDNS: &[Key] = with_tls!["endpoints", "api", "domain"];
    const ZOOKEEPER: &[Key] = &[acted("endpoints"), acted("prefix")];
    let keys = match name {
        "consul_kv" => OF_CONSUL,
        "etcd" => ETCD,
        "zookeeper" => ZOOKEEPER,
        _ => SKYDNS,
    };
    let table = Table::read(reader, "", Some(node), keys, name);
    let prefix = table.node("prefix").and_then(|node| parsed(reader, node, "prefix", prefix));
    let layout = match table.node("domain") {
        Some(node) => Layout::Dns { domain: parsed(reader, node, "domain", domain)? },
        None if name == "skydns" => {
            reader.fault(node.at, "`skydns` has no `domain`", "for example `domain: cluster.local`");
            return None;
        }
        None => {
            let prefix = prefix.unwrap_or_else(|| "/services".into());
            if name == "zookeeper" { Layout::Whole { prefix } } else { Layout::Plain { prefix } }
        }
    };
    if name == "consul_kv" {
        let Consul { address, token_file, tls } = place(reader, &table);
        let endpoints = address.into_iter().collect();
        return Some(Tree { endpoints, kind: Kind::Consul, layout, token_file, tls });
    }
    let words = [("v2", Kind::Etcd2), ("v3", Kind::Etcd3)];
    let usual = if name == "zookeeper" { Kind::ZooKeeper } else { Kind::Etcd3 };
    let kind = table.node("api").and_then(|node| reader.word(node, "api", &words)).unwrap_or(usual);
    let endpoints = table.node("endpoints").and_then(|node| {
        let all = texts(reader, node, "endpoints")?.into_iter();
        let endpoint = if kind == Kind::ZooKeeper { zookeeper } else { endpoint };
        all.map(|node| parsed(reader, node, "endpoints", endpoint)).collect::<Option<Vec<_>>>()
    });
    let endpoints = endpoints.filter(|all| !all.is_empty()).unwrap_or_else(|| {
        let port = if kind == Kind::ZooKeeper { 2181 } else { 2379 };
        vec![format!("127.0.0.1:{port}")]
    });
    Some(Tree { endpoints, kind, layout, token_file: None, tls: tls(reader, &table) })
}

fn prefix(text: &str) -> Result<String, String> {
    let bare = text.trim_matches('/');
    if bare.is_empty() || bare.split('/').any(str::is_empty) {
        return Err(format!("`{text}`: expected a path such as `/services`"));
    }
    Ok(format!("/{bare}"))
}

fn domain(text: &str) -> Result<String, String> {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-' || c == b'_')
    };
    let bare = text.trim_end_matches('.');
    match bare.split('.').all(is_label) {
        true => Ok(bare.to_owned()),
        false => Err(format!("`{text}`: expected a domain such as `cluster.local`")),
    }
}

/// Shows them as they would be written.
pub(super) fn show(registries: &Registries) -> Option<String> {
    if *registries == Registries::default() {
        return None;
    }
    let consul = registries.consul.iter().map(|consul| ("consul", entry::mapping(placed(consul))));
    let trees = registries.trees.iter().map(|(name, tree)| {
        let layout = match &tree.layout {
            Layout::Plain { prefix } | Layout::Whole { prefix } => {
                ("prefix", entry::text(prefix).into_owned())
            }
            Layout::Dns { domain } => ("domain", entry::text(domain).into_owned()),
        };
        let rest = match tree.kind {
            Kind::Consul => {
                let address = tree.endpoints.first().cloned();
                placed(&Consul { address, token_file: tree.token_file.clone(), tls: tree.tls.clone() })
            }
            Kind::ZooKeeper => {
                vec![("endpoints", entry::list(tree.endpoints.iter().map(String::as_str)))]
            }
            Kind::Etcd2 | Kind::Etcd3 => {
                let api = if tree.kind == Kind::Etcd2 { "v2" } else { "v3" };
                let endpoints = entry::list(tree.endpoints.iter().map(String::as_str));
                let own = [("endpoints", endpoints), ("api", api.to_owned())];
                own.into_iter().chain(secured(&tree.tls)).collect()
            }
        };
        (*name, entry::mapping(rest.into_iter().chain([layout])))
    });
    Some(entry::mapping(consul.chain(trees)))
}

fn placed(consul: &Consul) -> Vec<(&'static str, String)> {
    let address = consul.address.iter().map(|address| ("address", entry::text(address).into_owned()));
    let token_file = consul.token_file.iter().map(|file| ("token_file", entry::path(file)));
    address.chain(token_file).chain(secured(&consul.tls)).collect()
}

fn secured(tls: &Tls) -> Vec<(&'static str, String)> {
    let Tls { ca_file, cert_file, key_file, server_name } = tls;
    let files = TLS_KEYS.into_iter().zip([ca_file, cert_file, key_file]);
    let files = files.filter_map(|(key, file)| Some((key, entry::path(file.as_ref()?))));
    files.chain(server_name.iter().map(|name| ("server_name", entry::text(name).into_owned()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(consul: &Consul, variables: &[(&str, &str)]) -> Result<consul::Config, Error> {
        consul.resolve(|name| Some(variables.iter().find(|(known, _)| *known == name)?.1.to_owned()))
    }

    #[test]
    fn an_address_is_taken_as_consul_takes_it() {
        for (text, expected) in [
            ("http://127.0.0.1:8500", "127.0.0.1:8500"),
            ("127.0.0.1:18500", "127.0.0.1:18500"),
            ("consul.local", "consul.local:8500"),
            ("http://[::1]:8500/", "[::1]:8500"),
            ("https://10.0.0.1", "https://10.0.0.1:8501"),
        ] {
            assert_eq!(address(text).as_deref(), Ok(expected));
        }
        for text in ["", "unix:///run/consul.sock", "a b", "http://"] {
            assert!(address(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_file_is_stronger_than_variables_of_consul() {
        let variables = [("CONSUL_HTTP_ADDR", "10.0.0.1:1"), ("CONSUL_HTTP_TOKEN", "t")];
        let config = resolved(&Consul::default(), &variables).expect("valid");
        assert_eq!((config.place.address.as_str(), config.token), ("10.0.0.1:1", Token::Text("t".into())));
        let said = Consul { address: Some("h:2".into()), token_file: Some("/t".into()), ..Consul::default() };
        let config = resolved(&said, &variables).expect("valid");
        assert_eq!((config.place.address.as_str(), config.token), ("h:2", Token::File("/t".into())));
        assert_eq!(resolved(&Consul::default(), &[]).expect("valid").place.address, USUAL);
    }

    #[test]
    fn who_speaks_tls_is_believed_by_the_files_that_are_named() {
        let variables = [("CONSUL_HTTP_ADDR", "h"), ("CONSUL_HTTP_SSL", "true"), ("CONSUL_CACERT", "/ca")];
        let place = resolved(&Consul::default(), &variables).expect("valid").place;
        let files = Files { ca: Some("/ca".into()), ..Files::default() };
        assert_eq!(place, Endpoint { address: "h:8501".into(), tls: Some(files) });
    }
}
