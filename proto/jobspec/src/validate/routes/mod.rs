//! Rules for the routes of a job. The servers check the conflicts with other jobs.

mod options;

use std::collections::{BTreeMap, BTreeSet};

use proto::model::route::is_host_name;
use proto::model::service::Address;
use proto::model::{Group, Job, Port, Protocol, Route, RouteTls, Service};

use super::report::{Path, Report};
use crate::yaml::one_of;

const ROUTES_PER_GROUP: usize = 100;
const NETWORKS_PER_ROUTE: usize = 256;
/// The default ports of the servers and of the network process.
const CLUSTER_PORTS: [u16; 4] = [4650, 4652, 4653, 4654];
/// The limit for `path` and `redirect`.
const URL_BYTES: usize = 1024;

/// `parses` also compiles the patterns.
pub(super) fn check(report: &mut Report, groups: Path<'_>, job: &Job, parses: bool) {
    let (mut names, mut certificates) = (BTreeSet::new(), BTreeMap::new());
    for (name, group) in &job.groups {
        let at = groups.key(name);
        report.list(at.key("routes"), &group.routes, ROUTES_PER_GROUP, |report, at, route| {
            report.entries(at.key("allow_ips"), route.allow_ips.len(), NETWORKS_PER_ROUTE);
            match route.tcp {
                Some(port) => check_tcp_route(report, at, route, port, group),
                None => {
                    check_route(report, at, route);
                    options::check(report, at, route, parses);
                }
            }
            check_destination(report, at, route, group);
            check_stripped_path(report, at, route, group);
            if !names.insert(route.name()) {
                let hint = "give one of them another `host`, `path` or `tcp`";
                report.add(at, format!("the job has two routes for {}", route.name())).hint(hint);
            } else if route.tls != RouteTls::None
                && *certificates.entry(route.host.clone()).or_insert(route.tls.clone()) != route.tls
            {
                let message = format!("the routes for {} have different certificates", route.host);
                let hint = "a host has one certificate; write the same `tls` in each route";
                report.add(at, message).hint(hint);
            }
        });
    }
}

fn check_tcp_route(report: &mut Report, at: Path<'_>, route: &Route, port: u16, group: &Group) {
    let plain =
        Route { port: route.port.clone(), allow_ips: route.allow_ips.clone(), ..Route::new_tcp(port) };
    if *route != plain {
        report.add(at, "a route with `tcp` accepts only `port` and `allow_ips`");
    }

    let is_published = |own: &Port| own.number == Some(port) && own.protocol != Protocol::Udp;
    if port == 0 || CLUSTER_PORTS.contains(&port) {
        let message = format!("port {port} is reserved for minijob itself");
        report.add(at.key("tcp"), message).hint("choose another port");
    } else if group.ports.values().any(is_published) {
        let message = format!("the group publishes port {port} too, so it could not run on an ingress node");
        report.add(at.key("tcp"), message).hint("remove `static` from that port");
    }
}

fn check_route(report: &mut Report, at: Path<'_>, route: &Route) {
    let domain = route.host.strip_prefix("*.");
    if !is_host_name(domain.unwrap_or(&route.host)) {
        let hint = match route.host.contains([':', '/']) {
            true => {
                "omit the scheme and the port, and write a path as `{host: shop.example.com, path: /api}`"
            }
            false => "an IP address cannot have a route; write an international name in its `xn--` form",
        };
        report.expected(at.key("host"), &route.host, "a domain name such as `shop.example.com`").hint(hint);
    } else if route.tls == RouteTls::Auto && (domain.is_some() || !route.host.contains('.')) {
        let hint = "write `tls: {certificate: SECRET, key: SECRET}`, or `tls: none` for plain HTTP";
        report.add(at.key("host"), format!("cannot order a certificate for `{}`", route.host)).hint(hint);
    }
    let has_final_slash = route.exact && route.path.len() > "//".len() && route.path.ends_with('/');
    if !is_path(&route.path[..route.path.len() - usize::from(has_final_slash)]) {
        let hint =
            "a path is a prefix, not a pattern; its segments consist of letters, digits and `-._~@:+=,`";
        report.expected(at.key("path"), &route.path, "a path such as `/api`").hint(hint);
    } else if route.strip_prefix && route.path == "/" {
        let message = "`strip_prefix` has no effect without a `path`";
        report.add(at.key("strip_prefix"), message).hint("add a `path`, or remove the key").at_key();
    }
    if let Some(timeout) = route.timeout {
        report.min_duration(at.key("timeout"), timeout, std::time::Duration::from_secs(1));
    }
    if route.basic_auth.as_ref().is_some_and(|name| !proto::names::is_name(name)) {
        let hint =
            "store the lines `USER:PASSWORD` with `minijob secret set users`, and write `basic_auth: users`";
        report.add(at.key("basic_auth"), "`basic_auth` must be the name of a secret").hint(hint);
    }
    if let RouteTls::Secrets { certificate, key } = &route.tls {
        report.name(at.key("tls").key("certificate"), certificate, "secret");
        report.name(at.key("tls").key("key"), key, "secret");
    }
}

