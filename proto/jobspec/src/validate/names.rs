//! Rules for the settings of a group's name: who may connect, and on which ports.

use std::collections::BTreeMap;

use proto::model::{Group, Network, Protocol};

use super::ALLOWED_NAMESPACES;
use super::report::{Path, Report};

pub(super) fn check(report: &mut Report, at: Path<'_>, group: &Group) {
    if group.kind.is_batch() {
        return check_batch(report, at, group);
    }
    let allow_from = at.key("allow_from");
    if report.entries(allow_from, group.access.allow_from.len(), ALLOWED_NAMESPACES) {
        for namespace in &group.access.allow_from {
            report.name(allow_from, namespace, "namespace");
        }
    }
    check_port_numbers(report, at.key("ports"), group);
}

fn check_batch(report: &mut Report, at: Path<'_>, group: &Group) {
    for (key, is_set) in [
        ("allow_from", !group.access.allow_from.is_empty()),
        ("private", group.access.private),
        ("routes", !group.routes.is_empty()),
        ("drain_timeout", group.drain_timeout.is_some()),
    ] {
        if is_set {
            let message =
                format!("`{key}` does not apply to a `{}` group, which has no service name", group.kind);
            report.add(at.key(key), message).hint("remove it").at_key();
        }
    }
}

/// Checks that each TCP port number under the group's name leads to one listener.
fn check_port_numbers(report: &mut Report, at: Path<'_>, group: &Group) {
    let mut owners = BTreeMap::new();
    for (name, port) in group.ports.iter().filter(|(_, port)| port.protocol != Protocol::Udp) {
        let Some(number) = port.to.or(port.number) else { continue };
        let (other, other_port) = *owners.entry(number).or_insert((name, port));
        // Two equal static ports have their own error.
        if other == name || port.conflicts_with(other_port) || is_one_container(group, name, other) {
            continue;
        }
        let message = format!("ports `{other}` and `{name}` are both port {number} under the group's name");
        let hint = "choose another `to` for one of them, or move its task to another group";
        report.add(at.key(name).key("to"), message).or_key("static").hint(hint);
    }
}

/// Returns whether two ports lead to the same container address. A container may publish one of its ports twice.
fn is_one_container(group: &Group, first: &str, second: &str) -> bool {
    let (Some(one), Some(other)) = (group.publisher(first), group.publisher(second)) else { return false };
    group.listener(first) == group.listener(second) || [one.network, other.network] == [Network::Shared; 2]
}
