//! Watches containers that no agent started.

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use bollard::Docker;
use bollard::models::{
    ContainerInspectResponse, ContainerStateStatusEnum as Phase, EventMessage, PortBinding, PortMap,
};
use bollard::query_parameters::{EventsOptions, ListContainersOptions};
use client_core::registry::registrator::{Container, Port, Published};
use executor::clock;
use futures::{Stream, StreamExt};
use proto::time::Timestamp;
use tokio::time::{Instant, sleep, sleep_until};

use super::daemon::{DOCKER_POLL_INTERVAL, Daemon, Unavailable};
use super::{Health, health, label, state};

/// Docker events that can change a container's state or name.
const CHANGE_EVENTS: [&str; 5] = ["start", "die", "rename", "destroy", "health_status"];

/// Lists and watches the containers that no agent manages.
#[derive(Debug)]
pub struct UnmanagedContainers {
    daemon: Daemon,
}

/// Containers by Docker ID.
pub type ContainerMap = BTreeMap<String, Container>;

enum Inspection {
    Running(Box<Container>),
    Exited(i64),
    /// The container does not exist or is managed by an agent.
    Ignored,
}

impl UnmanagedContainers {
    /// Creates a watcher for the Docker daemon at `socket`, without connecting.
    #[must_use]
    pub fn new(socket: &Path) -> Self {
        Self { daemon: Daemon::new(socket) }
    }

    /// Lists the running containers.
    ///
    /// # Errors
    /// If Docker cannot be queried.
    pub async fn list(&self) -> Result<Vec<Container>, String> {
        let mut containers = ContainerMap::new();
        let client = self.daemon.client().await.map_err(|error| error.to_string())?;
        self.refresh_all(&client, &mut containers).await.map_err(|error| error.to_string())?;
        Ok(containers.into_values().collect())
    }

    /// Calls `on_change` whenever the containers change, and after a full resync every `resync`. A failed
    /// container stays listed with its last running configuration until it is removed. No calls are made
    /// while Docker is unavailable.
    pub async fn watch(&self, resync: Duration, mut on_change: impl FnMut(&ContainerMap)) -> ! {
        let mut containers = ContainerMap::new();
        loop {
            // The error is already published in the daemon's status.
            let Err(_error) = self.listen(&mut containers, resync, &mut on_change).await;
            sleep(DOCKER_POLL_INTERVAL).await;
        }
    }

    async fn listen(
        &self,
        containers: &mut ContainerMap,
        resync: Duration,
        on_change: &mut impl FnMut(&ContainerMap),
    ) -> Result<!, Unavailable> {
        let client = self.daemon.client().await?;
        let mut events = pin!(container_events(&client, &CHANGE_EVENTS));
        // List all containers before the first callback, or the missing ones would be considered gone.
        self.refresh_all(&client, containers).await?;
        on_change(containers);
        let mut resync_at = Instant::now() + resync;
        loop {
            tokio::select! {
                () = sleep_until(resync_at) => {
                    self.refresh_all(&client, containers).await?;
                    resync_at = Instant::now() + resync;
                }
                event = events.next() => match event {
                    Some(Ok(event)) => {
                        if let Some(id) = event.actor.and_then(|actor| actor.id) {
                            self.refresh(&client, containers, id).await?;
                        }
                    }
                    Some(Err(error)) => {
                        let rejection = self.daemon.classify(error)?;
                        return Err(Unavailable { message: rejection.to_string() });
                    }
                    None => return Err(Unavailable { message: "event stream closed".into() }),
                }
            }
            on_change(containers);
        }
    }

    /// Refreshes all running containers and all previously known ones.
    async fn refresh_all(&self, client: &Docker, containers: &mut ContainerMap) -> Result<(), Unavailable> {
        let listed = match client.list_containers(None::<ListContainersOptions>).await {
            Ok(listed) => listed,
            Err(error) => return Err(Unavailable { message: self.daemon.classify(error)?.to_string() }),
        };
        let mut ids: Vec<String> = listed.into_iter().filter_map(|item| item.id).collect();
        ids.extend(containers.keys().cloned());
        ids.sort_unstable();
        ids.dedup();
        for id in ids {
            self.refresh(client, containers, id).await?;
        }
        Ok(())
    }

