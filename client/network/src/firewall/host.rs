//! The properties of the host that appear in the rules.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;

use crate::cgroups;
use crate::resolv_conf::{ResolvConf, docker_servers};

/// The parent cgroups of tasks. The executor uses the second one if the hierarchy has no CPU controller.
const PARENTS: [&str; 2] = ["minijob.slice", "minijob"];
/// An empty child that keeps a parent from being removed. A rule refers to a cgroup by its ID, which would change.
const ANCHOR: &str = "names";
/// The name server that Docker gives to containers if the host has only loopback servers.
const DOCKER_DEFAULT_SERVER: Ipv4Addr = Ipv4Addr::new(8, 8, 8, 8);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Host {
    /// The parent cgroups of tasks, as hashes of their IDs.
    pub(super) parents: Vec<u32>,
    pub(super) name_servers: BTreeSet<IpAddr>,
    /// The name server of containers while the network process does not run.
    pub(super) fallback_server: Ipv4Addr,
}

impl Host {
    /// Creates the parent cgroups if they are missing, and reads the host's properties.
    pub(super) fn prepare() -> Result<Self, String> {
        let not_mounted = "cgroup v2 is not mounted; boot the host with `systemd.unified_cgroup_hierarchy=1`";
        let root = cgroups::root().ok_or(not_mounted)?;
        let controllers = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
        let has_cpu = controllers.split_whitespace().any(|name| name == "cpu");
        let names = if has_cpu { &PARENTS[..1] } else { &PARENTS[..] };

        let mut parents = Vec::new();
        for name in names {
            let dir = root.join(name);
            let created = fs::create_dir_all(dir.join(ANCHOR)).and_then(|()| dir.metadata());
            let id =
                created.map_err(|error| format!("cannot create cgroup {}: {error}", dir.display()))?.ino();
            parents.push(cgroups::hash(id));
        }

        let name_servers = ResolvConf::of_host().servers.iter().map(SocketAddr::ip).collect();
        Ok(Self { parents, name_servers, fallback_server: fallback_server() })
    }

    /// Returns the name servers whose queries are redirected: those with IPv4, or else those with a routable IPv6 address.
    pub(super) fn redirected_servers(&self) -> BTreeSet<IpAddr> {
        let has_ipv4 = self.name_servers.iter().any(IpAddr::is_ipv4);
        let is_redirected = |server: &IpAddr| match server {
            IpAddr::V4(_) => true,
            IpAddr::V6(server) => !has_ipv4 && !server.is_unicast_link_local(),
        };
        self.name_servers.iter().copied().filter(is_redirected).collect()
    }
}

/// Chooses the name server as Docker does for its default bridge.
pub(super) fn fallback_server() -> Ipv4Addr {
    let files = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
    let of_host = files.into_iter().flat_map(|path| ResolvConf::read(path).servers);
    let mut servers = docker_servers().into_iter().chain(of_host);
    let reachable = servers.find_map(|server| match server.ip() {
        IpAddr::V4(address) if !address.is_loopback() => Some(address),
        _ => None,
    });
    reachable.unwrap_or(DOCKER_DEFAULT_SERVER)
}

/// Allows the parent cgroups to be removed again.
pub(super) fn release_cgroups() {
    let Some(root) = cgroups::root() else { return };
    for parent in PARENTS.map(|name| root.join(name)) {
        // Most hosts have only one of the parents.
        fs::remove_dir(parent.join(ANCHOR)).ok();
    }
}
