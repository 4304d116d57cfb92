//! Reports the settings of a stack that behave differently than in Swarm.

use jobspec::yaml::quote;
use proto::model::{Container, Network};

use crate::compose::converted::Service;
use crate::compose::project::Project;
use crate::compose::value::{Node, Value};
use crate::compose::volumes::Source;

pub(super) fn of_file(project: &mut Project<'_>, root: &Node) {
    for text in [
        "unlike in Swarm, service names carry only TCP and hide the client's address, and jobs of the namespace that are not stacks can connect to them",
        "unlike in Swarm, a crashed container keeps its files when it restarts, a service that you remove from the file is stopped, and a tag that has moved is deployed only with `--pull`",
    ] {
        project.inform(Project::start(), text);
    }
    if let Some(node) = root.find_text(&|text| text.contains("tasks.")) {
        let text = "`tasks.SERVICE` lists a virtual address for each replica, even an unhealthy one; these are not the containers' own addresses, which other nodes cannot reach";
        project.note(node.at, text);
    }
}

pub(super) fn of_service(project: &mut Project<'_>, node: &Node, service: &Service) {
    ports(project, node, service);
    mounts(project, service);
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
}

fn ports(project: &mut Project<'_>, node: &Node, service: &Service) {
    let Some(Value::List(items)) = node.get("ports").map(|ports| &ports.value) else { return };
    if let Some(item) = items.iter().find(|item| item.get("mode").and_then(Node::text) != Some("host")) {
        let mut text = format!(
            "there is no routing mesh: the ports of {} are open only on the nodes that run it",
            quote(&service.name)
        );
        if let Some(replicas @ 2..) =
            service.replicas.filter(|_| service.ports.iter().any(|it| it.host.is_some()))
        {
            text += &format!(", and its {replicas} replicas need {replicas} nodes");
        }
        project.note(item.at, text + "; for HTTP, use a route instead");
    }
    for port in &service.ports {
        if let Some(number @ (80 | 443)) = port.host {
            let text = format!("port {number} is not available on a node that runs minijob's ingress");
            project.note(port.at, text);
        }
        if let Some(address) = port.address.filter(|address| !address.is_unspecified()) {
            let text = format!("the port is open only on {address}, although Swarm ignores that address");
            project.note(port.at, text);
        }
    }
}

fn mounts(project: &mut Project<'_>, service: &Service) {
    let (name, mut data_at) = (quote(&service.name), None);
    for mount in &service.volumes {
        let Source::Volume { volume, .. } = &mount.source else { continue };
        if volume.source.name().ends_with("/docker.sock") {
            let text = format!(
                "{name} sees only the containers of its node through the Docker socket, and no Swarm services or nodes"
            );
            project.note(mount.at, text);
        } else if !volume.shared && (volume.is_docker() || !mount.read_only) {
            data_at.get_or_insert(mount.at);
        }
    }
    if let Some(at) = data_at.filter(|_| service.replicas.is_some()) {
        let text = format!(
            "{name} stays on the node where it first starts, because of its data, and does not fail over; select the node that has existing data with a constraint, or mark shared storage with `x-minijob: {{shared: true}}`"
        );
        project.note(at, text);
    }
}

fn names(project: &mut Project<'_>, service: &Service, container: &Container) {
    let name = quote(&service.name);
    let hostname = container.hostname.as_deref().unwrap_or_default();
    if hostname.replacen("${alloc.number}", "", 1).contains("${") {
        project.note(service.at, format!("the `hostname` of {name} resolves only on its own node"));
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
    project.note(service.at, format!("{name} cannot resolve the names of other services, because {reason}"));
}
