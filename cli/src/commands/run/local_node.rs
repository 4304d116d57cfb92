//! Identifies the node on this host, for jobs that depend on local images or volumes.

use std::net::{IpAddr, UdpSocket};

use proto::error::Error;
use proto::model::{Job, Liveness};
use proto::view::NodeView;

use crate::api_client::{Servers, read};

/// Pins a job to the local node and returns the node's name. `why` completes the message "the job must run on
/// this host, ...".
///
/// # Errors
/// `Kind::Refused` if this host has no node that can run containers, or if the job requests another node.
pub(super) async fn pin(servers: &Servers, job: &mut Job, reason: &str) -> Result<String, Error> {
    let nodes = read::nodes(servers, None).await?.view.items;
    let requested = job.groups.values().find_map(|group| group.placement.node.clone());
    let node = find_local_node(&nodes, requested.as_deref()).map_err(|error| Error {
        message: format!("the job must run on this host, {reason}, but {}", error.message),
        ..error
    })?;
    for group in job.groups.values_mut().filter(|group| !group.kind.is_per_node()) {
        group.placement.node = Some(node.clone());
    }
    Ok(node)
}

pub(super) async fn may_run_locally(servers: &Servers, jobs: &[Job]) -> Result<bool, Error> {
    let mut nodes = read::nodes(servers, None).await?.view.items;
    nodes.retain(is_this_host);
    let is_local_node =
        |requested: &str| nodes.iter().any(|node| node.name == requested || node.id.to_string() == requested);
    let mut requested_nodes =
        jobs.iter().flat_map(|job| job.groups.values()).map(|group| &group.placement.node);
    Ok(requested_nodes.any(|requested| requested.as_deref().map_or(!nodes.is_empty(), is_local_node)))
}

/// Returns whether a node runs on this host. Cloned hosts share a host name, so the address must match too.
pub(super) fn is_this_host(node: &NodeView) -> bool {
    node.attributes.get("hostname") == Some(&host_name()) && is_local_address(&node.address)
}

fn host_name() -> String {
    nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default()
}

/// Returns the name of the node on this host. Cloned hosts share a host name, so the node must also have a
/// local address or be named in `requested`.
fn find_local_node(nodes: &[NodeView], requested: Option<&str>) -> Result<String, Error> {
    let host = host_name();
    let refused = |message: String, hint: &str| Err(Error::refused(message).hint(hint));
    let has_host_name = |node: &&NodeView| node.attributes.get("hostname") == Some(&host);
    let is_selected = |node: &&NodeView| match requested {
        Some(requested) => node.name == requested || node.id.to_string() == requested,
        None => is_local_address(&node.address),
    };
    let mut candidates: Vec<&NodeView> = nodes.iter().filter(has_host_name).filter(is_selected).collect();
    if let (true, Some(requested)) = (candidates.is_empty(), requested) {
        let hint = "run this command on that node, or remove `--node`";
        return refused(format!("`{requested}` is not a node on this host"), hint);
    }
    if candidates.is_empty() {
        let hint = "start an agent here with `sudo minijob up --join ..`, or identify a running one with `--node NAME`";
        return refused("this host is not a node of the cluster".into(), hint);
    }
    candidates.retain(|node| node.liveness == Liveness::Up);
    let with_docker: Vec<&&NodeView> =
        candidates.iter().filter(|node| node.attributes.contains_key("driver.docker")).collect();
    match (with_docker.as_slice(), candidates.first()) {
        ([only], _) => Ok(only.name.clone()),
        ([], None) => refused("the local agent is down".into(), "run `minijob node status` for details"),
        ([], Some(node)) => {
            let reason = node.attributes.get("docker.error").map_or("unknown reason", String::as_str);
            refused(format!("Docker is unavailable on node {}: {reason}", node.name), "")
        }
        (several, _) => {
            let names: Vec<&str> = several.iter().map(|node| node.name.as_str()).collect();
            let message = format!("this host has several nodes: {}", names.join(", "));
            refused(message, "choose one with `--node NAME`")
        }
    }
}

/// Returns whether an address belongs to this host, by trying to bind to it.
fn is_local_address(address: &str) -> bool {
    address.parse::<IpAddr>().is_ok_and(|address| UdpSocket::bind((address, 0)).is_ok())
}
