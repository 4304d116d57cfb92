//! Runs the agent's checks of its host once, without an agent.

use std::path::Path;

use proto::model::{BlockedStarts, NodeIdentity};
use proto::view::Diagnosis;

use crate::drivers::docker::Daemon;
use crate::node::{conditions, fingerprint};

/// The agent's settings that the checks depend on.
#[derive(Clone, Copy, Debug)]
pub struct Host<'a> {
    pub node: &'a str,
    pub data_dir: &'a Path,
    pub docker_socket: &'a Path,
    pub wants_names: bool,
}

/// Returns the problems with cgroups, Docker, service names and disks that an agent would report. Needs root.
pub async fn check(host: Host<'_>) -> Vec<Diagnosis> {
    let mut attributes = fingerprint::read().attributes;
    let docker = Daemon::new(host.docker_socket);
    if let Err(error) = docker.probe().await {
        attributes.insert(NodeIdentity::DOCKER_ERROR.to_owned(), error.message);
    }
    if host.wants_names
        && let Err(error) = network::firewall::check().await
    {
        attributes.insert(NodeIdentity::NAMES_ERROR.to_owned(), error);
    }
    let mut paths = conditions::Paths::from([("/".into(), None)]);
    paths.extend(docker.root().map(|path| (path, Some(BlockedStarts::Containers))));
    // The data directory does not exist before the agent's first start.
    let data_dir = host.data_dir.ancestors().find(|path| path.exists());
    paths.extend(data_dir.map(|path| (path.to_owned(), Some(BlockedStarts::All))));

    let mut found = Diagnosis::of_attributes(host.node, &attributes);
    let disks = conditions::check_disks(paths).await;
    found.extend(disks.iter().filter_map(|disk| Diagnosis::of_condition(host.node, disk)));
    found
}