/// If `/api` is stripped, the application receives `/api/admin` as `/admin`, without the rules of that route.
fn check_stripped_path(report: &mut Report, at: Path<'_>, route: &Route, group: &Group) {
    if !route.strip_prefix || route.has_access_rules() || route.redirect.is_some() {
        return;
    }
    let siblings = || group.routes.iter().take(ROUTES_PER_GROUP).filter(|other| other.host == route.host);
    for other in
        siblings().filter(|it| it.has_access_rules() && group.route_port(it) == group.route_port(route))
    {
        let path = format!("{}{}", route.prefix(), other.prefix());
        let is_below = other.path.starts_with(&format!("{}/", route.prefix()));
        let protects = |it: &Route| it.path == path && it.has_access_rules() && (other.exact || !it.exact);
        if !other.strip_prefix && !is_below && !route.exact && !siblings().any(protects) {
            let message =
                format!("a request for `{path}` would reach `{}` without its access rules", other.path);
            let hint =
                format!("give `{path}` a route with the same rules, or forward this route to another port");
            report.add(at.key("strip_prefix"), message).hint(hint).at_key();
        }
    }
}

fn is_path(path: &str) -> bool {
    let is_segment = |segment: &str| {
        !["", ".", ".."].contains(&segment)
            && segment.chars().all(|c| c.is_ascii_alphanumeric() || "-._~@:+=,".contains(c))
    };
    let segments = path.strip_prefix('/').filter(|_| path.len() <= URL_BYTES);
    segments.is_some_and(|segments| segments.is_empty() || segments.split('/').all(is_segment))
}

fn check_destination(report: &mut Report, at: Path<'_>, route: &Route, group: &Group) {
    if let Some(url) = &route.redirect {
        return check_redirect(report, at, route, url);
    }
    let hint = match group.ports.is_empty() {
        true => "add the port on which the program listens: `ports: {http: {to: 8080}}`".to_owned(),
        false => format!("set the route's `port` to {}", one_of(group.ports.keys().map(String::as_str))),
    };
    let Some(name) = group.route_port(route) else {
        report.add(at, format!("the route for {} needs a port", route.name())).hint(hint);
        return;
    };
    let is_advertised = |service: &Service| {
        let has_clients =
            service.name.is_some() || !service.tags.is_empty() || !service.register_in.is_empty();
        let is_on_node = service.address != Address::Container;
        service.port.as_deref() == Some(name)
            && is_on_node
            && (has_clients || service.address != Address::Private)
    };
    if group.ports.get(name).is_none_or(|port| port.protocol == Protocol::Udp) {
        report.add(at.key("port"), format!("the group has no TCP port `{name}`")).hint(hint);
    } else if group.is_route_only(name) && group.services.iter().any(is_advertised) {
        let message =
            format!("a service registers port `{name}`, but a routed port is not published on the node");
        let hint = "add `address: 0.0.0.0` to the port to publish it, or `address: container` to the service";
        report.add(at, message).hint(hint);
    }
}

fn check_redirect(report: &mut Report, at: Path<'_>, route: &Route, url: &str) {
    let target = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://")).unwrap_or_default();
    let is_plain =
        url.len() <= URL_BYTES && url.bytes().all(|it| it.is_ascii_graphic() && !b"?#\\".contains(&it));
    if !is_plain || !target.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        report.expected(at.key("redirect"), url, "a URL without a query, such as `https://example.com`");
    } else if target.trim_end_matches('/') == route.host && !route.strip_prefix {
        let hint = "remove `redirect`; HTTP is redirected to HTTPS unless the route has `tls: none`";
        report.add(at.key("redirect"), "the route redirects to itself").hint(hint);
    }
    if route.port.is_some() {
        let message = "`port` has no effect with `redirect`";
        report.add(at.key("port"), message).hint("remove one of them").at_key();
    }
}
