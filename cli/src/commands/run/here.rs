//! Which node is this machine: what only this machine has can only run here.

use std::net::{IpAddr, UdpSocket};

use proto::error::{Error, Kind};
use proto::model::{Job, Liveness};
use proto::view::NodeView;

use crate::api_client::{Servers, read};

/// Keeps a job on the node that this machine is, and returns its name. `why` completes "the job must run here, ..".
///
/// # Errors
/// [`Kind::Refused`] when this machine is no node that runs containers, and when the job is to run elsewhere.
pub(super) async fn pin(servers: &Servers, job: &mut Job, why: &str) -> Result<String, Error> {
    let nodes = read::nodes(servers, None).await?.view.items;
    let wish = job.groups.values().find_map(|group| group.placement.node.clone());
    let node = this_machine(&nodes, &host_name(), wish.as_deref(), is_own).map_err(|error| Error {
        message: format!("the job must run here, {why}, and {}", error.message),
        ..error
    })?;
    for group in job.groups.values_mut().filter(|group| !group.kind.is_per_node()) {
        group.placement.node = Some(node.clone());
    }
    Ok(node)
}

/// Returns whether some of these jobs may be placed on this machine.
pub(super) async fn may_get(servers: &Servers, jobs: &[Job]) -> Result<bool, Error> {
    let mut nodes = read::nodes(servers, None).await?.view.items;
    let host = host_name();
    nodes.retain(|node| node.attributes.get("hostname") == Some(&host) && is_own(&node.address));
    let is_wished = |wish: &str| nodes.iter().any(|node| node.name == wish || node.id.to_string() == wish);
    let mut wishes = jobs.iter().flat_map(|job| job.groups.values()).map(|group| &group.placement.node);
    Ok(wishes.any(|wish| wish.as_deref().map_or(!nodes.is_empty(), is_wished)))
}

fn host_name() -> String {
    nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default()
}

/// Returns the name of the node that is this machine. Machines that are copies of each other have one host name: the address tells them apart,
/// or a person who names the node.
fn this_machine(
    nodes: &[NodeView],
    host: &str,
    wish: Option<&str>,
    is_own: impl Fn(&str) -> bool,
) -> Result<String, Error> {
    let refused = |message: String, hint: &str| Err(Error::new(Kind::Refused, message).hint(hint));
    let is_here = |node: &&NodeView| node.attributes.get("hostname").is_some_and(|name| name == host);
    let is_meant = |node: &&NodeView| match wish {
        Some(wish) => node.name == wish || node.id.to_string() == wish,
        None => is_own(&node.address),
    };
    let mut here: Vec<&NodeView> = nodes.iter().filter(is_here).filter(is_meant).collect();
    if let (true, Some(wish)) = (here.is_empty(), wish) {
        return refused(
            format!("`{wish}` is no node on this machine"),
            "run this command there, or leave `--node` out",
        );
    }
    if here.is_empty() {
        let hint = "start an agent here (`sudo minijob up --join ..`); where one runs, `--node NAME` says which node it is";
        return refused("this machine is no node of the cluster".into(), hint);
    }
    here.retain(|node| node.liveness == Liveness::Up);
    let with_engine: Vec<&&NodeView> =
        here.iter().filter(|node| node.attributes.contains_key("driver.docker")).collect();
    match (with_engine.as_slice(), here.first()) {
        ([only], _) => Ok(only.name.clone()),
        ([], None) => refused("its agent does not answer".into(), "`minijob node status` shows since when"),
        ([], Some(node)) => {
            let why = node.attributes.get("docker.away").map_or("it does not say why", String::as_str);
            refused(format!("its agent, {}, has no container engine: {why}", node.name), "")
        }
        (several, _) => {
            let names: Vec<&str> = several.iter().map(|node| node.name.as_str()).collect();
            refused(format!("several nodes are on it: {}", names.join(", ")), "say which: `--node NAME`")
        }
    }
}

/// Returns whether an address is one of this machine: only those can be listened at.
fn is_own(address: &str) -> bool {
    address.parse::<IpAddr>().is_ok_and(|address| UdpSocket::bind((address, 0)).is_ok())
}
