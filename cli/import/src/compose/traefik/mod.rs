//! Translates Traefik's labels to routes.
//!
//! A middleware or an option may be the only protection of a service. A router with a setting that has no exact
//! translation is therefore an error.

mod labels;
mod middlewares;
mod refusal;
mod rule;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use jobspec::yaml::quote;
use labels::{Labels, Object, Objects, PORT_OPTION, is_true, local_name};
use proto::model::{Protocol, Route, RouteTls};
use refusal::{KEEP_TRAEFIK, Refusal};

use super::converted::{Service, Services};
use super::ports::PublishedPort;
use super::project::Project;
use super::value::{Node, Span};

/// The usual names of the entry points on ports 80 and 443. Another entry point may be on a private port.
const HTTP_ENTRY_POINTS: [&str; 2] = ["web", "http"];
const HTTPS_ENTRY_POINTS: [&str; 4] = ["websecure", "https", "web-secure", "web-secured"];

/// A route of a router, before its middlewares are applied.
struct Candidate<'l> {
    task: &'l str,
    labels: &'l Labels,
    name: &'l str,
    router: &'l Object,
    route: Route,
}

/// Adds the routes of all services, and the ports that they forward to.
pub(super) fn add_routes(project: &mut Project<'_>, services: &mut Services, root: &Node) {
    let mut all = Vec::new();
    for (task, service) in services.iter() {
        let node = root.get("services").and_then(|all| all.get(&service.name));
        if let Some(file) =
            node.and_then(|it| it.get("label_file")).filter(|_| project.options.traefik_routes)
        {
            let hint = "move the labels to `labels`, so that no middleware is missed";
            project.error(file.at, "`label_file` cannot be used with `--traefik-routes`", hint);
        }
        all.extend(node.map(|node| (task.clone(), labels::read(project, node))));
    }
    let defined = defined_middlewares(&all);
    let mut candidates = Vec::new();
    for (task, labels) in &all {
        if let Some(unused) = labels.services.values().next().filter(|_| labels.routers.is_empty()) {
            let text = "the service gets no route, because its labels have no router with a `Host` rule";
            project.note(unused.at, text);
        }
        for (name, router) in &labels.routers {
            match routes(project, name, router, &defined) {
                Ok(routes) => {
                    let candidate = |route| Candidate { task, labels, name, router, route };
                    candidates.extend(routes.into_iter().map(candidate));
                }
                Err(refusal) => refuse(project, name, router.at, refusal),
            }
        }
    }
    if let Some(first) = candidates.iter().map(|it| it.router.at).min() {
        check_static_configuration(project, root, first);
    }
    for candidate in &candidates {
        if let Some(service) = services.get_mut(candidate.task)
            && let Err(refusal) = add_route(project, candidate, &candidates, &defined, service)
        {
            refuse(project, candidate.name, candidate.router.at, refusal);
        }
    }
}

fn refuse(project: &mut Project<'_>, router: &str, at: Span, Refusal(reason, remedy): Refusal) {
    let message = format!("the Traefik router {} cannot become a route: {reason}", quote(router));
    project.error(at, message, format!("{remedy}; {KEEP_TRAEFIK}"));
}

/// Returns the middlewares of all services. As in Traefik, a name with conflicting definitions is left out.
fn defined_middlewares(all: &[(String, Labels)]) -> Objects {
    let definitions = || all.iter().flat_map(|(_, labels)| &labels.middlewares);
    let mut defined: Objects = definitions().map(|(name, it)| (name.clone(), it.clone())).collect();
    for (name, middleware) in definitions() {
        if defined.get(name).is_some_and(|other| other.options != middleware.options) {
            defined.remove(name);
        }
    }
    defined
}

/// An entry point can add middlewares to all its routers. The file shows that only if it also runs Traefik.
fn check_static_configuration(project: &mut Project<'_>, root: &Node, first_router: Span) {
    let adds_middlewares = |text: &str| {
        let text = text.to_ascii_lowercase().replace('_', ".");
        text.split_whitespace()
            .any(|word| word.contains("entrypoints.") && word.contains(".http.middlewares"))
    };
    if let Some(node) = root.find_text(&adds_middlewares) {
        let hint = format!("list them in the `middlewares` label of each router; {KEEP_TRAEFIK}");
        project.error(node.at, "the middlewares of a Traefik entry point cannot be translated", hint);
    }
    let text = "Traefik labels become routes, which the nodes in `minijob ingress enable` serve; Traefik's own configuration, such as certificates and the middlewares of its entry points, does not apply";
    project.needs(first_router, "an ingress node", text);
}

