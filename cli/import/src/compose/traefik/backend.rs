//! Translates the Traefik service of a router: its container port and its options.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use jobspec::yaml::quote;
use proto::model::{Protocol, Route};

use super::labels::{Object, Objects, PORT_OPTION, local_name};
use super::refusal::Refusal;
use crate::compose::converted::Service;
use crate::compose::ports::PublishedPort;
use crate::compose::project::Project;
use crate::compose::value::Span;

fn unknown_port() -> Refusal {
    let remedy = "add the label `traefik.http.services.NAME.loadbalancer.server.port`, and set the router's `service` to NAME";
    Refusal("the labels of this service do not give its port".to_owned(), remedy)
}

/// Returns the Traefik service of a router, or `None` if the labels leave it to Traefik's default.
pub(super) fn find<'o>(
    name: &str,
    router: &Object,
    backends: &'o Objects,
) -> Result<Option<&'o Object>, Refusal> {
    match router.get("service") {
        Some(name) if local_name(name).contains('@') => {
            let reason = format!("its service {} is not a service of this file", quote(name));
            Err(Refusal(reason, "remove the router if the other routes are safe without it"))
        }
        Some(name) => backends.get(&local_name(name)).map(Some).ok_or_else(unknown_port),
        // The segments of Traefik 1 have a router and a service of one name.
        None if backends.len() > 1 => backends.get(name).map(Some).ok_or_else(unknown_port),
        None => Ok(backends.values().next()),
    }
}

/// Applies the options of a Traefik service to an HTTP route.
pub(super) fn apply(project: &mut Project<'_>, backend: &Object, route: &mut Route) -> Result<(), Refusal> {
    for (option, value) in &backend.options {
        let value = value.to_ascii_lowercase();
        match (option.strip_prefix("loadbalancer.").unwrap_or_default(), value.as_str()) {
            // The ingress forwards the host, and does not delay a response.
            ("server.port" | "responseforwarding.flushinterval", _)
            | ("server.scheme", "http")
            | ("passhostheader", "true")
            | ("sticky" | "sticky.cookie", "false") => {}
            ("server.scheme", "https") => {
                project.note(backend.at, "the ingress does not verify the certificate of an HTTPS service");
                route.backend_tls = true;
            }
            ("server.scheme", "h2c") => {
                project.risk(
                    backend.at,
                    "only gRPC reaches the service over HTTP/2; other requests use HTTP/1.1",
                );
            }
            ("sticky" | "sticky.cookie", _) => route.sticky = true,
            (option, _) if option.starts_with("sticky.cookie.") => {
                project
                    .note(backend.at, "the ingress chooses the name and the attributes of the sticky cookie");
                route.sticky = true;
            }
            (option, _) if option.starts_with("healthcheck") => {
                let text = "Traefik's health check is ignored: routes use the service's `healthcheck`";
                project.note(backend.at, text);
            }
            _ => {
                let reason = format!("{} of its service has no translation", quote(option));
                return Err(Refusal(reason, "remove the label if the service works without it"));
            }
        }
    }
    Ok(())
}

/// Returns the container port of a Traefik service, which defaults to the only port of the container.
pub(super) fn target_port(backend: Option<&Object>, service: &Service) -> Result<u16, Refusal> {
    if let Some(port) = backend.and_then(|it| it.get(PORT_OPTION)) {
        return port.parse().map_err(|_| unknown_port());
    }

    let exposed =
        service.task.container().into_iter().flat_map(|it| &it.expose).filter_map(|it| it.parse().ok());
    let ports: BTreeSet<u16> = service.ports.iter().map(|port| port.target).chain(exposed).collect();
    ports.first().copied().filter(|_| ports.len() == 1).ok_or_else(unknown_port)
}

/// Adds a route to a service, and the port that it forwards to.
pub(super) fn attach(service: &mut Service, at: Span, target: u16, route: Route) -> Result<(), Refusal> {
    match service.routes.iter().find(|(_, other)| other.name() == route.name()) {
        Some((port, other)) if *port == target && *other == route => return Ok(()),
        Some(_) => {
            let reason = format!("{} already has a route with other settings", route.name());
            return Err(Refusal(reason, "keep one router or published port for it"));
        }
        None => {}
    }

    let is_first = service.routes.iter().all(|(port, _)| *port != target);
    match service.ports.iter_mut().find(|port| port.target == target && port.protocol != Protocol::Udp) {
        // A routed port without a number or an address would no longer be published.
        Some(port) if is_first && port.host.is_none() => {
            _ = port.address.get_or_insert(Ipv4Addr::UNSPECIFIED.into())
        }
        Some(_) => {}
        None => service.ports.push(PublishedPort::dynamic(at, target)),
    }
    service.routes.push((target, route));
    Ok(())
}
