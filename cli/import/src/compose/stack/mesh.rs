//! Replaces Swarm's routing mesh with TCP routes.

use std::net::Ipv4Addr;

use jobspec::yaml::quote;
use proto::model::{Order, Protocol, Route};

use crate::compose::converted::Service;
use crate::compose::ports::PublishedPort;
use crate::compose::project::Project;
use crate::compose::registration::{traefik_labels, uses_registrator};

/// A range of ports would use up the TCP routes of the cluster.
const MAX_ROUTED_PORTS: usize = 20;

/// Turns the ports that a service publishes on the routing mesh into routes, or reports why they stay on its nodes.
///
/// Clients expect all ports of a service at one address, so either all of them become routes or none does.
pub(super) fn convert(project: &mut Project<'_>, service: &mut Service) {
    let Some(container) = service.task.container().filter(|it| it.network.publishes()) else { return };
    let on_mesh: Vec<&PublishedPort> = service.ports.iter().filter(|port| port.is_on_mesh).collect();
    let Some(at) = on_mesh.first().map(|port| port.at) else { return };
    if runs_on_every_node(service) {
        let text = "each node answers on the ports of a global service only with its own replica, so they are closed there during an update; `order: start-first` makes them TCP routes";
        return project.risk(at, text);
    }

    let name = quote(&service.name);
    if let Some(reason) = obstacle(project, service, &on_mesh) {
        let mut text =
            format!("the ports of {name} are open only on the nodes that run it, because {reason}");
        if let Some(replicas @ 2..) = service.replicas.filter(|_| on_mesh.iter().any(|it| it.host.is_some()))
        {
            text += &format!("; its {replicas} replicas need {replicas} nodes");
        }
        return project.risk(at, text);
    }

    let text = "a published port becomes a TCP route, which is open on the ingress nodes and not on every node; a replica is healthy only while it listens on all such ports";
    project.risk(at, text);

    let has_consul_tags = project.options.traefik_consul && traefik_labels(container).next().is_some();
    let is_registered = has_consul_tags || uses_registrator(project, &service.task);
    add_routes(service, is_registered);
}

/// Returns whether the service's own ports already answer on all nodes, as the mesh does. With `start-first`, two
/// replicas on a node would need the same port.
fn runs_on_every_node(service: &Service) -> bool {
    let starts_first = service.update.as_ref().is_some_and(|(it, _)| it.order == Some(Order::StartFirst));
    service.replicas.is_none() && service.placement.constraints.is_empty() && !starts_first
}

/// Returns why the ports cannot be routes.
fn obstacle(project: &Project<'_>, service: &Service, ports: &[&PublishedPort]) -> Option<&'static str> {
    let any = |matches: fn(&PublishedPort) -> bool| ports.iter().any(|port| matches(port));

    if service.is_batch || project.forced_service.is_some() {
        Some("it does not keep running")
    } else if any(|port| matches!(port.host, Some(80 | 443))) {
        Some("ports 80 and 443 cannot be TCP routes")
    } else if any(|port| port.protocol != Protocol::Tcp) {
        Some("routes do not carry UDP")
    } else if any(|port| port.host.is_none()) {
        Some("one of them has no published number")
    } else if any(|port| port.address.is_some_and(|address| !address.is_unspecified())) {
        Some("one of them has an address")
    } else if ports.len() > MAX_ROUTED_PORTS {
        Some("there are too many for TCP routes")
    } else if project.options.lacks_ingress {
        Some("the cluster has no ingress node (see `minijob ingress enable`)")
    } else {
        None
    }
}

/// `is_registered` also publishes each port under a dynamic number, which a service registry can advertise.
fn add_routes(service: &mut Service, is_registered: bool) {
    let on_mesh: Vec<PublishedPort> = service.ports.extract_if(.., |port| port.is_on_mesh).collect();

    for port in on_mesh {
        service.routes.extend(port.host.map(|number| (port.target, Route::new_tcp(number))));

        let serves_route =
            |other: &PublishedPort| other.target == port.target && other.protocol != Protocol::Udp;
        if !service.ports.iter().any(serves_route) {
            let address = is_registered.then_some(Ipv4Addr::UNSPECIFIED.into());
            service.ports.push(PublishedPort { host: None, address, is_on_mesh: false, ..port });
        }
    }
}
