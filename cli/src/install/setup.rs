//! The role of this machine in the cluster, and the initial configuration files for that role.

use std::net::{IpAddr, SocketAddr};

use crate::config::SYSTEM_DIR;
use crate::config::entry::{list, scalar};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setup {
    /// A single-node cluster whose server and agent use loopback.
    SingleNode,
    /// A member of a cluster that uses TLS.
    Cluster {
        /// The server addresses, as `host:port`.
        servers: Vec<String>,
        /// The server on this host. `None` means that the host runs only an agent.
        local: Option<LocalServer>,
        /// The address at which the others reach this host, if it cannot be detected, as behind NAT.
        advertise: Option<IpAddr>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalServer {
    pub listen: SocketAddr,
    /// Number of servers that form the cluster. With 0, the server joins an existing cluster.
    pub expect: u32,
}

const SERVER_HEAD: &str = "\
# minijob server configuration. `minijob server --print-config` shows the effective value and source of every key.
# `systemctl reload minijob-server` reloads this file.
data_dir: /var/lib/minijob/server
snapshots: {to: /var/backups/minijob, every: 1h, keep: 48}
";

const SERVER_TAIL: &str = "\
# name: s1                          defaults to the host name
# advertise: 10.0.0.1:4650          the address for other hosts; defaults to the listen address
";

const AGENT_HEAD: &str = "\
# minijob agent configuration. `minijob agent --print-config` shows the effective value and source of every key.
# `systemctl reload minijob-agent` reloads this file without affecting running tasks.
data_dir: /var/lib/minijob/agent
";

const AGENT_TAIL: &str = "\
# name: vm7                         defaults to the host name
# token_file: /etc/minijob/token    the token for servers on other hosts
# meta: {rack: r1}                  node metadata for placement
# drain_on_shutdown: 10m            drain the node before the agent exits
# failure_domain: sm1               such as a rack; allocations are spread across failure domains
# reserve: {cpu: 500m, memory: 512MiB}   reserved for the operating system
# volumes: {pgdata: /srv/pg}        directories that jobs may use by name
# allow_paths: [/srv]               jobs may use any path below these directories
# allow_root: false                 whether tasks may run as root
# http: 127.0.0.1:4651              serves /health and /metrics
";

impl Setup {
    #[must_use]
    pub fn key_file() -> String {
        format!("{SYSTEM_DIR}/cluster.key")
    }

    /// Returns the path of the agent's join token. A server writes the token for its own host.
    #[must_use]
    pub fn join_token_file(&self) -> String {
        let is_server = matches!(self, Self::Cluster { local: Some(_), .. });
        let directory = if is_server { "/var/lib/minijob/server" } else { SYSTEM_DIR };
        format!("{directory}/{}", pki::files::JOIN_TOKEN)
    }

    /// Returns the address that this host's server advertises, if it does not listen on it.
    #[must_use]
    pub fn server_behind_nat(&self) -> Option<SocketAddr> {
        let Self::Cluster { local: Some(own), advertise: Some(public), .. } = self else { return None };
        Some(SocketAddr::new(*public, own.listen.port()))
    }

    /// Returns the addresses at which this host reaches the servers, with its own server first.
    #[must_use]
    pub fn servers_from_here(&self) -> Vec<String> {
        let Self::Cluster { servers, local, .. } = self else { return vec!["127.0.0.1:4650".to_owned()] };
        let Some(LocalServer { listen, .. }) = local else { return servers.clone() };

        // Many NATs do not lead from a host back to itself.
        let (listed, own) = match self.server_behind_nat() {
            Some(public) => (public.to_string(), format!("127.0.0.1:{}", listen.port())),
            None => (listen.to_string(), listen.to_string()),
        };
        [own].into_iter().chain(servers.iter().filter(|server| **server != listed).cloned()).collect()
    }

    /// Returns the contents of server.yml, or `None` if this host runs no server.
    #[must_use]
    pub fn server_yml(&self) -> Option<String> {
        let settings = match self {
            Self::SingleNode => "listen: 127.0.0.1:4650\n".to_owned(),
            Self::Cluster { servers, local: settings, .. } => {
                let LocalServer { listen, expect } = (*settings)?;
                let expect = if expect > 0 { format!("bootstrap_expect: {expect}\n") } else { String::new() };
                let (listen, join, key) = (scalar(&listen.to_string()), list(servers), Self::key_file());
                let advertise = advertise_line(self.server_behind_nat());
                format!("listen: {listen}\n{advertise}join: {join}\n{expect}key_file: {key}\n")
            }
        };
        Some(format!("{SERVER_HEAD}{settings}{SERVER_TAIL}"))
    }

    #[must_use]
    pub fn agent_yml(&self) -> String {
        let mut settings = format!("servers: {}\n", list(self.servers_from_here()));
        if let Self::Cluster { advertise, .. } = self {
            settings +=
                &format!("{}join_token_file: {}\n", advertise_line(*advertise), self.join_token_file());
        }
        format!("{AGENT_HEAD}{settings}{AGENT_TAIL}")
    }
}

fn advertise_line(address: Option<impl ToString>) -> String {
    address.map(|address| format!("advertise: {}\n", scalar(&address.to_string()))).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> Vec<Setup> {
        let servers: Vec<String> = (1..4).map(|number| format!("10.0.0.{number}:4650")).collect();
        let own = |expect| LocalServer { listen: "10.0.0.2:4650".parse().expect("an address"), expect };
        let cluster = |local| Setup::Cluster { servers: servers.clone(), local, advertise: None };
        vec![Setup::SingleNode, cluster(Some(own(3))), cluster(Some(own(0))), cluster(None)]
    }

    #[test]
    fn generated_configuration_files_are_valid() {
        for setup in all() {
            let texts = [("server", setup.server_yml()), ("agent", Some(setup.agent_yml()))];
            for (daemon, text) in texts.into_iter().filter_map(|(daemon, text)| Some((daemon, text?))) {
                crate::config::testing::check(daemon, &text);
                // The commented-out examples must also be valid when uncommented.
                let examples: String = text
                    .lines()
                    .filter_map(|line| {
                        line.strip_prefix("# ")
                            .filter(|line| line.split(' ').next().is_some_and(|key| key.ends_with(':')))
                    })
                    .map(|line| format!("{}\n", line.split("   ").next().unwrap_or_default()))
                    .collect();
                crate::config::testing::check(daemon, &examples);
                assert!(examples.lines().count() >= 2, "{examples}");
            }
        }
    }

    #[test]
    fn generated_files_match_the_host_role() {
        let [_, first, fourth, agent] = &all()[..] else { panic!("four") };
        assert_eq!(agent.server_yml(), None);
        let line = |text: &str, key: &str| text.lines().find(|line| line.starts_with(key)).map(str::to_owned);
        let servers = line(&first.agent_yml(), "servers").expect("servers");
        assert_eq!(servers, "servers: [10.0.0.2:4650, 10.0.0.1:4650, 10.0.0.3:4650]");
        assert_eq!(
            line(&first.server_yml().expect("a server"), "bootstrap_expect").as_deref(),
            Some("bootstrap_expect: 3")
        );
        assert_eq!(
            line(&fourth.server_yml().expect("a server"), "bootstrap_expect"),
            None,
            "a joining server does not bootstrap"
        );
    }
}
