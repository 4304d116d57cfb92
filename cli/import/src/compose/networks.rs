//! Converts the networks that a service joins.

use std::collections::BTreeMap;
use std::str::FromStr;

use jobspec::yaml::{did_you_mean, nearest, quote};
use proto::model::{Container, Endpoint, NamedNetwork, Network, Subnet};

use super::naming::unique_name;
use super::project::Project;
use super::value::{Key, Node, Value};

/// Connects a container to the networks of its service, and returns their definitions for the group.
pub(super) fn join(
    project: &mut Project<'_>,
    service: &Node,
    root: &Node,
    container: &mut Container,
) -> BTreeMap<String, NamedNetwork> {
    let mut networks = BTreeMap::new();
    let requested = service.section("networks");
    if let Some(mode) = service.get("network_mode").filter(|mode| mode.text() != Some("")) {
        if !requested.is_empty() {
            project.error(mode.at, "`network_mode` and `networks` exclude each other", "remove one of them");
        }
        return networks;
    }
    let none = Node::new(service.at, Value::Null);
    let default = [(Key { text: "default".to_owned(), at: service.at }, none.clone())];
    let declared = root.section("networks");
    for (key, settings) in if requested.is_empty() { &default[..] } else { requested } {
        let definition = declared.iter().find(|(known, _)| known.text == key.text).map(|(_, node)| node);
        if definition.is_none() && key.text != "default" {
            let near = nearest(&key.text, declared.iter().map(|(key, _)| key.text.as_str()));
            let declare = || format!("declare it at the top level: `networks: {{{}: }}`", key.text);
            let hint = near.map_or_else(declare, did_you_mean);
            project.missing(key.at, format!("network {} is not declared", quote(&key.text)), hint);
        }
        let network = network(project, &key.text, definition.unwrap_or(&none));
        // A stack has no `network_mode`, and joins Docker's predefined networks as external ones.
        if project.is_stack() && requested.len() <= 1 && matches!(network.name.as_str(), "host" | "bridge") {
            container.network = if network.name == "host" { Network::Host } else { Network::Bridge };
            continue;
        }
        let name = unique_name(&key.text, |name| networks.contains_key(name));
        container.networks.insert(name.clone(), endpoint(project, settings));
        networks.insert(name, network);
    }
    networks
}

fn endpoint(project: &mut Project<'_>, node: &Node) -> Endpoint {
    const IGNORED: [&str; 6] =
        ["driver_opts", "gw_priority", "interface_name", "link_local_ips", "mac_address", "priority"];
    const CONVERTED: [&str; 3] = ["aliases", "ipv4_address", "ipv6_address"];
    project.check_keys(node, "a network", &[&IGNORED[..], &CONVERTED].concat());
    note_ignored(project, node, &IGNORED);
    Endpoint {
        aliases: node.get("aliases").map(|node| project.texts(node, "aliases")).unwrap_or_default(),
        ipv4_address: address(project, node, "ipv4_address"),
        ipv6_address: address(project, node, "ipv6_address"),
    }
}

fn address<T: FromStr>(project: &mut Project<'_>, node: &Node, key: &str) -> Option<T> {
    let node = node.get(key)?;
    if project.is_stack() {
        project.inform(node.at, format!("`{key}` is ignored, as in Swarm"));
        return None;
    }
    let text = project.text(node, key).filter(|text| !text.is_empty())?;
    text.parse().ok().or_else(|| project.expected(node, key, "an IP address", ""))
}

fn network(project: &mut Project<'_>, key: &str, node: &Node) -> NamedNetwork {
    const KEYS: [&str; 10] = [
        "name",
        "external",
        "internal",
        "attachable",
        "enable_ipv4",
        "enable_ipv6",
        "driver",
        "driver_opts",
        "ipam",
        "labels",
    ];
    project.check_keys(node, "a network", &KEYS);
    let (name, external) = project.docker_name(key, node);
    if project.is_stack() && matches!(project.optional_text(node, "driver"), None | Some("" | "overlay")) {
        return overlay(project, name, node);
    }
    if external {
        let text = format!("the external network {} must exist on the node", quote(&name));
        project.needs(node.at, format!("the network {name}"), text);
        return NamedNetwork { name, external, ..NamedNetwork::default() };
    }
    let mut flag = |key| project.optional_flag(node, key);
    let (internal, ipv6, ipv4) = (flag("internal"), flag("enable_ipv6"), flag("enable_ipv4"));
    if ipv4 == Some(false) {
        note_ignored(project, node, &["enable_ipv4"]);
    }
    let driver = project.optional_text(node, "driver").filter(|driver| !matches!(*driver, "" | "bridge"));
    if driver == Some("overlay") {
        let text = format!(
            "the overlay network {} becomes a bridge network on each node; across nodes, services connect by name over TCP",
            quote(key)
        );
        project.note(node.at, text);
    } else if let Some(driver) = driver.filter(|driver| !matches!(*driver, "macvlan" | "ipvlan")) {
        project.needs_installed(node.at, &format!("the network plugin {}", quote(driver)));
    }
    // With `--spread`, Docker would answer a name with the containers of the caller's node, so UDP would depend on the
    // placement. A bridge in a stack is local to its node, as in Swarm.
    let spans_nodes =
        project.options.spread && !project.is_stack() && matches!(driver, None | Some("overlay"));
    NamedNetwork {
        name,
        external,
        cluster: spans_nodes && internal != Some(true),
        internal: internal == Some(true),
        ipv6: ipv6 == Some(true),
        driver: driver.filter(|driver| *driver != "overlay").map(str::to_owned),
        options: project.string_map(node, "driver_opts"),
        subnets: node.get("ipam").map(|ipam| subnets(project, ipam)).unwrap_or_default(),
        labels: project.object_labels("network", key, node),
    }
}

