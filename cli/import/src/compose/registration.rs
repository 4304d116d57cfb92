//! Converts a service's Registrator variables and Traefik labels to service registrations.

use std::collections::BTreeMap;

use jobspec::registrator::{self, PREFIX, ServiceLabels};
use jobspec::validate::rules;
use proto::model::{Check, Container, Group, HttpProbe, Initial, Probe, Protocol, Service, Task};
use proto::names;

use super::naming::unique_name;
use super::project::Project;
use super::value::Span;
use crate::duration;

/// The suffix of the Traefik label that sets the container port. Its tag has an empty value, because
/// the registry provides the host port.
pub(super) const PORT_LABEL_SUFFIX: &str = ".loadbalancer.server.port";

/// Adds a service registration to the group for each port that has Registrator or Traefik settings. `ports`
/// pairs each port's name in the group with its number in the container.
pub(super) fn add_services(
    project: &mut Project<'_>,
    group: &mut Group,
    task_name: &str,
    service: &super::converted::Service,
    ports: &[(String, u16)],
) {
    let task = &service.task;
    let Some(container) = task.container() else { return };
    let mut routed =
        if project.options.traefik_consul { traefik_tags(container, ports) } else { BTreeMap::new() };
    let uses_registrator = uses_registrator(project, task);
    for (port, target) in ports {
        let is_udp = group.ports.get(port).is_some_and(|port| port.protocol == Protocol::Udp);
        let has_tcp_twin = is_udp && ports.iter().any(|(other, number)| other != port && number == target);
        let traefik_tags = if has_tcp_twin { None } else { routed.remove(target) };
        if !uses_registrator && traefik_tags.is_none() {
            continue;
        }
        let plain = |(key, text): (&String, &String)| (key.clone(), text.replace("$${", "${"));
        let all: Vec<(String, String)> = task.env.iter().chain(&container.labels).map(plain).collect();
        let mut labels =
            ServiceLabels::for_port(all.iter().map(|(key, text)| (key.as_str(), text.as_str())), *target);
        if labels.take("ignore").is_some() {
            continue;
        }
        let is_named = labels.port_specific.contains("name");
        // Traefik merges the instances of a name, so it must not be the Compose name, which other projects have too. The
        // default name has the namespace and the job.
        let default = uses_registrator.then(|| registrator::default_name(&container.image).to_owned());
        let name = labels.take("name").or(default);
        let name =
            name.map(|name| if ports.len() > 1 && !is_named { format!("{name}-{target}") } else { name });
        let mut tags = labels.take("tags").map(|text| registrator::parse_tags(&text)).unwrap_or_default();
        tags.extend(traefik_tags.into_iter().flatten());
        labels.take("id");
        let checks = check(project, service.at, &mut labels).filter(|_| !is_udp).into_iter().collect();
        labels.values.retain(|key, text| {
            let is_valid = Service::is_valid_meta(key, text);
            if !is_valid {
                let text = format!("the service metadata `{key}` is left out, because Consul refuses it");
                project.note(service.at, text);
            }
            is_valid
        });
        group.services.push(Service {
            name: name.map(|name| valid_service_name(project, service.at, &name)),
            port: Some(port.clone()),
            checks,
            tags,
            meta: labels.values,
            ..Service::new(task_name)
        });
    }
}

/// Registrator does not see the ports of Swarm's mesh, so `SERVICE_NAME` in a stack usually belongs to the application.
pub(super) fn uses_registrator(project: &Project<'_>, task: &Task) -> bool {
    has_registrator_keys(task) && (!project.is_stack() || project.options.traefik_consul)
}

pub(super) fn has_registrator_keys(task: &Task) -> bool {
    let labels = task.container().into_iter().flat_map(|container| container.labels.keys());
    task.env.keys().chain(labels).any(|key| key.starts_with(PREFIX))
}

/// Returns a valid service name, and adds a note if it differs from `name`.
fn valid_service_name(project: &mut Project<'_>, at: Span, name: &str) -> String {
    if names::is_service_name(name) {
        return name.to_owned();
    }
    let valid = unique_name(name, |_| false);
    if valid != name {
        project.note(at, format!("the service is registered as `{valid}` instead of `{name}`"));
    }
    valid
}

/// Returns a container's Traefik labels, or none if they disable Traefik.
pub(super) fn traefik_labels(container: &Container) -> impl Iterator<Item = (&String, &String)> {
    let is_enabled = container.labels.get("traefik.enable").is_none_or(|on| on != "false");
    container.labels.iter().filter(move |(key, _)| is_enabled && key.starts_with("traefik."))
}

