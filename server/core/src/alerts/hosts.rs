//! Reports a host that had both a server and an agent in one alert.

use core::net::SocketAddr;
use std::time::Duration;

use proto::model::AlertKind;

use super::conditions::{Condition, Finding, SubjectStatus};
use crate::state::{NodeRecord, State};

/// How long the loss of one of the two waits for that of the other.
pub const HOST_DELAY: Duration = Duration::from_secs(10);

/// Returns the nodes that have a server's name or address.
pub fn nodes_of_server<'s>(
    state: &'s State,
    name: &'s str,
    address: &str,
) -> impl Iterator<Item = &'s NodeRecord> + use<'s> {
    let address = address.parse::<SocketAddr>().ok().map(|it| it.ip()).filter(|ip| !ip.is_loopback());
    state.nodes.values().map(AsRef::as_ref).filter(move |node| {
        node.identity.name == name || address.is_some_and(|ip| node.identity.address.parse() == Ok(ip))
    })
}

/// Makes a quorum at risk a cause of the alert of the server's lost node. `server_nodes` are the names of the nodes that
/// share a host with a server.
pub(super) fn merge(state: &State, found: &mut Vec<Finding>, server_nodes: &[String]) {
    let quorum = firing(found, AlertKind::QuorumAtRisk).next().cloned();
    let quorum = quorum.filter(|it| state.alerts.open.values().all(|open| open.subject != it.alert.subject));
    let mut merged = None;

    for lost in firing(found, AlertKind::NodeLost) {
        if let Some(quorum) = quorum.as_ref().filter(|quorum| quorum.alert.node == lost.alert.node) {
            for mut cause in quorum.causes.iter().cloned() {
                cause.grace = None;
                lost.causes.push(cause);
            }
            merged = Some(&quorum.alert.subject);
        } else if lost.alert.node.as_ref().is_some_and(|node| server_nodes.contains(node)) {
            lost.not_before = lost.not_before.max(Some(lost.alert.since.plus(HOST_DELAY)));
        }
    }
    found.retain(|(subject, _)| Some(subject) != merged);
}

fn firing(found: &mut [Finding], kind: AlertKind) -> impl Iterator<Item = &mut Condition> {
    found.iter_mut().filter_map(move |(_, status)| match status {
        SubjectStatus::Firing(condition) if condition.alert.kind == kind => Some(&mut **condition),
        _ => None,
    })
}
