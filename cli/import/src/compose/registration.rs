//! Converts a service's Registrator variables and Traefik labels to service registrations.

use jobspec::registrator::{self, PREFIX, ServiceLabels};
use jobspec::validate::rules;
use proto::model::{Check, Container, Group, HttpProbe, Initial, Probe, Protocol, Service, Task};
use proto::names;

use super::naming::unique_name;
use super::project::Project;
use super::value::Span;
use crate::duration;

/// The suffix of the Traefik label that sets the container port. The label is not copied to the tags, because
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
    let routed = traefik_route(container, ports).filter(|_| project.options.traefik_consul);
    let uses_registrator = uses_registrator(task);
    for (port, target) in ports {
        let is_routed = routed.as_ref().is_some_and(|(routed, _)| routed == target);
        if !uses_registrator && !is_routed {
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
        let name = labels.take("name").unwrap_or_else(|| match uses_registrator {
            true => registrator::default_name(&container.image).to_owned(),
            false => service.name.clone(),
        });
        let name = if ports.len() > 1 && !is_named { format!("{name}-{target}") } else { name };
        let mut tags = labels.take("tags").map(|text| registrator::parse_tags(&text)).unwrap_or_default();
        tags.extend(routed.iter().filter(|_| is_routed).flat_map(|(_, tags)| tags.clone()));
        labels.take("id");
        let is_udp = group.ports.get(port).is_some_and(|port| port.protocol == Protocol::Udp);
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
            name: Some(valid_service_name(project, service.at, &name)),
            port: Some(port.clone()),
            checks,
            tags,
            meta: labels.values,
            ..Service::new(task_name)
        });
    }
}

pub(super) fn uses_registrator(task: &Task) -> bool {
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

/// Returns the container port that Traefik routes to, and the Traefik labels as tags. Returns `None` if
/// Traefik is not used.
fn traefik_route(container: &Container, ports: &[(String, u16)]) -> Option<(u16, Vec<String>)> {
    let labels = || traefik_labels(container);
    labels().next()?;
    let named = labels().find(|(key, _)| key.ends_with(PORT_LABEL_SUFFIX));
    let port = named.and_then(|(_, port)| port.trim().parse().ok());
    let port = port.or_else(|| ports.first().map(|(_, target)| *target))?;
    let tags = labels().filter(|(key, _)| !key.ends_with(PORT_LABEL_SUFFIX));
    Some((port, tags.map(|(key, text)| format!("{key}={text}")).collect()))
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
