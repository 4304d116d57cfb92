//! Reports the settings of a stack that behave differently than in Swarm.

use jobspec::yaml::quote;
use proto::model::{Container, Network, Protocol};

use crate::compose::converted::{Service, Services};
use crate::compose::project::Project;
use crate::compose::registration::has_registrator_keys;
use crate::compose::value::{Node, Span};
use crate::compose::volumes::Source;

pub(super) fn of_file(project: &mut Project<'_>, root: &Node) {
    for text in [
        "unlike in Swarm, service names carry only TCP and hide the client's address, and jobs of the namespace that are not stacks can connect to them",
        "unlike in Swarm, a service that you remove from the file is stopped, and a tag that has moved is deployed only with `--pull`",
        "as in Swarm, an update, a failover and `minijob restart` start an image's `VOLUME` empty; mount a named volume there to keep its data",
    ] {
        project.inform(Project::start(), text);
    }
    if let Some(node) = root.find_text(&|text| text.contains("tasks.")) {
        let text = "`tasks.SERVICE` lists a virtual address for each replica, even an unhealthy one; these are not the containers' own addresses, which other nodes cannot reach";
        project.risk(node.at, text);
    }
}

pub(super) fn of_service(project: &mut Project<'_>, node: &Node, service: &Service) {
    ports(project, service);
    if has_registrator_keys(&service.task) && !project.options.traefik_consul {
        project.note(
            service.at,
            "`SERVICE_` variables register the service in Consul only with `--traefik-consul`",
        );
    }
    if let Some(container) = service.task.container() {
        names(project, service, container);
    }
    let labels = node.get("deploy").and_then(|it| it.get("labels")).map(Node::entries).unwrap_or_default();
    let other = labels.iter().find(|(key, _)| !key.text.starts_with("traefik."));
    if let Some((key, _)) = other.filter(|_| !project.options.traefik_consul) {
        let text = format!(
            "service labels such as {} are ignored: only Traefik labels have an effect",
            quote(&key.text)
        );
        project.note(key.at, text);
    }
    if let Some((key, _)) = labels.iter().find(|(key, _)| key.text == "swarm.cronjob.enable") {
        project
            .risk(key.at, "swarm-cronjob cannot start this service; move it to a job file with a `schedule`");
    }
}

fn ports(project: &mut Project<'_>, service: &Service) {
    for port in &service.ports {
        if matches!(port.host, Some(80 | 443)) && port.protocol != Protocol::Udp {
            project.risk(port.at, "ports 80 and 443 are not available on a node that runs minijob's ingress");
        }
        if let Some(address) = port.address.filter(|address| !address.is_unspecified()) {
            let text = format!("the port is open only on {address}, although Swarm ignores that address");
            project.risk(port.at, text);
        }
    }
}

/// Reports each risk of mounts once, with all the services that have it.
pub(in crate::compose) fn of_services(project: &mut Project<'_>, services: &Services) {
    let (mut with_socket, mut with_data, mut with_anonymous) = (Vec::new(), Vec::new(), Vec::new());
    for service in services.values() {
        let is_ephemeral = service.task.container().is_some_and(|container| container.ephemeral);

        for mount in &service.volumes {
            if is_ephemeral && matches!(mount.source, Source::Anonymous) {
                with_anonymous.push((mount.at, service.name.as_str()));
            }

            let Source::Volume { volume, .. } = &mount.source else { continue };
            let is_local_data = !volume.shared && (volume.is_docker() || !mount.read_only);

            if volume.source.name().ends_with("/docker.sock") {
                with_socket.push((mount.at, service.name.as_str()));
            } else if is_local_data && service.replicas.is_some() {
                with_data.push((mount.at, service.name.as_str()));
            }
        }
    }

    let mut report = |mut found: Vec<(Span, &str)>, text: &str| {
        found.dedup_by_key(|(_, name)| *name);
        found.sort_unstable();
        let Some((at, _)) = found.first() else { return };
        let names: Vec<String> = found.iter().map(|(_, name)| quote(name)).collect();
        project.risk(*at, format!("{}: {text}", names.join(", ")));
    };
    report(
        with_socket,
        "the Docker socket shows only the containers of one node, and no Swarm services or nodes",
    );
    report(
        with_anonymous,
        "as in Swarm, an anonymous volume starts empty after an update, a failover and `minijob restart`; give the volume a name to keep its data",
    );
    report(
        with_data,
        "a service with local data stays on the node where it first starts, and does not fail over; select the node that has existing data with a constraint, or mark shared storage with `x-minijob: {shared: true}`",
    );
}

fn names(project: &mut Project<'_>, service: &Service, container: &Container) {
    let name = quote(&service.name);
    let hostname = container.hostname.as_deref().unwrap_or_default();
    let resolved = ["${alloc.number}", "${attr.hostname}", "${node.name}"];
    if resolved.iter().fold(hostname.to_owned(), |rest, it| rest.replacen(it, "", 1)).contains("${") {
        project.risk(service.at, format!("the `hostname` of {name} resolves only on its own node"));
    }
    let is_bridged = container.network == Network::Bridge;
    let reason = if service.networks.values().any(|network| network.driver.is_some()) {
        "it joins a network that is neither an overlay nor a bridge"
    } else if is_bridged && container.cap_add.iter().any(|capability| capability == "net_admin") {
        "it has `NET_ADMIN`"
    } else if is_bridged && container.dns.iter().any(|server| server.starts_with("127.")) {
        "its `dns` has a loopback address"
    } else {
        return;
    };
    project.risk(service.at, format!("{name} cannot resolve the names of other services, because {reason}"));
}
