//! Shows monitored resources: external services and node conditions.

use proto::api::nodes::ListMonitored;
use proto::model::{MonitoredKind, MonitoredResource, MonitoredState};
use proto::time::Timestamp;

use crate::api_client::Servers;
use crate::exit::Failure;
use crate::output::{Cell, Out, Table, Tone, ago, cells};

/// Prints the monitored resources, if there are any. With `failing`, shows only those that are down.
pub(super) async fn show(
    out: &mut Out,
    servers: &Servers,
    failing: bool,
    now: Timestamp,
) -> Result<(), Failure> {
    // The job list has already been printed, so a failure of this second request does not fail the command.
    let Ok(mut found) = servers.send(&ListMonitored {}).await else { return Ok(()) };
    found.items.retain(|view| !failing || view.monitored.state == MonitoredState::Down);
    if found.items.is_empty() {
        return Ok(());
    }
    let all = found.items.iter().map(|view| (view.node_name.as_str(), &view.monitored));
    out.section(&table(out, all, now))
}

/// Prints the monitored resources with this name. Returns `None` if there are none or they cannot be fetched.
///
/// # Errors
/// Fails if the output cannot be written.
pub(super) async fn show_named(
    out: &mut Out,
    servers: &Servers,
    name: &str,
    now: Timestamp,
) -> Result<Option<()>, Failure> {
    let Ok(mut found) = servers.send(&ListMonitored {}).await else { return Ok(None) };
    found.items.retain(|view| view.monitored.name == name);
    if found.items.is_empty() {
        return Ok(None);
    }
    let all = found.items.iter().map(|view| (view.node_name.as_str(), &view.monitored));
    out.print(&serde_json::json!({"items": found.items}), |out| out.line(&table(out, all, now)))?;
    Ok(Some(()))
}

/// Renders a table of monitored resources, each paired with its node's name.
pub(in crate::commands) fn table<'a>(
    out: &Out,
    all: impl Iterator<Item = (&'a str, &'a MonitoredResource)>,
    now: Timestamp,
) -> String {
    let mut table = Table::new(out, &["MONITORED", "KIND", "NODE", "STATE", "SINCE", "REASON"]);
    for (node, resource) in all {
        let state = match resource.state {
            _ if resource.kind == MonitoredKind::Memory => Cell::toned(Tone::Warn, "near limit"),
            MonitoredState::Running => Cell::toned(Tone::Good, resource.state),
            MonitoredState::Changing => Cell::toned(Tone::Warn, resource.state),
            MonitoredState::Down => Cell::toned(Tone::Bad, resource.state),
        };
        let name = Cell::strong(&resource.name);
        table.row(cells![name, resource.kind, node, state, ago(now, resource.since), resource.reason()]);
    }
    table.render()
}
