//! Watches containers that no agent started.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use bollard::Docker;
use bollard::models::{ContainerInspectResponse, ContainerStateStatusEnum as Phase, PortMap};
use bollard::query_parameters::{EventsOptions, ListContainersOptions};
use client_core::registry::registrator::{Container, Port, Published};
use executor::clock;
use futures::StreamExt;
use proto::time::Timestamp;
use tokio::time::{Instant, sleep, sleep_until};

use super::engine::{Away, ENGINE_POLL, Engine};
use super::{Health, health, label, state};

/// After these a container may be another one.
const TURNS: [&str; 5] = ["start", "die", "rename", "destroy", "health_status"];

/// The containers of an engine that are not ours.
#[derive(Debug)]
pub struct UnmanagedContainers {
    engine: Engine,
}

/// Containers by the engine's ids.
pub type Known = BTreeMap<String, Container>;

/// How a container is that was looked at.
enum Seen {
    Runs(Box<Container>),
    Ended(i64),
    /// There is none, or it is ours.
    Nothing,
}

impl UnmanagedContainers {
    /// Knows where the engine listens.
    #[must_use]
    pub fn at(socket: &Path) -> Self {
        Self { engine: Engine::at(socket) }
    }

    /// Returns those that run.
    ///
    /// # Errors
    /// What the engine met, in words for people.
    pub async fn list(&self) -> Result<Vec<Container>, String> {
        let mut known = Known::new();
        let client = self.engine.client().await.map_err(|away| away.to_string())?;
        self.look(&client, &mut known).await.map_err(|away| away.to_string())?;
        Ok(known.into_values().collect())
    }

    /// Tells of them whenever they change, and every `resync` looks at all of them anew. One that has failed is told of until it is removed, as it
    /// was while it ran. While the engine is away nothing is told.
    pub async fn follow(&self, resync: Duration, mut told: impl FnMut(&Known)) -> Infallible {
        let mut known = Known::new();
        loop {
            // The engine's own status says why.
            let Err(_away) = self.listen(&mut known, resync, &mut told).await;
            sleep(ENGINE_POLL).await;
        }
    }

    async fn listen(
        &self,
        known: &mut Known,
        resync: Duration,
        told: &mut impl FnMut(&Known),
    ) -> Result<Infallible, Away> {
        let client = self.engine.client().await?;
        let filters = [("type", vec!["container"]), ("event", TURNS.to_vec())];
        let texts = |list: Vec<&str>| list.into_iter().map(str::to_owned).collect();
        let options = EventsOptions {
            // What happens while they are listed is heard twice rather than never.
            since: Some((clock::wall_ms() / 1000).saturating_sub(1).to_string()),
            filters: Some(filters.map(|(key, list)| (key.to_owned(), texts(list))).into()),
            ..EventsOptions::default()
        };
        let mut events = pin!(client.events(Some(options)));
        // Nothing is told before all are known: who hears of a few takes the others for gone.
        self.look(&client, known).await?;
        told(known);
        let mut look_at = Instant::now() + resync;
        loop {
            tokio::select! {
                () = sleep_until(look_at) => {
                    self.look(&client, known).await?;
                    look_at = Instant::now() + resync;
                }
                event = events.next() => match event {
                    Some(Ok(event)) => {
                        if let Some(id) = event.actor.and_then(|actor| actor.id) {
                            self.refresh(&client, known, id).await?;
                        }
                    }
                    Some(Err(error)) => {
                        let refusal = self.engine.answer(error)?;
                        return Err(Away { why: refusal.to_string() });
                    }
                    None => return Err(Away { why: "it has ended".into() }),
                }
            }
            told(known);
        }
    }

    /// Looks at all that run, and again at all that were known.
    async fn look(&self, client: &Docker, known: &mut Known) -> Result<(), Away> {
        let listed = match client.list_containers(None::<ListContainersOptions>).await {
            Ok(listed) => listed,
            Err(error) => return Err(Away { why: self.engine.answer(error)?.to_string() }),
        };
        let mut ids: Vec<String> = listed.into_iter().filter_map(|one| one.id).collect();
        ids.extend(known.keys().cloned());
        ids.sort_unstable();
        ids.dedup();
        for id in ids {
            self.refresh(client, known, id).await?;
        }
        Ok(())
    }

    async fn refresh(&self, client: &Docker, known: &mut Known, id: String) -> Result<(), Away> {
        match self.see(client, &id).await? {
            Seen::Runs(container) => {
                known.insert(id, *container);
            }
            Seen::Ended(code) if code != 0 => {
                if let Some(container) = known.get_mut(&id).filter(|one| one.ended != Some(code)) {
                    (container.ended, container.since) = (Some(code), proto::time::now());
                }
            }
            Seen::Ended(_) | Seen::Nothing => {
                known.remove(&id);
            }
        }
        Ok(())
    }

