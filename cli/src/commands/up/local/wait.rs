//! Waits until the services started by `up` are ready.

use std::path::PathBuf;
use std::time::Duration;

use pki::files::PkiDir;
use pki::tls::Credentials;
use proto::api::cluster::ListServers;
use proto::error::Error;
use proto::model::Liveness;
use proto::time::boottime;
use proto::view::{NodeView, ServerView};

use crate::address::Address;
use crate::api_client::{Servers, read, token};
use crate::config::{self, agent};

/// Time for the server and the agent to respond. Long enough for a first start on a slow disk.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the servers to find each other before `up` reports which ones are missing.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the agents of the other servers' hosts to register. They retry every second until the cluster has formed.
const PEER_AGENTS_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub const CA_FILE: &str = "ca.pem";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The node is up and can run jobs.
    Up,
    /// The server is waiting for the other servers to bootstrap the cluster.
    Bootstrapping,
    /// The servers reject this host's token because it was rotated, so the node's state is unknown.
    Unknown,
}

/// The address and credentials for checking this host's services, taken from their configuration.
pub struct Probe {
    /// The local server's address, or all server addresses on an agent-only host.
    pub address: String,
    pub node: String,
    /// Whether to wait for the node too, instead of only for an answer from the leader.
    pub needs_node: bool,
    credential: Credential,
    /// The CA certificate for verifying the servers. The file exists once this host has enrolled.
    ca: Option<PathBuf>,
    expects_peers: bool,
}

enum Credential {
    /// The local server's token file, which may not exist yet.
    File(PathBuf),
    /// The agent's certificate, on a host that has no token.
    Agent(PkiDir),
}

impl Probe {
    #[must_use]
    pub fn local(server: &config::server::Config, agent: &agent::Config) -> Self {
        let mut listen = server.listen.value;
        if listen.ip().is_unspecified() {
            listen.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
        }
        Self {
            address: listen.to_string(),
            node: agent.name.value.clone(),
            needs_node: true,
            credential: Credential::File(server.data_dir.value.join("token")),
            ca: server.key_file.value.as_ref().map(|_| server.data_dir.value.join(CA_FILE)),
            expects_peers: server.bootstrap_expect.value > 1,
        }
    }

    /// Creates a probe that queries the remote servers of an agent-only host.
    #[must_use]
    pub fn remote(agent: &agent::Config) -> Self {
        let servers: Vec<String> = agent.servers.value.iter().map(Address::host_and_port).collect();
        Self {
            address: servers.join(","),
            node: agent.name.value.clone(),
            needs_node: true,
            credential: Credential::Agent(PkiDir::new(&agent.data_dir.value)),
            ca: None,
            expects_peers: false,
        }
    }

    /// Waits until the node is up, or until it is clear that the local server is still waiting for its peers.
    ///
    /// # Errors
    /// `Kind::Unavailable` if the services are not up within [`START_TIMEOUT`].
    pub async fn wait(&self) -> Result<Readiness, Error> {
        let start = boottime();
        loop {
            let last = match self.is_node_up().await {
                Ok(is_up) if is_up || !self.needs_node => return Ok(Readiness::Up),
                Ok(_) => format!("node {} is not up", self.node),
                Err(error) if error.kind.is_denial() => return Ok(Readiness::Unknown),
                Err(error) => error.message,
            };
            let waited = boottime().since(start);
            if self.expects_peers && waited >= BOOTSTRAP_TIMEOUT && self.is_bootstrapping().await {
                return Ok(Readiness::Bootstrapping);
            }
            if waited >= START_TIMEOUT {
                let message = format!("the services did not start in time: {last}");
                let hint = "check their logs with `journalctl -u minijob-server -u minijob-agent`";
                return Err(Error::unavailable(message).hint(hint));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every server's host has registered as a node, so that the user's next command can refer to it. Returns
    /// the names of the servers whose hosts are still missing after [`PEER_AGENTS_TIMEOUT`].
    pub async fn wait_for_peer_agents(&self) -> Result<Vec<String>, Error> {
        let (servers, start) = (self.servers()?, boottime());
        loop {
            let nodes = read::nodes(&servers, None).await?.view.items;
            let mut missing = read::servers(&servers).await?.view.items;
            missing.retain(|server| !nodes.iter().any(|node| is_same_host(server, node)));
            if missing.is_empty() || boottime().since(start) >= PEER_AGENTS_TIMEOUT {
                return Ok(missing.into_iter().map(|server| server.name).collect());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the servers for the state of the agent's own node.
    async fn is_agent_up(&self, dir: &PkiDir) -> Result<bool, Error> {
        let (Ok(Some(identity)), Ok(Some(trust))) = (dir.member(), dir.trust()) else {
            let message =
                "the agent has not enrolled; the servers may be unreachable, or may refuse its join token";
            return Err(Error::unavailable(message));
        };
        let credentials = Credentials::for_member(identity, trust);
        let calls =
            self.address.split(',').map(|addr| Box::pin(pki::enroll_client::is_node_up(addr, &credentials)));
        let first = futures::future::select_ok(calls).await;
        first.map(|(is_up, _)| is_up).map_err(|error| Error::unavailable(error.to_string()))
    }

    /// Asks the servers once.
    pub async fn is_node_up(&self) -> Result<bool, Error> {
        if let Credential::Agent(dir) = &self.credential {
            return self.is_agent_up(dir).await;
        }
        let nodes = read::nodes(&self.servers()?, None).await?.view.items;
        Ok(nodes.iter().any(|node| node.name == self.node && node.liveness == Liveness::Up))
    }

    /// Returns the servers as the local one sees them, or none if it does not answer.
    pub async fn members(&self) -> Vec<ServerView> {
        let Ok(servers) = self.servers() else { return Vec::new() };
        servers.send(&ListServers {}).await.map(|list| list.items).unwrap_or_default()
    }

    /// Returns whether the local server responds but has not joined a cluster yet.
    async fn is_bootstrapping(&self) -> bool {
        // The other servers are up already, so a server that does not get in has failed.
        if self.ca.as_ref().and_then(|ca| ca.parent()).is_some_and(server::membership::is_joining) {
            return false;
        }
        if self.ca.as_ref().is_some_and(|ca| !ca.exists()) {
            // The CA is created at bootstrap. Until then, only a TCP connection can be tested.
            return tokio::net::TcpStream::connect(&self.address).await.is_ok();
        }
        let Ok(servers) = self.servers() else { return false };
        let list = servers.send(&ListServers {}).await;
        list.is_ok_and(|list| list.items.iter().all(|server| !server.voter))
    }

    fn servers(&self) -> Result<Servers, Error> {
        let secret = match &self.credential {
            Credential::File(file) => {
                token::explicit(None, Some(file))?.map(|token| token.secret).unwrap_or_default()
            }
            Credential::Agent(_) => String::new(),
        };
        Servers::with_token(&self.address, &secret, self.ca.as_deref())
    }
}

fn is_same_host(server: &ServerView, node: &NodeView) -> bool {
    server.name == node.name || server.address.rsplit_once(':').is_some_and(|(host, _)| host == node.address)
}
