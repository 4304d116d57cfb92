//! What registries are told of a service: what its container says to Registrator, and the labels by which Traefik finds it.

use jobspec::registrator::{self, PREFIX, ServiceLabels};
use jobspec::validate::rules;
use proto::model::{Check, Container, Group, HttpProbe, Initial, Probe, Protocol, Service, Task};
use proto::names;

use super::project::Project;
use super::value::Span;
use crate::duration;

const TRAEFIK: &str = "traefik.";
/// It names the port within the container; a registry has that of the node.
const OWN_PORT: &str = ".loadbalancer.server.port";

/// A service of the file whose ports are known.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub at: Span,
    /// As the file names it.
    pub name: &'a str,
    /// The name of its task.
    pub task: &'a str,
    /// Names of its ports in the group, with those within the container.
    pub ports: &'a [(String, u16)],
}

/// Gives the group the services that a task offers, where its container says anything of them.
pub(super) fn announced(project: &mut Project<'_>, group: &mut Group, of: Subject<'_>, task: &Task) {
    let Some(container) = task.container() else { return };
    let routed = routed(container, of.ports);
    let says = |key: &String| key.starts_with(PREFIX);
    let is_registrators = task.env.keys().any(says) || container.labels.keys().any(says);
    for (port, target) in of.ports {
        let is_routed = routed.as_ref().is_some_and(|(routed, _)| routed == target);
        if !is_registrators && !is_routed {
            continue;
        }
        let plain = |(key, text): (&String, &String)| (key.clone(), text.replace("$${", "${"));
        let all: Vec<(String, String)> = task.env.iter().chain(&container.labels).map(plain).collect();
        let mut said =
            ServiceLabels::of(all.iter().map(|(key, text)| (key.as_str(), text.as_str())), *target);
        if said.take("ignore").is_some() {
            continue;
        }
        let is_named = said.of_port.contains("name");
        let name = said.take("name").unwrap_or_else(|| match is_registrators {
            true => registrator::name_of(&container.image).to_owned(),
            false => of.name.to_owned(),
        });
        let name = if of.ports.len() > 1 && !is_named { format!("{name}-{target}") } else { name };
        let mut tags = said.take("tags").map(|text| registrator::tags(&text)).unwrap_or_default();
        tags.extend(routed.iter().filter(|_| is_routed).flat_map(|(_, tags)| tags.clone()));
        said.take("id");
        let is_udp = group.ports.get(port).is_some_and(|port| port.protocol == Protocol::Udp);
        let checks = check(project, of.at, &mut said).filter(|_| !is_udp).into_iter().collect();
        said.texts.retain(|key, text| Service::is_meta(key, text));
        group.services.push(Service {
            name: Some(valid(project, of.at, &name)),
            port: Some(port.clone()),
            checks,
            tags,
            meta: said.texts,
            ..Service::of(of.task)
        });
    }
}

/// A name as registries take it from us, with a word where it is another one.
fn valid(project: &mut Project<'_>, at: Span, name: &str) -> String {
    if names::is_service_name(name) {
        return name.to_owned();
    }
    let valid = names::proposed_name(name);
    let valid = if valid.is_empty() { "compose".to_owned() } else { valid };
    if valid != name {
        project.note(at, format!("registries show the service as `{valid}`, not as `{name}`"));
    }
    valid
}

/// Returns the port that Traefik is to find, with its labels as tags; none: there are none.
fn routed(container: &Container, ports: &[(String, u16)]) -> Option<(u16, Vec<String>)> {
    let labels = || container.labels.iter().filter(|(key, _)| key.starts_with(TRAEFIK));
    if labels().next().is_none() || container.labels.get("traefik.enable").is_some_and(|on| on == "false") {
        return None;
    }
    let named =
        labels().find(|(key, _)| key.ends_with(OWN_PORT)).and_then(|(_, port)| port.trim().parse().ok());
    let port = named.or_else(|| ports.first().map(|(_, target)| *target))?;
    let tags = labels().filter(|(key, _)| !key.ends_with(OWN_PORT));
    Some((port, tags.map(|(key, text)| format!("{key}={text}")).collect()))
}

/// Reads what is asked of the service. What says when it is taken out is left to the agent, which knows.
fn check(project: &mut Project<'_>, at: Span, said: &mut ServiceLabels) -> Option<Check> {
    let method = said.take("check_http_method");
    let (http, https) = (said.take("check_http"), said.take("check_https"));
    let tls = http.is_none() && https.is_some();
    let path = http.or(https).filter(|path| {
        let fits = rules::is_http_path(path);
        if !fits {
            project
                .note(at, format!("`{PREFIX}CHECK_HTTP` is left out: `{path}` is no path such as `/health`"));
        }
        fits
    });
    let probe = if let Some(path) = path {
        Some(Probe::Http(HttpProbe {
            method: method.unwrap_or_else(|| "GET".into()),
            tls,
            ..HttpProbe::get(path)
        }))
    } else if said.take("check_tcp").is_some() {
        Some(Probe::Tcp)
    } else {
        said.take("check_grpc").map(|_| Probe::Grpc(String::new()))
    };
    let time = |text: Option<String>| text.and_then(|text| duration::of_compose(&text));
    let (interval, timeout) = (time(said.take("check_interval")), time(said.take("check_timeout")));
    let is_passing = said.take("check_initial_status").is_some_and(|status| status == "passing");
    let rest: Vec<String> = said.texts.keys().filter(|key| key.starts_with("check_")).cloned().collect();
    for key in rest {
        said.texts.remove(&key);
        if probe.is_none() && key != "check_deregister_after" {
            let name = format!("{PREFIX}{}", key.to_uppercase());
            project.note(at, format!("`{name}` is left out: checks ask by HTTP, TCP and gRPC; a `script` of a job file does the rest"));
        }
    }
    let usual = Check::new(probe?);
    Some(Check {
        interval: interval.unwrap_or(usual.interval).max(Check::INTERVAL_LEAST),
        timeout: timeout.unwrap_or(usual.timeout).max(Check::TIMEOUT_LEAST),
        initial: if is_passing { Initial::Passing } else { Initial::Critical },
        ..usual
    })
}