    async fn refresh(
        &self,
        client: &Docker,
        containers: &mut ContainerMap,
        id: String,
    ) -> Result<(), Unavailable> {
        match self.inspect(client, &id).await? {
            Inspection::Running(container) => {
                containers.insert(id, *container);
            }
            Inspection::Exited(code) if code != 0 => {
                if let Some(container) = containers.get_mut(&id).filter(|item| item.exit_code != Some(code)) {
                    (container.exit_code, container.since) = (Some(code), proto::time::now());
                }
            }
            Inspection::Exited(_) | Inspection::Ignored => {
                containers.remove(&id);
            }
        }
        Ok(())
    }

    async fn inspect(&self, client: &Docker, id: &str) -> Result<Inspection, Unavailable> {
        let found = match client.inspect_container(id, None).await {
            Ok(found) => found,
            Err(error) => {
                let rejection = self.daemon.classify(error)?;
                if !rejection.is_not_found() {
                    tracing::warn!(container = id, error = %rejection, "cannot inspect container");
                }
                return Ok(Inspection::Ignored);
            }
        };
        if label::of(&found).is_some_and(|labels| labels.contains_key(label::OWNER)) {
            return Ok(Inspection::Ignored);
        }
        let status = found.state.clone().unwrap_or_default();
        if !matches!(status.status, Some(Phase::RUNNING | Phase::PAUSED)) {
            return Ok(Inspection::Exited(status.exit_code.unwrap_or(0)));
        }
        let health_error = match health::from_inspect(&found) {
            Health::Unhealthy(message) => format!("health check failed: {message}"),
            _ => String::new(),
        };
        let since = state::parse_time(status.started_at.as_ref()).map(Timestamp).unwrap_or_default();
        let mut container = Container { health_failure: health_error, since, ..to_container(found) };
        // Resolve the address of the container whose network namespace this one shares.
        if let Some(owner) = container.shared_address.take() {
            let owner = client.inspect_container(&owner, None).await.ok();
            container.shared_address = owner.map(|owner| to_container(owner).address);
        }
        Ok(Inspection::Running(Box::new(container)))
    }
}

/// Subscribes to the container events with the given actions.
pub(super) fn container_events(
    client: &Docker,
    actions: &'static [&'static str],
) -> impl Stream<Item = Result<EventMessage, bollard::errors::Error>> + Send {
    let filters = [("type", vec!["container"]), ("event", actions.to_vec())];
    let texts = |list: Vec<&str>| list.into_iter().map(str::to_owned).collect();
    client.events(Some(EventsOptions {
        // Start slightly in the past. A duplicate event is harmless, but a missed one is not.
        since: Some((clock::wall_ms() / 1000).saturating_sub(1).to_string()),
        filters: Some(filters.map(|(key, list)| (key.to_owned(), texts(list))).into()),
        ..EventsOptions::default()
    }))
}

/// Converts a container as Registrator does (`bridge/util.go`, `servicePort`). In the result,
/// [`Container::shared_address`] still holds a container ID.
fn to_container(found: ContainerInspectResponse) -> Container {
    let (config, settings) = (found.config.unwrap_or_default(), found.network_settings.unwrap_or_default());
    let mode = found.host_config.and_then(|host| host.network_mode).unwrap_or_default();
    let networks = settings.networks.unwrap_or_default();
    let addresses: BTreeMap<&str, &str> = networks
        .iter()
        .filter_map(|(name, endpoint)| Some((name.as_str(), endpoint.ip_address.as_deref()?)))
        .filter(|(_, address)| !address.is_empty())
        .collect();
    let is_builtin = matches!(mode.as_str(), "" | "bridge" | "default" | "host");
    let address = addresses.get("bridge").or_else(|| addresses.values().next());
    let network_address = addresses.get(mode.as_str()).filter(|_| !is_builtin);
    Container {
        id: found.id.unwrap_or_default(),
        name: found.name.unwrap_or_default().trim_start_matches('/').to_owned(),
        image: config.image.unwrap_or_default(),
        env: config.env.unwrap_or_default(),
        labels: config.labels.unwrap_or_default().into_iter().collect(),
        ports: ports(&config.exposed_ports.unwrap_or_default(), settings.ports.unwrap_or_default()),
        address: address.map(|address| (*address).to_owned()).unwrap_or_default(),
        shared_address: mode.strip_prefix("container:").map(str::to_owned),
        network_address: network_address.map(|address| (*address).to_owned()),
        ..Container::default()
    }
}