/// Returns one route for each host and path of a router.
fn routes(
    project: &mut Project<'_>,
    name: &str,
    router: &Object,
    defined: &Objects,
) -> Result<Vec<Route>, Refusal> {
    // A router for `noop@internal` may keep requests away from another router.
    if router.get("service").is_some_and(|it| it.ends_with("@internal") && it != "noop@internal") {
        project.note(router.at, format!("the router {} is ignored: it leads to Traefik itself", quote(name)));
        return Ok(Vec::new());
    }
    let has_tls = has_tls(router)?;
    let rule = router.get("rule").unwrap_or_default();
    if has_tls == Some(false) && !rule.contains("Path") && middlewares::redirects_to_https(router, defined) {
        let text = format!("the router {} is not needed: routes redirect HTTP to HTTPS", quote(name));
        project.inform(router.at, text);
        return Ok(Vec::new());
    }
    let unsupported = || {
        let remedy = "use only `Host`, alone or with `PathPrefix`, and set all variables in the rule";
        Refusal(format!("its rule {} is not supported", quote(rule)), remedy)
    };
    let mut routes = Vec::new();
    for rule::Match { host, prefix } in rule::parse(rule).ok_or_else(unsupported)? {
        let host = host.filter(|it| !it.is_empty() && !it.ends_with('.')).ok_or_else(unsupported)?;
        let mut route = Route::new(host.to_ascii_lowercase());
        if let Some(path) = prefix.map(|it| it.trim_end_matches('/')).filter(|path| !path.is_empty()) {
            path.clone_into(&mut route.path);
            let text = format!(
                "the prefix matches whole segments, so the route and its middlewares apply to `{path}` and `{path}/a`, but not to `{path}-old`"
            );
            project.note(router.at, text);
        }
        let is_public = route.host.contains('.') && !route.host.ends_with(".localhost");
        if !has_tls.unwrap_or(is_public) {
            route.tls = RouteTls::None;
        } else if has_tls.is_none() {
            let text = format!(
                "{} is served over HTTPS; for plain HTTP, set the router's `entrypoints` to `web`",
                route.host
            );
            project.note(router.at, text);
        }
        if !routes.contains(&route) {
            routes.push(route);
        }
    }
    Ok(routes)
}

/// Checks the options of a router, and returns whether it uses TLS. `None` means that this depends on Traefik's own
/// configuration.
fn has_tls(router: &Object) -> Result<Option<bool>, Refusal> {
    const KNOWN: [&str; 7] =
        ["rule", "entrypoints", "middlewares", "service", "priority", "tls", "tls.certresolver"];
    let options = || router.options.keys().map(String::as_str);
    if let Some(option) = options().find(|it| !KNOWN.contains(it) && !it.starts_with("tls.domains")) {
        let reason = format!("its option {} has no translation", quote(option));
        return Err(Refusal(reason, "remove the label if the service is safe without it"));
    }
    let entry_points = router.list("entrypoints");
    let uses =
        |names: &[&str]| entry_points.iter().any(|it| names.contains(&it.to_ascii_lowercase().as_str()));
    let (http, https) = (uses(&HTTP_ENTRY_POINTS), uses(&HTTPS_ENTRY_POINTS));
    if let Some(name) = entry_points.first().filter(|_| !http && !https) {
        let reason =
            format!("its entry point {} may be private, but routes use the public ports", quote(name));
        return Err(Refusal(reason, "if the route is public, set `entrypoints` to `websecure` or `web`"));
    }
    let explicit = router.get("tls").map(|it| it.is_empty() || is_true(it));
    let implied = options().any(|it| it.starts_with("tls.")).then_some(true);
    Ok(explicit.or(implied).or((http != https).then_some(https)))
}

