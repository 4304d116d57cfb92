//! The documents of the ingress and its routes.

use proto::ids::JobKey;
use proto::ingress::{RouteEntry, TrafficByRoute};
use proto::model::{Liveness, NodeIdentity, Route, RouteTls};
use proto::names::group_name;
use proto::view::{IngressNode, IngressStatus, RouteTraffic, RouteView};
use server_core::catalog::ingress;
use server_core::state::ingress::CertificateRecord;
use server_core::state::{JobRecord, NodeRecord, State};

/// `is_listed` selects the routes by their job, which is `None` for the web UI.
pub fn ingress_status(
    state: &State,
    recent: &TrafficByRoute,
    is_listed: impl Fn(Option<&JobKey>) -> bool,
) -> IngressStatus {
    let settings = &state.ingress.settings;
    let nodes = nodes(state);
    let with_traffic = |entry: &RouteEntry| {
        let traffic = recent.0.get(&entry.route.name()).map(|traffic| RouteTraffic {
            requests: traffic.requests(),
            client_errors: traffic.client_errors(),
            server_errors: traffic.server_errors(),
            unanswered: traffic.unanswered,
            max_latency_ms: traffic.max_micros / 1000,
            mean_latency_ms: traffic.total_micros / traffic.requests().max(1) / 1000,
        });
        RouteView { traffic, ..route(state, &nodes, entry) }
    };

    // The address belongs to the cluster, so it is shown to the same callers as the route of the web UI.
    let email = if is_listed(None) { settings.acme.email.clone() } else { None };
    let routes = ingress::routes(state);
    IngressStatus {
        routes: routes.iter().filter(|entry| is_listed(entry.job())).map(with_traffic).collect(),
        acme_directory: settings.acme.directory().to_owned(),
        email: email.unwrap_or_default(),
        trusted_proxies: settings.trusted_proxies.iter().map(ToString::to_string).collect(),
        proxy_protocol: settings.proxy_protocol.iter().map(ToString::to_string).collect(),
        access_log: settings.access_log,
        nodes,
    }
}

pub(super) fn routes_of(state: &State, record: &JobRecord) -> Vec<RouteView> {
    if !state.job_indexes.routed.contains(&*record.key) {
        return Vec::new();
    }
    ingress_status(state, &TrafficByRoute::default(), |job| job == Some(&record.key)).routes
}

fn nodes(state: &State) -> Vec<IngressNode> {
    let view = |node: &NodeRecord| {
        let problem = match node.liveness {
            Liveness::Up => node.identity.attributes.get(NodeIdentity::INGRESS_ERROR).cloned(),
            _ => Some("the node is down".to_owned()),
        };
        IngressNode { name: node.identity.name.clone(), ports: ingress::ports(node), problem }
    };

    let mut nodes: Vec<_> = ingress::nodes(state).map(view).collect();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    nodes
}

fn route(state: &State, nodes: &[IngressNode], entry: &RouteEntry) -> RouteView {
    let route = &entry.route;
    let record = if route.tls == RouteTls::Auto { state.ingress.certificates.get(&route.host) } else { None };
    let expires_at = record.and_then(|record| Some(record.issued.as_ref()?.expires_at));
    let certificate = match &route.tls {
        RouteTls::None => "none".to_owned(),
        RouteTls::Auto if expires_at.is_some() => "issued".to_owned(),
        RouteTls::Auto => RouteView::PENDING.to_owned(),
        RouteTls::Secrets { certificate, .. } => format!("secret {certificate}"),
    };

    RouteView {
        name: route.name(),
        url: url(nodes, entry),
        namespace: entry.job().map(|job| job.namespace.clone()).unwrap_or_default(),
        job: entry.job().map(|job| job.name.clone()).unwrap_or_default(),
        destination: destination(entry),
        certificate,
        expires_at,
        problem: problem(nodes, entry, record).or_else(|| blocked_port(state, route.tcp?)),
        traffic: None,
    }
}

/// Returns the URL of a route, with the port of the first node that listens for its scheme.
fn url(nodes: &[IngressNode], entry: &RouteEntry) -> String {
    let route = &entry.route;
    if let Some(port) = route.tcp {
        return format!("tcp://{}:{port}", nodes.first().map_or("NODE", |node| &node.name));
    }

    // A node lists its HTTP port first, and then its HTTPS port.
    let (scheme, index, default_port) =
        if route.tls == RouteTls::None { ("http", 0, 80) } else { ("https", 1, 443) };
    let port = match nodes.iter().find_map(|node| node.ports.get(index)) {
        Some(port) if *port != default_port => format!(":{port}"),
        _ => String::new(),
    };

    format!("{scheme}://{}{port}{}", route.host, route.prefix())
}

fn problem(nodes: &[IngressNode], entry: &RouteEntry, record: Option<&CertificateRecord>) -> Option<String> {
    if entry.is_stopped {
        return None;
    }
    if nodes.is_empty() {
        return Some("no node serves routes; run `minijob ingress enable NODE --email ADDRESS`".to_owned());
    }
    if nodes.iter().all(|node| node.problem.is_some()) {
        return Some("no ingress node is listening; see `minijob ingress status`".to_owned());
    }

    let failure = record?.failure.as_ref()?;
    let sooner =
        entry.job().map(|job| format!(", or after `minijob ingress retry {job}`")).unwrap_or_default();
    Some(format!(
        "cannot order a certificate for {}: {}; the next attempt is at {}{sooner}",
        entry.route.host, failure.message, failure.retry_at
    ))
}

/// Returns why an ingress node cannot open the port of a TCP route.
fn blocked_port(state: &State, port: u16) -> Option<String> {
    let name = Route::blocked_port_condition(port);
    ingress::nodes(state).find_map(|node| {
        let condition = node.monitored.iter().find(|resource| resource.name == name)?;
        Some(format!("port {port} is not open on {}: {}", node.identity.name, condition.message))
    })
}

fn destination(entry: &RouteEntry) -> String {
    let Some((job, group)) = &entry.group else { return "web UI".to_owned() };
    let group = JobKey::new(&job.namespace, group_name(&job.name, group));
    match (&entry.route.redirect, &entry.route.port) {
        _ if entry.is_stopped => format!("{group} (stopped)"),
        (Some(url), _) => format!("redirect to {url}"),
        (None, port) => format!("{group}:{}", port.as_deref().unwrap_or_default()),
    }
}
