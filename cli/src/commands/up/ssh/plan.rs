//! Decides what happens on each host. The functions are pure.

use std::net::{IpAddr, SocketAddr};

use super::binary::{PROGRAM, VERSION};
use super::cluster::{self, Cluster};
use super::host::Host;
use crate::address::DEFAULT_PORT;

/// The smallest number of servers that survives a failure. Two would survive no more than one does.
const SERVERS: usize = 3;
const MIN_FREE_KB: u64 = 1 << 20;

pub(super) struct Plan<'h> {
    /// The servers come first.
    pub(super) steps: Vec<Step<'h>>,
    /// The value of `--join`.
    pub(super) join: Vec<String>,
    /// Whether the cluster exists already, so that a restart must preserve its quorum.
    pub(super) is_formed: bool,
}

pub(super) struct Step<'h> {
    pub(super) host: &'h Host,
    pub(super) address: IpAddr,
    pub(super) is_server: bool,
    pub(super) installs: bool,
    pub(super) restarts: bool,
    pub(super) joins: bool,
    /// The host is new, and has the name of a lost node.
    pub(super) replaces: bool,
}

pub(super) fn architecture(host: &Host) -> &str {
    host.fact("system").trim_start_matches("Linux ")
}

/// Returns why a host cannot be set up.
pub(super) fn obstacle(host: &Host, hosts: &[Host], cluster: &Cluster) -> Option<String> {
    let name = host.name();
    let is_configured = host.is_configured();
    let configured_servers =
        [cluster::addresses(host.fact("servers")), cluster::addresses(host.fact("join"))].concat();
    let is_at_node_address =
        |address: IpAddr| cluster.node(host).is_some_and(|node| node.address == address.to_string());
    let is_member = configured_servers.iter().any(|server| cluster.join.contains(server))
        || host.own_addresses().any(is_at_node_address);

    let problem = if !["Linux x86_64", "Linux aarch64"].contains(&host.fact("system")) {
        format!("minijob needs Linux on x86-64 or arm64, but the host has {}", host.fact("system"))
    } else if !host.has("systemd") {
        "systemd is not running".to_owned()
    } else if host.fact("free_kb").parse().is_ok_and(|free: u64| free < MIN_FREE_KB) {
        "less than 1 GiB is free in /usr/local or /var/lib".to_owned()
    } else if hosts.iter().filter(|other| other.name() == name).count() > 1 {
        format!(
            "it is listed twice, or another host is also named {name}; rename one with `hostnamectl set-hostname`"
        )
    } else if is_configured && !is_member {
        "it belongs to another cluster, or no server of its cluster is listed".to_owned()
    } else if !is_configured && cluster.is_up(host) {
        format!("another node named {name} is up; rename the host with `hostnamectl set-hostname`")
    } else if cluster.own_node(host).is_some()
        && host.destination.address.is_some_and(|address| !is_at_node_address(address))
    {
        "it has joined with another address, which `up` does not change".to_owned()
    } else {
        version_obstacle(host.fact("version"), host.fact("program"), VERSION)?
    };
    Some(format!("{host}: {problem}"))
}

fn version_obstacle(installed: &str, program: &str, own: &str) -> Option<String> {
    let numbers = |version: &str| version.split(['.', '-']).flat_map(str::parse).collect::<Vec<u32>>();
    match (&numbers(installed)[..], &numbers(own)[..]) {
        _ if installed.is_empty() || installed == own => None,
        (old, new) if old > new => {
            Some(format!("it has minijob {installed}, which is newer than this {own}"))
        }
        ([major, old, ..], [same, new, ..]) if major == same && old + 1 < *new => {
            Some(format!("it has minijob {installed}, so upgrade to {major}.{} first", old + 1))
        }
        _ if program != PROGRAM => {
            Some(format!("a package has installed {program}, so upgrade it with the package of {own}"))
        }
        _ => None,
    }
}

