//! Identifies the node on this host, for jobs that depend on local images or volumes.

use std::net::{IpAddr, UdpSocket};

use proto::error::Error;
use proto::model::{Job, Liveness};
use proto::view::NodeView;

use crate::api_client::{Servers, read};

/// Pins a job to the local node and returns the node's name. `reason` completes the message "the job must run on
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

/// Returns whether any group of the jobs can be placed on a node of this host, judging by its pin alone.
pub(super) async fn may_run_locally(servers: &Servers, jobs: &[Job]) -> Result<bool, Error> {
    let mut local_nodes = read::nodes(servers, None).await?.view.items;
    local_nodes.retain(is_this_host);

    let mut groups = jobs.iter().flat_map(|job| job.groups.values());
    Ok(groups.any(|group| match &group.placement.node {
        Some(pin) => local_nodes.iter().any(|node| has_name_or_id(node, pin)),
        None => !local_nodes.is_empty(),
    }))
}

pub(super) fn has_name_or_id(node: &NodeView, name_or_id: &str) -> bool {
    node.name == name_or_id || node.id.to_string() == name_or_id
}

pub(super) fn has_docker(node: &NodeView) -> bool {
    node.attributes.contains_key("driver.docker")
}

/// Returns whether a node runs on this host. Cloned hosts share a host name, so the address must match too.
pub(super) fn is_this_host(node: &NodeView) -> bool {
    node.attributes.get("hostname") == Some(&host_name()) && is_local_address(&node.address)
}

fn host_name() -> String {
    nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default()
}

/// Returns the name of the only node on this host that is up and has Docker. Cloned hosts share a host name,
/// so the node must also match `requested` or, without that, have a local address.
fn find_local_node(nodes: &[NodeView], requested: Option<&str>) -> Result<String, Error> {
    let host = host_name();
    let refused = |message: String, hint: &str| Err(Error::refused(message).hint(hint));
    let has_host_name = |node: &&NodeView| node.attributes.get("hostname") == Some(&host);
    let is_selected = |node: &&NodeView| match requested {
        Some(requested) => has_name_or_id(node, requested),
        None => is_local_address(&node.address),
    };
    let mut candidates: Vec<&NodeView> = nodes.iter().filter(has_host_name).filter(is_selected).collect();

    if candidates.is_empty()
        && let Some(requested) = requested
    {
        let hint = "run this command on that node, or remove `--node`";
        return refused(format!("`{requested}` is not a node on this host"), hint);
    }
    if candidates.is_empty() {
        let hint = "start an agent here with `sudo minijob up --join ..`, or identify a running one with `--node NAME`";
        return refused("this host is not a node of the cluster".into(), hint);
    }

    candidates.retain(|node| node.liveness == Liveness::Up);
    let Some(first) = candidates.first() else {
        return refused("the local agent is down".into(), "run `minijob node status` for details");
    };

    let with_docker: Vec<&NodeView> = candidates.iter().copied().filter(|node| has_docker(node)).collect();
    match with_docker.as_slice() {
        [only] => Ok(only.name.clone()),
        [] => {
            let reason = first.attributes.get("docker.error").map_or("unknown reason", String::as_str);
            refused(format!("Docker is unavailable on node {}: {reason}", first.name), "")
        }
        several => {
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