    async fn see(&self, client: &Docker, id: &str) -> Result<Seen, Away> {
        let found = match client.inspect_container(id, None).await {
            Ok(found) => found,
            Err(error) => {
                let refusal = self.engine.answer(error)?;
                if !refusal.is_missing() {
                    tracing::warn!(container = id, error = %refusal, "the container engine does not show a container");
                }
                return Ok(Seen::Nothing);
            }
        };
        let labels = found.config.as_ref().and_then(|config| config.labels.as_ref());
        if labels.is_some_and(|labels| labels.contains_key(label::OWNER)) {
            return Ok(Seen::Nothing);
        }
        let now = found.state.clone().unwrap_or_default();
        if !matches!(now.status, Some(Phase::RUNNING | Phase::PAUSED)) {
            return Ok(Seen::Ended(now.exit_code.unwrap_or(0)));
        }
        let unwell = match health::of(&found) {
            Health::Unhealthy(why) => format!("its health check fails: {why}"),
            _ => String::new(),
        };
        let since = state::time_of(now.started_at.as_ref()).map(Timestamp).unwrap_or_default();
        let mut container = Container { unwell, since, ..read(found) };
        // Whose network it has.
        if let Some(owner) = container.shares_address.take() {
            let owner = client.inspect_container(&owner, None).await.ok();
            container.shares_address = owner.map(|owner| read(owner).address);
        }
        Ok(Seen::Runs(Box::new(container)))
    }
}

/// Reads a container as Registrator does (`bridge/util.go`, `servicePort`); [`Container::shares_address`] is still the id of who has it.
fn read(found: ContainerInspectResponse) -> Container {
    let (config, settings) = (found.config.unwrap_or_default(), found.network_settings.unwrap_or_default());
    let mode = found.host_config.and_then(|host| host.network_mode).unwrap_or_default();
    let networks = settings.networks.unwrap_or_default();
    let addresses: BTreeMap<&str, &str> = networks
        .iter()
        .filter_map(|(name, at)| Some((name.as_str(), at.ip_address.as_deref()?)))
        .filter(|(_, address)| !address.is_empty())
        .collect();
    let is_usual = matches!(mode.as_str(), "" | "bridge" | "default" | "host");
    let address = addresses.get("bridge").or_else(|| addresses.values().next());
    Container {
        id: found.id.unwrap_or_default(),
        name: found.name.unwrap_or_default().trim_start_matches('/').to_owned(),
        image: config.image.unwrap_or_default(),
        env: config.env.unwrap_or_default(),
        labels: config.labels.unwrap_or_default().into_iter().collect(),
        ports: ports(&config.exposed_ports.unwrap_or_default(), settings.ports.unwrap_or_default()),
        address: address.map(|address| (*address).to_owned()).unwrap_or_default(),
        shares_address: mode.strip_prefix("container:").map(str::to_owned),
        own_network_address: addresses.get(mode.as_str()).filter(|_| !is_usual).map(|at| (*at).to_owned()),
        ..Container::default()
    }
}

/// What is exposed counts as published where it listens, which is so on the machine's own network, unless the engine knows better.
fn ports(exposed: &[String], published: PortMap) -> BTreeMap<Port, Option<Published>> {
    let everywhere = |port: u16| Published { address: "0.0.0.0".into(), port };
    let exposed =
        exposed.iter().filter_map(|text| port(text)).map(|port| (port, Some(everywhere(port.number))));
    let published = published.into_iter().filter_map(|(text, at)| {
        let first = at.unwrap_or_default().into_iter().next();
        let first = first.and_then(|at| {
            let address = at.host_ip.filter(|address| !address.is_empty());
            Some(Published {
                address: address.unwrap_or_else(|| "0.0.0.0".into()),
                port: at.host_port?.parse().ok()?,
            })
        });
        Some((port(&text)?, first))
    });
    exposed.chain(published).collect()
}

/// Reads `80/tcp`.
fn port(text: &str) -> Option<Port> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    Some(Port { number: number.parse().ok()?, udp: protocol == "udp" })
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use bollard::models::{ContainerConfig, EndpointSettings, HostConfig, NetworkSettings, PortBinding};

    use super::*;

    fn found(mode: &str, networks: &[(&str, &str)], ports: PortMap) -> ContainerInspectResponse {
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

    fn at(address: &str, port: u16) -> Option<Published> {
        Some(Published { address: address.into(), port })
    }

    #[test]
    fn what_is_not_published_is_told_from_what_is_open_by_itself() {
        let (web, dns) = (Port { number: 80, udp: false }, Port { number: 53, udp: true });
        let open = read(found("host", &[("host", "")], HashMap::new()));
        assert_eq!((&open.ports[&web], &open.ports[&dns]), (&at("0.0.0.0", 80), &at("0.0.0.0", 53)));
        let binding = PortBinding { host_ip: Some(String::new()), host_port: Some("8080".into()) };
        let published = [("80/tcp".to_owned(), Some(vec![binding])), ("53/udp".to_owned(), None)];
        let bridged = read(found("bridge", &[("bridge", "172.17.0.2")], published.into()));
        assert_eq!((&bridged.ports[&web], &bridged.ports[&dns]), (&at("0.0.0.0", 8080), &None));
        assert_eq!((bridged.name.as_str(), bridged.address.as_str()), ("web", "172.17.0.2"));
        assert_eq!(bridged.own_network_address, None);
    }

    #[test]
    fn a_network_of_its_own_choice_and_one_of_another_container_are_seen() {
        let shop = read(found("shop_default", &[("shop_default", "172.20.0.2")], HashMap::new()));
        assert_eq!(shop.own_network_address.as_deref(), Some("172.20.0.2"));
        let sidecar = read(found("container:abc", &[], HashMap::new()));
        assert_eq!((sidecar.shares_address.as_deref(), sidecar.own_network_address), (Some("abc"), None));
    }
}