impl<'h> Plan<'h> {
    /// `differs` says whether a host has another binary than the one to install.
    pub(super) fn new(
        hosts: &'h [Host],
        addresses: &[IpAddr],
        cluster: &Cluster,
        differs: impl Fn(&Host) -> bool,
    ) -> Self {
        let endpoint = |address: &IpAddr| SocketAddr::new(*address, DEFAULT_PORT).to_string();
        let new = hosts.iter().zip(addresses).filter(|(host, _)| !host.is_configured());

        let mut join = cluster.join.clone();
        for (host, address) in new {
            let replaced =
                cluster.servers.iter().find(|server| server.name == host.name() && !server.reachable);
            match replaced.and_then(|server| join.iter().position(|listed| *listed == server.address)) {
                Some(index) => join[index] = endpoint(address),
                None if !join.contains(&endpoint(address)) => join.push(endpoint(address)),
                None => {}
            }
        }
        let reaches_three = join.len() >= SERVERS;
        join.truncate(cluster.join.len().max(if reaches_three { SERVERS } else { 1 }));

        let step = |(host, address): (&'h Host, &IpAddr)| {
            let installs = differs(host);
            Step {
                host,
                address: *address,
                is_server: host.has("join") || join.contains(&endpoint(address)),
                installs,
                restarts: host.has("servers") && (installs || host.has("runs_old_binary")),
                joins: !cluster.is_up(host),
                replaces: !host.is_configured() && cluster.node(host).is_some(),
            }
        };
        let mut steps: Vec<Step<'_>> = hosts.iter().zip(addresses).map(step).collect();
        steps.sort_by_key(|step| (!step.is_server, step.joins));
        Self { steps, join, is_formed: !cluster.servers.is_empty() }
    }

    pub(super) fn first_server(&self) -> &'h Host {
        self.steps[0].host
    }
}

impl Step<'_> {
    pub(super) fn has_changes(&self) -> bool {
        self.installs || self.restarts || self.joins
    }

    /// Only new hosts are offered packages, because Docker changes the firewall of a host that is in use.
    pub(super) fn lacks_packages(&self) -> bool {
        !self.host.has("servers") && (!self.host.has("docker") || !self.host.has("nft"))
    }

    pub(super) fn describe(&self) -> String {
        let role = if self.is_server { "server" } else { "worker" };
        let action = match self {
            Self { restarts: true, .. } => format!("upgrade to this build of {VERSION}; tasks keep running"),
            Self { replaces: true, .. } => "replace the lost node of that name".to_owned(),
            Self { installs: true, .. } => format!("install minijob {VERSION} and start it"),
            Self { joins: true, .. } => "start minijob".to_owned(),
            _ => "up to date".to_owned(),
        };
        let packages = if self.lacks_packages() { "; Docker or nftables is missing" } else { "" };
        format!("{} ({role} {} at {}): {action}{packages}", self.host, self.host.name(), self.address)
    }
}

#[cfg(test)]
mod tests {
    use super::super::host::Destination;
    use super::*;

    /// Returns the roles of new hosts at 10.0.0.1 and so on.
    fn roles(new: u8, join: &str) -> String {
        let host = |_| Host {
            destination: Destination::parse("a").unwrap(),
            facts: Default::default(),
            control: Default::default(),
        };
        let hosts: Vec<Host> = (0..new).map(host).collect();
        let addresses: Vec<IpAddr> = (1..=new).map(|last| [10, 0, 0, last].into()).collect();
        let cluster = Cluster { join: cluster::addresses(join), ..Cluster::default() };

        let plan = Plan::new(&hosts, &addresses, &cluster, |_| true);
        plan.steps.iter().map(|step| if step.is_server { 's' } else { 'w' }).collect()
    }

    #[test]
    fn cluster_gets_one_or_three_servers() {
        assert_eq!([1, 2, 3, 4].map(|new| roles(new, "")), ["s", "sw", "sss", "sssw"]);
        assert_eq!([1, 3].map(|new| roles(new, "10.0.1.1")), ["w", "ssw"]);
        assert_eq!(roles(3, "10.0.1.1,10.0.0.1,10.0.0.3"), "ssw", "an interrupted plan continues");
    }

    #[test]
    fn only_supported_upgrades_are_planned() {
        for (installed, program, is_allowed) in [
            ("", "", true),
            ("0.9.3", PROGRAM, true),
            ("0.10.0", "/usr/bin/minijob", true),
            ("0.9.3", "/usr/bin/minijob", false),
            ("0.8.0", PROGRAM, false),
            ("0.10.1", PROGRAM, false),
        ] {
            assert_eq!(version_obstacle(installed, program, "0.10.0").is_none(), is_allowed, "{installed}");
        }
    }
}