/// Returns the Traefik labels as tags, by the container port to which they lead. A registration has only one port, so
/// each Traefik service goes to the registration of its port, together with its routers.
fn traefik_tags(container: &Container, ports: &[(String, u16)]) -> BTreeMap<u16, Vec<String>> {
    let labels: BTreeMap<String, &str> =
        traefik_labels(container).map(|(key, text)| (key.to_ascii_lowercase(), text.trim())).collect();
    let port_of_service = |protocol: &str, name: &str| {
        let name = name.split('@').next()?.to_ascii_lowercase();
        labels.get(&format!("traefik.{protocol}.services.{name}{PORT_LABEL_SUFFIX}"))?.parse::<u16>().ok()
    };
    let first_port = |prefix: &str| {
        let mut named =
            labels.iter().filter(|(key, _)| key.starts_with(prefix) && key.ends_with(PORT_LABEL_SUFFIX));
        named.find_map(|(_, port)| port.parse::<u16>().ok())
    };
    let Some(default) = first_port("").or(ports.first().map(|(_, target)| *target)) else {
        return BTreeMap::new();
    };

    let (mut by_port, mut common) = (BTreeMap::<u16, Vec<String>>::new(), Vec::new());
    for (key, text) in traefik_labels(container) {
        let key_in_lowercase = key.to_ascii_lowercase();
        let port = match key_in_lowercase.split('.').collect::<Vec<_>>()[..] {
            [_, protocol, "services", name, ..] => port_of_service(protocol, name),
            [_, protocol, "routers", name, ..] => {
                match labels.get(&format!("traefik.{protocol}.routers.{name}.service")) {
                    Some(service) => port_of_service(protocol, service),
                    None => first_port(&format!("traefik.{protocol}.")),
                }
            }
            [_, _, "middlewares", ..] => None,
            _ => {
                common.push(traefik_tag(key, text));
                continue;
            }
        };
        by_port.entry(port.unwrap_or(default)).or_default().push(traefik_tag(key, text));
    }

    if !common.is_empty() {
        by_port.entry(default).or_default();
    }
    by_port.into_iter().map(|(port, tags)| (port, [common.clone(), tags].concat())).collect()
}

fn traefik_tag(key: &str, text: &str) -> String {
    let key_in_lowercase = key.to_ascii_lowercase();
    if key_in_lowercase.ends_with(PORT_LABEL_SUFFIX) {
        // Without any tag, the Traefik service would lose the name by which routers refer to it.
        return format!("{key}=");
    }

    if key_in_lowercase.ends_with(".middlewares") || key_in_lowercase.ends_with(".service") {
        return format!(
            "{key}={}",
            text.replace("@swarm", "@consulcatalog").replace("@docker", "@consulcatalog")
        );
    }
    format!("{key}={text}")
}

/// Converts the `SERVICE_CHECK_*` settings to a health check. `check_deregister_after` is ignored, because
/// the agent deregisters services itself.
fn check(project: &mut Project<'_>, at: Span, labels: &mut ServiceLabels) -> Option<Check> {
    let method = labels.take("check_http_method");
    let (http, https) = (labels.take("check_http"), labels.take("check_https"));
    let tls = http.is_none() && https.is_some();
    let path = http.or(https).filter(|path| {
        let is_valid = rules::is_http_path(path);
        if !is_valid {
            let text = format!("`{PREFIX}CHECK_HTTP` is ignored: `{path}` is not a path such as `/health`");
            project.note(at, text);
        }
        is_valid
    });
    let probe = if let Some(path) = path {
        let method = method.unwrap_or_else(|| "GET".into());
        Some(Probe::Http(HttpProbe { method, tls, ..HttpProbe::get(path) }))
    } else if labels.take("check_tcp").is_some() {
        Some(Probe::Tcp)
    } else {
        labels.take("check_grpc").map(|_| Probe::Grpc(String::new()))
    };
    let time = |text: Option<String>| text.and_then(|text| duration::parse_compose(&text));
    let (interval, timeout) = (time(labels.take("check_interval")), time(labels.take("check_timeout")));
    let is_passing = labels.take("check_initial_status").is_some_and(|status| status == "passing");
    let rest: Vec<String> = labels.values.keys().filter(|key| key.starts_with("check_")).cloned().collect();
    for key in rest {
        labels.values.remove(&key);
        if probe.is_none() && key != "check_deregister_after" {
            let name = format!("{PREFIX}{}", key.to_uppercase());
            project.note(at, format!("`{name}` is ignored: only HTTP, TCP and gRPC checks are converted; use a `script` check in a job file instead"));
        }
    }
    let defaults = Check::new(probe?);
    Some(Check {
        interval: interval.unwrap_or(defaults.interval).max(Check::MIN_INTERVAL),
        timeout: timeout.unwrap_or(defaults.timeout).max(Check::MIN_TIMEOUT),
        initial: if is_passing { Initial::Passing } else { Initial::Critical },
        ..defaults
    })
}
