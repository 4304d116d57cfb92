//! Reads the cluster through the CLI on one of its servers, so that the API's port need not be open.

use std::time::Duration;

use proto::error::Error;
use proto::model::Liveness;
use proto::view::{NodeView, ServerView};
use serde::de::DeserializeOwned;

use super::host::Host;
use crate::address::Address;

pub(super) const CA_FILE: &str = "/var/lib/minijob/server/ca.pem";
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster that is not formed yet has no members.
#[derive(Debug, Default)]
pub(super) struct Cluster {
    pub(super) servers: Vec<ServerView>,
    pub(super) nodes: Vec<NodeView>,
    /// The addresses of the servers, or of those that an interrupted `up` has planned.
    pub(super) join: Vec<String>,
}

#[derive(serde::Deserialize)]
struct Items<T> {
    items: Vec<T>,
}

/// Runs a command of the CLI as the cluster's admin.
pub(super) fn admin(server: &Host, arguments: &str) -> Result<String, Error> {
    server.run(&format!("minijob --context cluster {arguments}"))
}

fn list<T: DeserializeOwned>(server: &Host, command: &str) -> Result<Vec<T>, Error> {
    let output = admin(server, &format!("{command} --json"))?;
    let parsed = serde_json::from_str::<Items<T>>(&output);
    Ok(parsed
        .map_err(|cause| Error::internal(format!("{server}: cannot read `minijob {command}`: {cause}")))?
        .items)
}

impl Cluster {
    /// Returns the cluster of the first host that runs a server. A server that has lost its data counts last.
    pub(super) fn find(hosts: &[Host]) -> Result<Self, Error> {
        let servers = hosts.iter().filter(|host| !host.fact("join").is_empty());
        let Some(server) = servers.min_by_key(|host| !host.has("ca")) else { return Ok(Self::default()) };
        if !server.has("ca") {
            return Ok(Self { join: addresses(server.fact("join")), ..Self::default() });
        }

        Self::read(server).map_err(|error| {
            Error { message: format!("the cluster of {server} does not answer"), ..error }
                .hint("run `sudo minijob doctor` there; nothing was changed")
        })
    }

    fn read(server: &Host) -> Result<Self, Error> {
        let servers: Vec<ServerView> = list(server, "server members")?;
        let join = servers.iter().map(|server| server.address.clone()).collect();
        Ok(Self { servers, nodes: list(server, "node list")?, join })
    }

    pub(super) fn node(&self, host: &Host) -> Option<&NodeView> {
        self.nodes.iter().find(|node| node.name == host.name())
    }

    /// Like [`Self::node`], but not for a new host that only has the name of a node.
    pub(super) fn own_node(&self, host: &Host) -> Option<&NodeView> {
        self.node(host).filter(|_| host.is_configured())
    }

    pub(super) fn is_up(&self, host: &Host) -> bool {
        self.node(host).is_some_and(|node| node.liveness == Liveness::Up)
    }

    /// Returns why restarting a server could cost the quorum.
    pub(super) fn unready_server(&self) -> Option<String> {
        let server = self.servers.iter().find(|server| !server.reachable || !server.voter)?;
        Some(format!(
            "server {} is {}",
            server.name,
            if server.reachable { "catching up" } else { "unreachable" }
        ))
    }

    /// Waits until `obstacle` finds nothing.
    pub(super) fn wait(server: &Host, obstacle: impl Fn(&Self) -> Option<String>) -> Result<Self, Error> {
        let began = proto::time::boottime();
        loop {
            let result = Self::read(server)
                .and_then(|cluster| obstacle(&cluster).map_or(Ok(cluster), |text| Err(Error::refused(text))));
            if result.is_ok() || proto::time::boottime().since(began) >= READY_TIMEOUT {
                return result;
            }
            std::thread::sleep(Duration::from_secs(1));
        }
    }
}

/// Normalizes a list from a configuration file.
pub(super) fn addresses(list: &str) -> Vec<String> {
    Address::parse_list(list).unwrap_or_default().iter().map(Address::host_and_port).collect()
}
