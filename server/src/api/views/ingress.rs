//! The documents of the ingress and its routes.

use proto::ids::JobKey;
use proto::ingress::{RouteEntry, TrafficByRoute};
use proto::model::{Liveness, NodeIdentity, RouteTls};
use proto::names::group_name;
use proto::view::{IngressNode, IngressStatus, RouteTraffic, RouteView};
use server_core::catalog::ingress;
use server_core::state::{JobRecord, NodeRecord, State};

/// `is_listed` selects the routes by their job, which is `None` for the web UI.
pub fn ingress_status(
    state: &State,
    recent: &TrafficByRoute,
    is_listed: impl Fn(Option<&JobKey>) -> bool,
) -> IngressStatus {
    let (settings, nodes) = (&state.ingress.settings, nodes(state));
    let with_traffic = |entry: &RouteEntry| {
        let traffic = recent.0.get(&entry.route.name()).map(|traffic| RouteTraffic {
            requests: traffic.requests(),
            client_errors: traffic.responses[3],
            server_errors: traffic.server_errors(),
            unanswered: traffic.unanswered,
            max_latency_ms: traffic.max_micros / 1000,
            mean_latency_ms: traffic.total_micros / traffic.requests().max(1) / 1000,
        });
        RouteView { traffic, ..route(state, &nodes, entry) }
    };
    let routes = ingress::routes(state);
    IngressStatus {
        routes: routes.iter().filter(|entry| is_listed(entry.job())).map(with_traffic).collect(),
        acme_directory: settings.acme.directory().to_owned(),
        email: settings.acme.email.clone().filter(|_| is_listed(None)).unwrap_or_default(),
        trusted_proxies: settings.trusted_proxies.iter().map(ToString::to_string).collect(),
        access_log: settings.access_log,
        nodes,
    }
}

pub(super) fn routes_of(state: &State, record: &JobRecord) -> Vec<RouteView> {
    if !state.routed_jobs.contains(&*record.key) {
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
    let (scheme, index, usual) =
        if route.tls == RouteTls::None { ("http", 0, 80) } else { ("https", 1, 443) };
    let port = nodes.iter().find_map(|node| node.ports.get(index)).filter(|port| **port != usual);
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    let record = state.ingress.certificates.get(&route.host).filter(|_| route.tls == RouteTls::Auto);
    let expires_at = record.and_then(|record| Some(record.issued.as_ref()?.expires_at));
    let problem = if nodes.is_empty() {
        Some("no node serves routes; run `minijob ingress enable NODE --email ADDRESS`".to_owned())
    } else if nodes.iter().all(|node| node.problem.is_some()) {
        Some("no ingress node is listening; see `minijob ingress status`".to_owned())
    } else {
        record.and_then(|record| record.failure.as_ref()).map(|failure| {
            let (host, cause, next) = (&route.host, &failure.message, failure.retry_at);
            let sooner = entry.job().map(|job| format!(", or after `minijob ingress retry {job}`"));
            let sooner = sooner.unwrap_or_default();
            format!("cannot order a certificate for {host}: {cause}; the next attempt is at {next}{sooner}")
        })
    };
    RouteView {
        name: route.name(),
        url: format!("{scheme}://{}{port}{}", route.host, route.prefix()),
        namespace: entry.job().map(|job| job.namespace.clone()).unwrap_or_default(),
        job: entry.job().map(|job| job.name.clone()).unwrap_or_default(),
        destination: destination(entry),
        certificate: match &route.tls {
            RouteTls::None => "none".to_owned(),
            RouteTls::Auto => if expires_at.is_some() { "issued" } else { RouteView::PENDING }.to_owned(),
            RouteTls::Secrets { certificate, .. } => format!("secret {certificate}"),
        },
        expires_at,
        problem: problem.filter(|_| !entry.is_stopped),
        traffic: None,
    }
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