fn add_route(
    project: &mut Project<'_>,
    candidate: &Candidate<'_>,
    all: &[Candidate<'_>],
    defined: &Objects,
    service: &mut Service,
) -> Result<(), Refusal> {
    let (router, mut route) = (candidate.router, candidate.route.clone());
    let is_plain = |route: &Route| route.tls == RouteTls::None;
    for other in all.iter().filter(|other| other.route.host == route.host) {
        if other.route.path == route.path && is_plain(&route) && !is_plain(&other.route) {
            let text =
                format!("the router {} is replaced by a redirect from HTTP to HTTPS", quote(candidate.name));
            project.note(router.at, text);
            return Ok(());
        }
        let is_broader = other.route.path != route.path && route.path.starts_with(&other.route.path);
        if is_broader
            && is_plain(&route) == is_plain(&other.route)
            && priority(other.router) > priority(router)
        {
            let reason = format!(
                "the router {} has a higher priority, but among routes the longest path wins",
                quote(other.name)
            );
            return Err(Refusal(reason, "give this router a higher `priority`, or remove it"));
        }
    }
    middlewares::apply(project, router, defined, &mut route)?;
    let target = target_port(project, candidate, service)?;
    let is_first = service.routes.iter().all(|(port, _)| *port != target);
    match service.ports.iter_mut().find(|port| port.target == target && port.protocol != Protocol::Udp) {
        // A routed port without a number or an address would no longer be published.
        Some(port) if is_first && port.host.is_none() => {
            _ = port.address.get_or_insert(Ipv4Addr::UNSPECIFIED.into())
        }
        Some(_) => {}
        None => service.ports.push(PublishedPort::dynamic(router.at, target)),
    }
    service.routes.push((target, route));
    Ok(())
}

/// Returns the priority of a router, which defaults to the length of its rule.
fn priority(router: &Object) -> i64 {
    let explicit = router.get("priority").and_then(|it| it.parse().ok()).filter(|it| *it != 0);
    explicit.unwrap_or_else(|| router.get("rule").map_or(0, str::len) as i64)
}

/// Returns the container port of a router's service.
fn target_port(
    project: &mut Project<'_>,
    candidate: &Candidate<'_>,
    service: &Service,
) -> Result<u16, Refusal> {
    const REMEDY: &str = "add the label `traefik.http.services.NAME.loadbalancer.server.port`, and set the router's `service` to NAME";
    let unknown = || Refusal("the labels of this service do not give its port".to_owned(), REMEDY);
    let backends = &candidate.labels.services;
    let backend = match candidate.router.get("service") {
        Some(name) if local_name(name).contains('@') => {
            let reason = format!("its service {} is not a service of this file", quote(name));
            return Err(Refusal(reason, "remove the router if the other routes are safe without it"));
        }
        Some(name) => Some(backends.get(&local_name(name)).ok_or_else(unknown)?),
        None if backends.len() > 1 => return Err(unknown()),
        None => backends.values().next(),
    };
    for (option, value) in backend.iter().flat_map(|it| &it.options) {
        match (option.as_str(), value.as_str()) {
            (PORT_OPTION, _)
            | ("loadbalancer.server.scheme", "http")
            | ("loadbalancer.passhostheader", "true") => {}
            _ if option.starts_with("loadbalancer.healthcheck") => {
                let text = "Traefik's health check is ignored: routes use the service's `healthcheck`";
                project.note(candidate.router.at, text);
            }
            _ if option.starts_with("loadbalancer.sticky") => {
                let text = "sticky sessions are ignored: any replica may get a client's next request";
                project.note(candidate.router.at, text);
            }
            _ => {
                let reason = format!("{} of its service has no translation", quote(option));
                return Err(Refusal(reason, "remove the label if the service works without it"));
            }
        }
    }
    if let Some(port) = backend.and_then(|it| it.get(PORT_OPTION)) {
        return port.parse().map_err(|_| unknown());
    }
    let exposed =
        service.task.container().into_iter().flat_map(|it| &it.expose).filter_map(|it| it.parse().ok());
    let ports: BTreeSet<u16> = service.ports.iter().map(|port| port.target).chain(exposed).collect();
    ports.first().copied().filter(|_| ports.len() == 1).ok_or_else(unknown)
}

#[cfg(test)]
mod tests;
