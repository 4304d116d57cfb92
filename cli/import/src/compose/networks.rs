//! Validates Compose networks. All services of a group share one network, regardless of the networks in the
//! file.

use std::collections::BTreeSet;

use jobspec::yaml::{did_you_mean, nearest, quote};

use super::project::Project;
use super::value::Node;

/// Reports undeclared networks, and adds notes on network settings that are ignored.
pub(super) fn check(project: &mut Project<'_>, root: &Node, services: &[(String, &Node)]) {
    let section = root.get("networks").map(Node::entries).unwrap_or_default();
    let mut used: Vec<(&str, BTreeSet<&str>)> = Vec::new();
    for (name, service) in services {
        if service.get("network_mode").is_some() {
            continue;
        }
        let requested = service.get("networks").map(Node::entries).unwrap_or_default();
        for (key, _) in requested.iter().filter(|(key, _)| key.text != "default") {
            if section.iter().all(|(known, _)| known.text != key.text) {
                let near =
                    nearest(&key.text, section.iter().map(|(key, _)| key.text.as_str())).map(did_you_mean);
                let hint = near.unwrap_or_else(|| {
                    format!("declare it at the top level: `networks: {{{}: }}`", key.text)
                });
                project.error(key.at, format!("network {} is not declared", quote(&key.text)), hint);
            }
        }
        let names: BTreeSet<&str> = requested.iter().map(|(key, _)| key.text.as_str()).collect();
        used.push((name, if names.is_empty() { BTreeSet::from(["default"]) } else { names }));
    }
    for (key, network) in section {
        let is_used = used.iter().any(|(_, names)| names.contains(key.text.as_str()));
        if is_used {
            note_ignored_settings(project, &key.text, network, key.at);
        }
    }
    let isolated = used.iter().enumerate().find_map(|(at, (name, nets))| {
        let (other, _) = used[at + 1..].iter().find(|(_, others)| nets.is_disjoint(others))?;
        Some((*name, *other))
    });
    if let (Some((one, other)), Some((key, _))) = (isolated, root.entry("networks")) {
        let text = format!(
            "{} and {} are on separate networks in this file, but services in one group can always reach each other",
            quote(one),
            quote(other)
        );
        project.note(key.at, text);
    }
}

fn note_ignored_settings(project: &mut Project<'_>, name: &str, network: &Node, at: super::value::Span) {
    let is_on = |key: &str| network.get(key).is_some_and(|node| node.text() != Some("false"));
    if is_on("external") {
        let text = format!(
            "the external network {} is ignored: containers of other projects are not reachable by name; set their addresses in `environment`",
            quote(name)
        );
        project.needs(at, format!("addresses of the containers on network {name}"), text);
    }
    if is_on("internal") {
        project.note(
            at,
            format!("`internal` of {} is ignored: its services can reach external networks", quote(name)),
        );
    }
    if let Some((key, driver)) =
        network.entry("driver").filter(|(_, driver)| !matches!(driver.text(), Some("bridge" | "overlay")))
    {
        project.note(
            key.at,
            format!(
                "`driver: {}` is ignored: containers use their group's bridge network",
                driver.text().unwrap_or_default()
            ),
        );
    }
}
