//! Encodes services as key-value entries in the formats that Registrator writes.

use super::Facts;

/// Where in the tree services are, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Layout {
    /// `PREFIX/NAME/ID` is `address:port`, as in `etcd.go` and `consulkv.go`.
    Plain {
        /// Without a slash at its end.
        prefix: String,
    },
    /// `PREFIX/NAME/address:port` says all of it, as in `zookeeper.go`.
    Whole {
        /// Without a slash at its end.
        prefix: String,
    },
    /// The records of a domain for SkyDNS 2, and `CoreDNS`, as in `skydns2.go`.
    Dns {
        /// `cluster.local`.
        domain: String,
    },
}

impl Layout {
    /// Returns what all keys begin with.
    #[must_use]
    pub fn root(&self) -> String {
        match self {
            Self::Plain { prefix } | Self::Whole { prefix } => prefix.clone(),
            Self::Dns { domain } => {
                let mut path = String::from("/skydns");
                for part in domain.trim_matches('.').rsplit('.') {
                    path.push('/');
                    path.push_str(part);
                }
                path
            }
        }
    }

    /// Returns the key of a service and what it is.
    #[must_use]
    pub fn pair(&self, id: &str, facts: &Facts) -> (String, String) {
        let Facts { name, address, port, .. } = facts;
        let place =
            if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") };
        let value = match self {
            Self::Whole { .. } => return (format!("{}/{name}/{place}", self.root()), whole(id, facts)),
            Self::Plain { .. } => place,
            Self::Dns { .. } => serde_json::json!({"host": address, "port": port}).to_string(),
        };
        // etcd 2 lists no key that begins with `_`, as ours do.
        (format!("{}/{name}/{}", self.root(), id.trim_start_matches('_')), value)
    }
}

/// The document that readers of ZooKeeper know. Ids of Registrator end with the container and its port.
fn whole(id: &str, facts: &Facts) -> String {
    let mut parts = id.trim_end_matches(":udp").rsplitn(3, ':');
    let inside = parts.next().and_then(|port| port.parse().ok()).unwrap_or(facts.port);
    let container = parts.next().unwrap_or_default();
    serde_json::json!({
        "Name": facts.name,
        "IP": facts.address,
        "PublicPort": facts.port,
        "PrivatePort": inside,
        "ContainerID": container,
        "Tags": facts.tags,
        "Attrs": facts.meta,
    })
    .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_as_registrator_writes_them() {
        let facts =
            Facts { name: "redis".into(), address: "10.0.0.7".into(), port: 10000, ..Facts::default() };
        let pair = |layout: &Layout| layout.pair("vm7:redis.0:6379", &facts);
        let plain = Layout::Plain { prefix: "/services".into() };
        assert_eq!(pair(&plain), ("/services/redis/vm7:redis.0:6379".into(), "10.0.0.7:10000".into()));
        let dns = Layout::Dns { domain: "cluster.local".into() };
        let record = r#"{"host":"10.0.0.7","port":10000}"#;
        assert_eq!(pair(&dns), ("/skydns/local/cluster/redis/vm7:redis.0:6379".into(), record.into()));
        let (key, value) = pair(&Layout::Whole { prefix: "/services".into() });
        assert_eq!(key, "/services/redis/10.0.0.7:10000");
        let value: serde_json::Value = serde_json::from_str(&value).expect("a document");
        assert_eq!((&value["PublicPort"], &value["PrivatePort"]), (&10000.into(), &6379.into()));
        assert_eq!(value["ContainerID"], "redis.0");
        let six = Facts { address: "fd00::7".into(), ..facts.clone() };
        assert_eq!(plain.pair("_a", &six), ("/services/redis/a".into(), "[fd00::7]:10000".into()));
    }
}