/// Maps container ports to host ports. An exposed port counts as published on the same number, as on the host
/// network, unless Docker reports otherwise.
fn ports(exposed: &[String], published: PortMap) -> BTreeMap<Port, Option<Published>> {
    let on_all_addresses = |port: u16| Published { address: "0.0.0.0".into(), port };
    let exposed = exposed.iter().filter_map(|text| parse_port(text));
    let exposed = exposed.map(|port| (port, Some(on_all_addresses(port.number))));
    let to_published = |binding: PortBinding| {
        let address = binding.host_ip.filter(|address| !address.is_empty());
        let port = binding.host_port?.parse().ok()?;
        Some(Published { address: address.unwrap_or_else(|| "0.0.0.0".into()), port })
    };
    let published = published.into_iter().filter_map(|(text, bindings)| {
        Some((parse_port(&text)?, bindings.into_iter().flatten().next().and_then(to_published)))
    });
    exposed.chain(published).collect()
}

/// Parses a port such as `80/tcp`.
fn parse_port(text: &str) -> Option<Port> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    Some(Port { number: number.parse().ok()?, udp: protocol == "udp" })
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use bollard::models::{ContainerConfig, EndpointSettings, HostConfig, NetworkSettings, PortBinding};

    use super::*;

    fn inspection(mode: &str, networks: &[(&str, &str)], ports: PortMap) -> ContainerInspectResponse {
        let network = |(name, address): &(&str, &str)| {
            let at = EndpointSettings { ip_address: Some((*address).into()), ..EndpointSettings::default() };
            ((*name).to_owned(), at)
        };
        ContainerInspectResponse {
            name: Some("/web".into()),
            config: Some(ContainerConfig {
                exposed_ports: Some(vec!["80/tcp".into(), "53/udp".into()]),
                ..ContainerConfig::default()
            }),
            host_config: Some(HostConfig { network_mode: Some(mode.into()), ..HostConfig::default() }),
            network_settings: Some(NetworkSettings {
                networks: Some(networks.iter().map(network).collect()),
                ports: Some(ports),
                ..NetworkSettings::default()
            }),
            ..ContainerInspectResponse::default()
        }
    }

    fn published_at(address: &str, port: u16) -> Option<Published> {
        Some(Published { address: address.into(), port })
    }

    #[test]
    fn unpublished_ports_differ_from_host_network_ports() {
        let (web, dns) = (Port { number: 80, udp: false }, Port { number: 53, udp: true });
        let open = to_container(inspection("host", &[("host", "")], HashMap::new()));
        assert_eq!(
            (&open.ports[&web], &open.ports[&dns]),
            (&published_at("0.0.0.0", 80), &published_at("0.0.0.0", 53))
        );
        let binding = PortBinding { host_ip: Some(String::new()), host_port: Some("8080".into()) };
        let published = [("80/tcp".to_owned(), Some(vec![binding])), ("53/udp".to_owned(), None)];
        let bridged = to_container(inspection("bridge", &[("bridge", "172.17.0.2")], published.into()));
        assert_eq!((&bridged.ports[&web], &bridged.ports[&dns]), (&published_at("0.0.0.0", 8080), &None));
        assert_eq!((bridged.name.as_str(), bridged.address.as_str()), ("web", "172.17.0.2"));
        assert_eq!(bridged.network_address, None);
    }

    #[test]
    fn custom_and_shared_networks_are_detected() {
        let shop =
            to_container(inspection("shop_default", &[("shop_default", "172.20.0.2")], HashMap::new()));
        assert_eq!(shop.network_address.as_deref(), Some("172.20.0.2"));
        let sidecar = to_container(inspection("container:abc", &[], HashMap::new()));
        assert_eq!((sidecar.shared_address.as_deref(), sidecar.network_address), (Some("abc"), None));
    }
}