/// Converts an overlay network of a stack. Each stack that joins it may be the first on a node, so the agent also
/// creates an external one, and its definition has as few settings as possible.
fn overlay(project: &mut Project<'_>, name: String, node: &Node) -> NamedNetwork {
    note_ignored(project, node, &["ipam", "enable_ipv4", "enable_ipv6", "labels"]);
    if let Some((key, _)) = node.entry("external") {
        project.note(key.at, "an `external` network is taken to be an overlay; for another kind, such as macvlan, set its `driver`");
    }
    if let Some((key, _)) = node.entry("driver_opts") {
        let text = "`driver_opts` of an overlay network is ignored: connections between nodes always use TLS";
        project.note(key.at, text);
    }
    if let Some(node) = node.get("attachable").filter(|node| project.flag(node, "attachable") == Some(true)) {
        let text = "`attachable` is ignored: a container from `docker run` resolves no services; use `minijob exec --new`";
        project.note(node.at, text);
    }
    let internal = node.get("internal").filter(|node| project.flag(node, "internal") == Some(true));
    if let Some(node) = internal {
        let text = "on an `internal` network, a name refers to the replicas on the caller's node if there are any, and other stacks must repeat this definition instead of `external`";
        project.risk(node.at, text);
    }
    NamedNetwork { name, cluster: true, internal: internal.is_some(), ..NamedNetwork::default() }
}

fn subnets(project: &mut Project<'_>, ipam: &Node) -> Vec<Subnet> {
    project.check_keys(ipam, "`ipam`", &["driver", "config", "options"]);
    if ipam.get("driver").is_some_and(|driver| driver.text() != Some("default")) {
        note_ignored(project, ipam, &["driver"]);
    }
    note_ignored(project, ipam, &["options"]);
    let Some(config) = ipam.get("config") else { return Vec::new() };
    let items = project.items(config, "config", "a list", "write `config: [{subnet: 172.29.0.0/24}]`");
    let subnet = |item: &Node| {
        project.check_keys(item, "a subnet", &["subnet", "gateway", "ip_range", "aux_addresses"]);
        let mut text = |key| project.nonempty_text(item, key).map(str::to_owned);
        let (subnet, gateway, ip_range) =
            (text("subnet").unwrap_or_default(), text("gateway"), text("ip_range"));
        Subnet { subnet, gateway, ip_range, aux_addresses: project.string_map(item, "aux_addresses") }
    };
    items.iter().map(subnet).filter(|subnet| *subnet != Subnet::default()).collect()
}

fn note_ignored(project: &mut Project<'_>, node: &Node, keys: &[&str]) {
    for (key, _) in keys.iter().filter_map(|key| node.entry(key)) {
        project.note(key.at, format!("`{}` of a network is ignored: Docker's default applies", key.text));
    }
}

impl Project<'_> {
    /// Returns the Docker name of a top-level network or volume, and whether it is external.
    pub fn docker_name(&mut self, key: &str, node: &Node) -> (String, bool) {
        let external = node.get("external");
        let is_external =
            external.is_some_and(|it| it.text().is_none() || self.flag(it, "external") == Some(true));
        let explicit = self.optional_text(node, "name").or_else(|| external?.get("name")?.text());
        let name = match explicit.filter(|name| !name.is_empty()) {
            Some(name) => name.to_owned(),
            None if is_external => key.to_owned(),
            None => format!("{}_{key}", self.info.name),
        };
        (name, is_external)
    }

    /// Returns the labels of a `network` or `volume`, including those by which Compose recognizes it.
    pub fn object_labels(&mut self, kind: &str, key: &str, node: &Node) -> BTreeMap<String, String> {
        let mut node = node.clone();
        super::merge::normalize(&mut node);
        let mut labels = self.string_map(&node, "labels");
        if self.is_stack() {
            labels.insert(super::swarm::STACK_LABEL.to_owned(), self.info.name.clone());
            return labels;
        }
        labels.insert("com.docker.compose.project".to_owned(), self.info.name.clone());
        labels.insert(format!("com.docker.compose.{kind}"), key.to_owned());
        labels
    }
}
