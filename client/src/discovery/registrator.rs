//! Registers unmanaged containers under the same ids as Registrator. [`client_core::registry::registrator`]
//! derives the services.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client_core::registry::Entry;
use client_core::registry::diff::Step;
use client_core::registry::registrator::{
    Container, ContainerServices, Policy, container_services, stays_registered,
};
use proto::model::{MonitoredKind, MonitoredResource};
use tokio_util::sync::CancellationToken;

use crate::clock::Clock;
use crate::discovery::desired::DesiredServices;
use crate::discovery::{self, consul};
use crate::drivers::docker::unmanaged::{ContainerMap, UnmanagedContainers};
use crate::node::Observations;
use crate::node::problems::Problem;
use crate::store::data_dir::{DataDir, DataDirError};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub socket: PathBuf,
    /// Rules for deriving services from containers.
    pub policy: Policy,
    /// Whether to deregister only after a successful exit. A failed container then stays registered until it
    /// is removed.
    pub on_success: bool,
    /// Interval between full resyncs of all containers.
    pub resync: Duration,
}

/// Keeps the desired services and the monitored resources in sync with the unmanaged containers.
pub async fn run(config: Config, services: Arc<DesiredServices>, monitored: Observations) -> ! {
    let host = config.policy.hostname.clone();
    let on_change = |containers: &ContainerMap| {
        let is_registered = |container: &&Container| {
            container.exit_code.is_none_or(|code| stays_registered(config.on_success, code))
        };
        let ContainerServices { entries, duplicates } =
            container_services(containers.values().filter(is_registered), &config.policy);
        let duplicate = duplicates.first().map(|(id, container)| {
            Problem::new(format!(
                "{container} is not registered: another container has the same SERVICE_ID {id}"
            ))
        });
        services.conditions.set("registrator", duplicate);
        services.set_unmanaged(&host, entries);
        let mut all: Vec<MonitoredResource> = containers.values().map(Container::to_monitored).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        monitored.put(MonitoredKind::Container, all);
    };
    UnmanagedContainers::new(&config.socket).watch(config.resync, on_change).await
}

/// Runs registrator mode without servers or tasks until `stop` is canceled. Services stay registered
/// afterward.
///
/// # Errors
/// If the data directory, which stores the node ID, cannot be used.
pub async fn run_standalone(
    config: Config,
    registries: Vec<discovery::Config>,
    data_dir: &Path,
    stop: CancellationToken,
) -> Result<(), DataDirError> {
    let dir = DataDir::open(data_dir)?;
    let (node, services) = (dir.node_id()?, Arc::new(DesiredServices::default()));
    let all = registries.into_iter();
    let all =
        all.map(|registry| discovery::sync(registry, node, services.clone(), Clock::System, stop.clone()));
    tokio::select! {
        _ = futures::future::join_all(all) => Ok(()),
        never = run(config, services, Observations::default()) => never,
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub id: String,
    /// Service name. For a duplicate, the container name.
    pub name: String,
    /// `host:port`. Empty for dangling and duplicate services.
    pub address: String,
    pub kind: ChangeKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    /// The service would be registered.
    New,
    /// The service is registered with different values.
    Changed,
    /// The service is registered, but its container is not running.
    Dangling,
    /// Another container has the same service ID.
    Duplicate,
    /// The service is up to date.
    Unchanged,
}

/// Compares the running containers with the services in Consul, without changing anything. Unchanged services
/// are listed last.
///
/// # Errors
/// If Docker or Consul cannot be queried.
pub async fn preview(config: &Config, consul: consul::Config) -> Result<Vec<Change>, String> {
    let containers = UnmanagedContainers::new(&config.socket).list().await?;
    let ContainerServices { entries, duplicates } = container_services(&containers, &config.policy);
    let (registered, steps) = consul::preview(consul, &config.policy.hostname, &entries).await?;
    let change = |entry: &Arc<Entry>| {
        let is_put = steps.iter().any(|step| matches!(step, Step::Put(put, _) if put.id == entry.id));
        let kind = match (is_put, registered.contains_key(&entry.id)) {
            (true, true) => ChangeKind::Changed,
            (true, false) => ChangeKind::New,
            (false, _) => ChangeKind::Unchanged,
        };
        let address = format!("{}:{}", entry.service.address, entry.service.port);
        Change { id: entry.id.clone(), name: entry.service.name.clone(), address, kind }
    };
    let mut changes: Vec<Change> = entries.iter().map(change).collect();
    let bare = |id: String, name: String, kind| Change { id, name, address: String::new(), kind };
    changes.extend(duplicates.into_iter().map(|(id, container)| bare(id, container, ChangeKind::Duplicate)));
    let dangling = steps.into_iter().filter_map(|step| match step {
        Step::Remove(id) => {
            let name = registered.get(&id).map(|existing| existing.service.name.clone()).unwrap_or_default();
            Some(bare(id, name, ChangeKind::Dangling))
        }
        Step::Put(..) | Step::UpdateCheck { .. } => None,
    });
    changes.extend(dangling);
    changes.sort_by(|a, b| (a.kind, &a.id).cmp(&(b.kind, &b.id)));
    Ok(changes)
}
