//! A cluster on simulated hosts: bootstrapping it and querying its state.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::Value;
use support::wait::until;

use crate::credentials::Credentials;
use crate::host::Host;
use crate::net::Net;

/// A generous timeout for any wait on a small, busy host. Timing requirements are asserted separately.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(90);

/// Allows one cluster at a time, because three servers and three agents already keep two cores busy.
static CLUSTER_LOCK: Mutex<()> = Mutex::new(());

/// Waits until no other test has a cluster, and returns the lock guard.
pub fn guard() -> MutexGuard<'static, ()> {
    CLUSTER_LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A set of hosts with servers and agents. Dropping it removes all their processes and files.
pub struct Cluster {
    pub hosts: Vec<Host>,
    servers: usize,
    pub credentials: Credentials,
    // Field order matters: the network is dropped after the hosts, and the lock is released last.
    pub net: Net,
    _lock: MutexGuard<'static, ()>,
}

impl Cluster {
    /// Starts three hosts, each with a server and an agent, and waits until all have joined.
    pub fn start_three() -> Self {
        let mut cluster = Self::new(3, 3);
        cluster.bootstrap();
        cluster
    }

    /// Creates hosts without starting any daemons. The first `servers` hosts will run a server.
    pub fn new(hosts: usize, servers: usize) -> Self {
        let guard = guard();
        let net = Net::create();
        let hosts = (0..hosts).map(|number| Host::new(number, net.dir(), net.add_host(number))).collect();
        let credentials = Credentials::create(net.dir());
        Self { hosts, servers, credentials, net, _lock: guard }
    }

    /// Starts all servers in reverse order, then all agents, and waits until all have joined.
    pub fn bootstrap(&mut self) {
        for number in (0..self.servers).rev() {
            self.start_server(number);
        }
        self.wait_for_servers(self.servers);
        for number in 0..self.hosts.len() {
            self.start_agent(number);
        }
        self.wait_for_nodes(self.hosts.len());
    }

    /// Starts or restarts the server of a host.
    pub fn start_server(&mut self, number: usize) {
        let mut flags = self.credentials.server_flags();
        // A single server has no peers to join.
        if self.servers > 1 {
            let expected = self.servers.to_string();
            flags.extend(["--join", &self.addresses(), "--bootstrap-expect", &expected].map(str::to_owned));
        }
        self.hosts[number].start_server(&flags);
    }

    /// Starts or restarts the agent of a host.
    pub fn start_agent(&mut self, number: usize) {
        let token = self.hosts[number % self.servers].server_dir().join("join-token");
        let (servers, environment) =
            (self.addresses(), [("MINIJOB_JOIN_TOKEN_FILE", token.display().to_string())]);
        self.hosts[number].start_agent(&servers, &environment);
    }

    /// Returns the addresses of all servers, separated by commas.
    pub fn addresses(&self) -> String {
        let addresses: Vec<_> = self.hosts[..self.servers].iter().map(Host::server_address).collect();
        addresses.join(",")
    }

    /// Returns the environment variables that CLI commands need.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        self.credentials.cli_env(&self.hosts[0].server_dir())
    }

    /// Returns the server list, as reported by any reachable server.
    pub fn members(&self) -> Result<Vec<Value>, String> {
        let answer = self.run(&["server", "members", "--json"]);
        if answer.code != 0 {
            return Err(format!("{answer:?}"));
        }
        answer.json()["items"].as_array().cloned().ok_or_else(|| format!("{answer:?}"))
    }

    /// Waits until the given number of servers are reachable voters and there is a leader.
    pub fn wait_for_servers(&self, expected: usize) {
        until(LONG_TIMEOUT, "the servers form a cluster", || {
            let members = self.members()?;
            let voters =
                members.iter().filter(|one| one["voter"] == true && one["reachable"] == true).count();
            let has_leader = members.iter().any(|one| one["leader"] == true);
            if voters == expected && has_leader { Ok(()) } else { Err(format!("{members:?}")) }
        });
    }

    /// Waits until the given number of nodes are up.
    pub fn wait_for_nodes(&self, expected: usize) {
        until(LONG_TIMEOUT, "agents have registered", || {
            let answer = self.run(&["node", "--json"]);
            if answer.code != 0 {
                return Err(format!("{answer:?}"));
            }
            let nodes = answer.json();
            let up = nodes["items"].as_array().into_iter().flatten().filter(|node| node["liveness"] == "up");
            if up.count() == expected { Ok(()) } else { Err(nodes.to_string()) }
        });
    }

    /// Waits until there is a leader and returns the index of its host.
    pub fn leader(&self) -> usize {
        until(LONG_TIMEOUT, "there is a leader", || {
            let members = self.members()?;
            let leader = members.iter().find(|one| one["leader"] == true && one["reachable"] == true);
            let name = leader.and_then(|one| one["name"].as_str()).ok_or_else(|| format!("{members:?}"))?;
            name.trim_start_matches('s').parse().map_err(|_| name.to_owned())
        })
    }

    /// Returns the indexes of all hosts except `number`.
    pub fn others(&self, number: usize) -> Vec<usize> {
        (0..self.hosts.len()).filter(|other| *other != number).collect()
    }

    /// Counts the elections that servers have started so far.
    pub fn elections(&self) -> usize {
        self.logs().matches("starting an election").count()
    }

    /// Counts the `node_lost` events so far.
    pub fn nodes_lost(&self) -> usize {
        let answer = self.run(&["events", "--json"]);
        assert_eq!(answer.code, 0, "{answer:?}");
        let events = answer.json();
        let all = events["items"].as_array().into_iter().flatten();
        all.filter(|event| event["kind"] == "node_lost").count()
    }

    /// Returns the logs of all daemons.
    pub fn logs(&self) -> String {
        self.hosts.iter().map(Host::logs).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
    }
}
