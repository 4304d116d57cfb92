//! Networks: services of a group are on one of their own, whatever the file divides them into.

use std::collections::BTreeSet;

use jobspec::yaml::{did_you_mean, nearest, quote};

use super::project::Project;
use super::value::Node;

/// Says what of the networks is different here.
pub(super) fn networks(project: &mut Project<'_>, root: &Node, services: &[(String, &Node)]) {
    let section = root.get("networks").map(Node::entries).unwrap_or_default();
    let mut used: Vec<(&str, BTreeSet<&str>)> = Vec::new();
    for (name, service) in services {
        if service.get("network_mode").is_some() {
            continue;
        }
        let wanted = service.get("networks").map(Node::entries).unwrap_or_default();
        for (key, _) in wanted.iter().filter(|(key, _)| key.text != "default") {
            if section.iter().all(|(known, _)| known.text != key.text) {
                let near =
                    nearest(&key.text, section.iter().map(|(key, _)| key.text.as_str())).map(did_you_mean);
                let hint =
                    near.unwrap_or_else(|| format!("declare it at the top: `networks: {{{}: }}`", key.text));
                project.fault(key.at, format!("there is no network {}", quote(&key.text)), hint);
            }
        }
        let names: BTreeSet<&str> = wanted.iter().map(|(key, _)| key.text.as_str()).collect();
        used.push((name, if names.is_empty() { BTreeSet::from(["default"]) } else { names }));
    }
    for (key, network) in section {
        let is_used = used.iter().any(|(_, names)| names.contains(key.text.as_str()));
        if is_used {
            about(project, &key.text, network, key.at);
        }
    }
    let apart = used.iter().enumerate().find_map(|(at, (name, nets))| {
        let (other, _) = used[at + 1..].iter().find(|(_, others)| nets.is_disjoint(others))?;
        Some((*name, *other))
    });
    if let (Some((one, other)), Some((key, _))) = (apart, root.entry("networks")) {
        let text = format!(
            "services of one group reach each other: {} and {} are on one network, which the file keeps apart",
            quote(one),
            quote(other)
        );
        project.note(key.at, text);
    }
}

fn about(project: &mut Project<'_>, name: &str, network: &Node, at: super::value::Span) {
    let is_on = |key: &str| network.get(key).is_some_and(|node| node.text() != Some("false"));
    if is_on("external") {
        let text = format!(
            "the network {} is left out: containers of other projects are not found by name; give their address in `environment`",
            quote(name)
        );
        project.needs(at, format!("addresses of what is on network {name}"), text);
    }
    if is_on("internal") {
        project.note(
            at,
            format!("`internal` of {} is left out: its services reach what is outside", quote(name)),
        );
    }
    if let Some((key, driver)) =
        network.entry("driver").filter(|(_, driver)| !matches!(driver.text(), Some("bridge" | "overlay")))
    {
        project.note(
            key.at,
            format!(
                "`driver: {}` is left out: containers are on a bridge of their group",
                driver.text().unwrap_or_default()
            ),
        );
    }
}
