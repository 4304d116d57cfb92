//! Prints the ingress nodes and the routes.

use proto::time::now;
use proto::view::{IngressNode, IngressStatus, RouteView};

use crate::exit::Failure;
use crate::output::{Cell, Out, Tone, cells, until};

pub(super) fn show(out: &mut Out, status: &IngressStatus) -> Result<(), Failure> {
    if status.nodes.is_empty() {
        out.line("no ingress nodes; choose them with `minijob ingress enable NODE --email ADDRESS`")?;
    } else {
        let rows = status.nodes.iter().map(|node| cells![Cell::strong(&node.name), node_status(node)]);
        out.table(&["NODE", "STATUS"], rows)?;
    }
    out.line("")?;
    if status.routes.is_empty() {
        out.line("no routes; add `routes: [shop.example.com]` to a job")?;
    } else {
        let rows = status.routes.iter().map(|route| {
            cells![Cell::strong(&route.url), &route.destination, certificate(route), route.show_traffic()]
        });
        out.table(&["URL", "DESTINATION", "CERTIFICATE", "LAST 2 MINUTES"], rows)?;
    }
    out.line("")?;
    let settings = [
        ("CA", status.acme_directory.as_str()),
        ("contact", &status.email),
        ("trusted proxies", &status.trusted_proxies.join(", ")),
        ("PROXY protocol", &status.proxy_protocol.join(", ")),
        ("access log", if status.access_log { "on" } else { "" }),
    ];
    for (name, value) in settings.iter().filter(|(_, value)| !value.is_empty()) {
        out.line(&format!("{name}: {value}"))?;
    }
    let is_listening = status.nodes.iter().any(|node| !node.ports.is_empty());
    let mut problems: Vec<_> = status.routes.iter().filter_map(|route| route.problem.as_ref()).collect();
    problems.dedup();
    problems.into_iter().filter(|_| is_listening).try_for_each(|problem| out.warning(problem))
}

/// Returns the URL of a route, and says so if it cannot be used yet.
pub fn describe(route: &RouteView) -> String {
    let is_pending = route.certificate == RouteView::PENDING;
    format!("{}{}", route.url, if is_pending { " (no certificate yet)" } else { "" })
}

fn node_status(node: &IngressNode) -> Cell {
    let ports: Vec<String> = node.ports.iter().map(u16::to_string).collect();
    match &node.problem {
        Some(problem) => Cell::toned(Tone::Bad, problem),
        None if ports.is_empty() => Cell::toned(Tone::Warn, "starting"),
        None => Cell::toned(Tone::Good, format!("listening on {}", ports.join(" and "))),
    }
}

fn certificate(route: &RouteView) -> Cell {
    match route.expires_at {
        Some(at) if at <= now() => Cell::toned(Tone::Bad, "expired"),
        Some(at) => format!("expires {}", until(now(), at)).into(),
        None if route.certificate == RouteView::PENDING => Cell::toned(Tone::Warn, RouteView::PENDING),
        None => route.certificate.clone().into(),
    }
}
