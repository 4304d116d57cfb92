//! Derives the configuration of the ingress nodes from the state.

use std::collections::BTreeSet;

use proto::ingress::{Config, RouteEntry, Value, certificate_label, secret_label};
use proto::model::{Route, RouteTls};
use proto::time::Timestamp;

use crate::state::secrets::LATEST;
use crate::state::{JobRecord, NodeRecord, State};

/// A backup of `minijob dev` must not turn off HTTPS in the cluster that restores it.
fn is_localhost(state: &State) -> bool {
    state.ingress.settings.localhost && state.credentials.authority.is_none()
}

/// Returns the nodes that get the routes and their keys.
pub fn nodes(state: &State) -> impl Iterator<Item = &NodeRecord> {
    let mut ids = state.ingress.settings.nodes.clone();
    if is_localhost(state) && !state.job_indexes.routed.is_empty() {
        ids.extend(state.nodes.values().map(|node| node.identity.id));
    }
    ids.into_iter().filter_map(|id| state.nodes.get(&id).map(AsRef::as_ref))
}

/// Returns the HTTP port and the HTTPS port of a node. The result is empty unless the node is up and listens.
#[must_use]
pub fn ports(node: &NodeRecord) -> Vec<u16> {
    if node.is_up() { node.identity.ingress_ports() } else { Vec::new() }
}

/// Returns the routes of the current job versions and of the web UI, ordered by host and path, with the TCP routes last. A stopped job keeps its
/// routes, because their requests would otherwise match a shorter path with other rules.
#[must_use]
pub fn routes(state: &State) -> Vec<RouteEntry> {
    let mut all = Vec::new();
    if let Some(route) = state.ingress.settings.ui_host.as_ref().map(Route::new) {
        all.push(RouteEntry { route, earlier_ports: Vec::new(), group: None, is_stopped: false });
    }

    for record in state.job_indexes.routed.iter().filter_map(|key| state.jobs.get(key)) {
        for (name, group) in &record.current().job.groups {
            all.extend(group.routes.iter().map(|route| RouteEntry {
                route: Route { port: group.route_port(route).map(str::to_owned), ..route.clone() },
                earlier_ports: earlier_ports(record, name, route),
                group: Some((record.key.as_ref().clone(), name.clone())),
                is_stopped: record.stopped || (group.count == 0 && route.redirect.is_none()),
            }));
        }
    }

    if is_localhost(state) {
        move_to_localhost(&mut all);
    }
    all.sort_by_cached_key(|RouteEntry { route, .. }| (route.tcp, route.host.clone(), route.path.clone()));
    all
}

/// Returns the names that the route's port had in earlier versions, newest first. Only a route with the same rules
/// counts, because the old port would otherwise lose its protection.
pub(super) fn earlier_ports(record: &JobRecord, group: &str, route: &Route) -> Vec<String> {
    let mut ports: Vec<&str> = record
        .versions
        .iter()
        .rev()
        .filter_map(|version| version.job.groups.get(group))
        .filter_map(|spec| spec.route_port(spec.routes.iter().find(|old| has_same_rules(old, route))?))
        .collect();
    ports.dedup();

    // The first port is that of the current version.
    ports.into_iter().skip(1).map(str::to_owned).collect()
}

/// Returns whether two routes admit the same requests, and forward them in the same form.
fn has_same_rules(old: &Route, new: &Route) -> bool {
    (&old.host, &old.path, old.exact, old.tcp) == (&new.host, &new.path, new.exact, new.tcp)
        && (&old.allow_ips, &old.basic_auth, &old.forward_auth)
            == (&new.allow_ips, &new.basic_auth, &new.forward_auth)
        && (old.strip_prefix, old.backend_tls) == (new.strip_prefix, new.backend_tls)
}

/// Turns `shop.example.com` into `shop.localhost`, or into `shop.example.com.localhost` if that is ambiguous.
fn move_to_localhost(entries: &mut [RouteEntry]) {
    let hosts: BTreeSet<String> = entries.iter().map(|entry| entry.route.host.clone()).collect();
    let first_label = |host: &str| host.split('.').next().unwrap_or_default().to_owned();
    for RouteEntry { route, .. } in entries.iter_mut().filter(|entry| entry.route.tcp.is_none()) {
        let label = first_label(&route.host);
        let is_unique = hosts.iter().filter(|host| first_label(host) == label).count() == 1;
        if route.host.rsplit('.').next() != Some("localhost") {
            route.host = format!("{}.localhost", if is_unique { &label } else { &route.host });
        }
        route.tls = RouteTls::None;
    }
}

/// Returns the configuration with encrypted values, and without the addresses of the servers.
#[must_use]
pub fn config(state: &State) -> Config {
    let ingress = &state.ingress;
    let routes = routes(state);

    let certificates = routes.iter().filter(|entry| entry.route.tls == RouteTls::Auto).filter_map(|entry| {
        let issued = ingress.certificates.get(&entry.route.host)?.issued.as_ref()?;
        Some((certificate_label(&entry.route.host), Value(issued.pem.sealed.clone())))
    });
    let secret_names =
        routes.iter().flat_map(|entry| entry.route.secrets().filter_map(|name| Some((entry.job()?, name))));
    let secrets = secret_names.filter_map(|(job, name)| {
        let sealed = state.secrets.get(&job.namespace, name)?.resolve(LATEST)?.sealed.clone()?;
        Some((secret_label(&job.namespace, name), Value(sealed)))
    });

    Config {
        trusted_proxies: ingress.settings.trusted_proxies.clone(),
        proxy_protocol: ingress.settings.proxy_protocol.clone(),
        access_log: ingress.settings.access_log,
        thumbprint: ingress.account.as_ref().map(|account| account.thumbprint.clone()),
        servers: Vec::new(),
        values: certificates.chain(secrets).collect(),
        routes,
    }
}

/// Returns whether [`config`] may differ between two states. The cost is proportional to their differences.
pub(super) fn may_differ(old: &State, new: &State) -> bool {
    let mut changed_jobs = new.jobs.changed_since(&old.jobs).filter_map(|(before, after)| before.zip(after));
    old.ingress != new.ingress
        || old.job_indexes.routed != new.job_indexes.routed
        || !old.secrets.all.ptr_eq(&new.secrets.all)
        || is_localhost(old) != is_localhost(new)
        || changed_jobs.any(|(before, after)| {
            before.modified != after.modified && new.job_indexes.routed.contains(&*after.key)
        })
}

/// Returns the hosts that need an ACME order now. There are none while no ingress node could answer a challenge.
#[must_use]
pub fn due_hosts(state: &State, now: Timestamp) -> BTreeSet<String> {
    if nodes(state).all(|node| ports(node).is_empty()) {
        return BTreeSet::new();
    }

    routes(state)
        .into_iter()
        .filter(|entry| entry.route.tls == RouteTls::Auto && !entry.is_stopped)
        .map(|entry| entry.route.host)
        .filter(|host| state.ingress.is_due(host, now))
        .collect()
}
