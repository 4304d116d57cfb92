//! Translates Traefik's labels to routes.
//!
//! A middleware or an option may be the only protection of a service. A router with such a setting that has no
//! exact translation is therefore an error.

mod backend;
mod entry_points;
mod first_version;
mod headers;
mod labels;
mod middlewares;
mod own_settings;
mod refusal;
mod router;
mod rule;
mod tcp;

use std::collections::BTreeSet;

use entry_points::EntryPoints;
use jobspec::yaml::quote;
use labels::{Labels, Object, Objects, Section};
use proto::model::route::wildcard_of;
use proto::model::{Route, RouteTls};
use refusal::{KEEP_TRAEFIK, Refusal};

use super::converted::{Service, Services};
use super::project::Project;
use super::value::{Node, Span};

/// A route of a router, before its middlewares are applied.
struct Candidate<'l> {
    task: &'l str,
    labels: &'l Section,
    name: &'l str,
    router: &'l Object,
    route: Route,
    /// Whether the route only keeps a path that the rule excludes from reaching the service.
    is_excluded: bool,
}

/// Adds the routes of all services, and the ports that they forward to.
pub(super) fn add_routes(project: &mut Project<'_>, services: &mut Services, root: &Node) {
    let requires_enable = own_settings::requires_enable_label(root);
    let mut all = Vec::new();
    for (task, service) in services.iter() {
        let node = root.get("services").and_then(|all| all.get(&service.name));
        if let Some(file) =
            node.and_then(|it| it.get("label_file")).filter(|_| project.options.traefik_routes)
        {
            let hint = "move the labels to `labels`, so that no middleware is missed";
            project.error(file.at, "`label_file` cannot be used with `--traefik-routes`", hint);
        }
        all.extend(node.map(|node| (task.clone(), labels::read(project, task, node, requires_enable))));
    }
    report_shared_backends(project, &all);

    let entry_points = EntryPoints::of(services);
    let defined = defined_middlewares(&all, |labels| &labels.http);
    let candidates = candidates(project, &all, &defined, &entry_points);
    for candidate in &candidates {
        if let Some(service) = services.get_mut(candidate.task)
            && let Err(refusal) = add_route(project, candidate, &candidates, &defined, service)
        {
            refuse(project, candidate.name, candidate.router.at, refusal);
        }
    }

    if let Some(first) = candidates.iter().map(|it| it.router.at).min() {
        let mut routes = services.values().flat_map(|service| &service.routes);
        own_settings::check(
            project,
            root,
            first,
            routes.any(|(_, route)| route.tcp.is_none() && is_plain(route)),
        );
    }

    let defined = defined_middlewares(&all, |labels| &labels.tcp);
    for (task, labels) in &all {
        let Some(service) = services.get_mut(task) else { continue };
        for (name, router) in &labels.tcp.routers {
            match tcp::add_routes((name, router), (&labels.tcp, &defined), &entry_points, service) {
                Ok(()) => project.needs(
                    router.at,
                    "an ingress node",
                    "a TCP router becomes a route on the ingress nodes",
                ),
                Err(refusal) => refuse(project, name, router.at, refusal),
            }
        }
        for (name, router) in &labels.udp.routers {
            refuse(
                project,
                name,
                router.at,
                Refusal("routes do not carry UDP".to_owned(), tcp::PUBLISH_INSTEAD),
            );
        }
    }
}

fn candidates<'l>(
    project: &mut Project<'_>,
    all: &'l [(String, Labels)],
    defined: &Objects,
    entry_points: &EntryPoints,
) -> Vec<Candidate<'l>> {
    let mut candidates = Vec::new();
    for (task, Labels { http: labels, .. }) in all {
        if let Some(unused) = labels.services.values().next().filter(|_| labels.routers.is_empty()) {
            let text = "the service gets no route, because its labels have no router with a `Host` rule";
            project.risk(unused.at, text);
        }

        for (name, router) in &labels.routers {
            match router::routes(project, (name, router), defined, entry_points) {
                Ok(routes) => {
                    let candidate =
                        |route, is_excluded| Candidate { task, labels, name, router, route, is_excluded };
                    candidates.extend(routes.served.into_iter().map(|route| candidate(route, false)));
                    candidates.extend(routes.excluded.into_iter().map(|route| candidate(route, true)));
                }
                Err(refusal) => refuse(project, name, router.at, refusal),
            }
        }
    }
    candidates
}

fn refuse(project: &mut Project<'_>, router: &str, at: Span, Refusal(reason, remedy): Refusal) {
    let message = format!("the Traefik router {} cannot become a route: {reason}", quote(router));
    project.error(at, message, format!("{remedy}; {KEEP_TRAEFIK}"));
}

/// Returns the middlewares of all services. As in Traefik, a name with conflicting definitions is left out.
fn defined_middlewares(all: &[(String, Labels)], section: fn(&Labels) -> &Section) -> Objects {
    let definitions = || all.iter().flat_map(|(_, labels)| &section(labels).middlewares);
    let mut defined: Objects = definitions().map(|(name, it)| (name.clone(), it.clone())).collect();
    for (name, middleware) in definitions() {
        if defined.get(name).is_some_and(|other| other.options != middleware.options) {
            defined.remove(name);
        }
    }
    defined
}

/// Traefik balances the requests over all services whose labels use one name.
fn report_shared_backends(project: &mut Project<'_>, all: &[(String, Labels)]) {
    let mut seen = BTreeSet::new();
    for (name, backend) in all.iter().flat_map(|(_, labels)| &labels.http.services) {
        if name != first_version::DEFAULT_SEGMENT && !seen.insert(name) {
            let text = format!(
                "several services define the Traefik service {}, but a route leads to only one of them",
                quote(name)
            );
            project.risk(backend.at, text);
        }
    }
}

fn add_route(
    project: &mut Project<'_>,
    candidate: &Candidate<'_>,
    all: &[Candidate<'_>],
    defined: &Objects,
    service: &mut Service,
) -> Result<(), Refusal> {
    let Candidate { name, router, labels, .. } = *candidate;
    if is_replaced(project, candidate, all) {
        return Ok(());
    }
    if !candidate.is_excluded {
        check_priority(candidate, all)?;
    }

    let mut route = candidate.route.clone();
    let mut backend = labels.services.values().next();
    if candidate.is_excluded {
        project.risk(router.at, format!("{} answers with 403, because the rule excludes it", route.name()));
    } else if router.get("service") == Some("noop@internal") {
        middlewares::apply(project, router, defined, &mut route)?;
        if !route.redirect_rules.is_empty() {
            let reason =
                "it only redirects, but a route forwards the requests that match no pattern".to_owned();
            return Err(Refusal(reason, "set its `service` to the service that should get those requests"));
        }
        project
            .note(router.at, format!("{} answers with 403, because its router has no service", route.name()));
        route = router::closed(candidate.route.clone());
    } else {
        middlewares::apply(project, router, defined, &mut route)?;
        backend = backend::find(name, router, &labels.services)?;
        backend.into_iter().try_for_each(|it| backend::apply(project, it, &mut route))?;
    }

    note_prefix(project, router, &route);
    report_trailing_slash(project, candidate, all);
    let target = backend::target_port(backend, service)?;
    backend::attach(service, router.at, target, route)
}

fn is_plain(route: &Route) -> bool {
    route.tls == RouteTls::None
}

/// Returns whether another router serves the host and the path of a candidate instead.
fn is_replaced(project: &mut Project<'_>, candidate: &Candidate<'_>, all: &[Candidate<'_>]) -> bool {
    let route = &candidate.route;
    let mut same_path =
        all.iter().filter(|other| other.route.host == route.host && other.route.path == route.path);

    if candidate.is_excluded {
        let has_tls_twin = |other: &Route| other.exact == route.exact && is_plain(route) && !is_plain(other);
        // A router that excludes one exact path also serves that path's prefix, but not the path itself.
        let serves = |other: &Candidate<'_>| {
            let is_own_prefix = other.route.exact != route.exact && excludes(all, other, route);
            !other.is_excluded && router::covers(&other.route, route) && !is_own_prefix
        };
        return same_path.any(|other| serves(other) || (other.is_excluded && has_tls_twin(&other.route)));
    }

    let is_tls_twin = |other: &Candidate<'_>| {
        !other.is_excluded && other.route.exact == route.exact && !is_plain(&other.route)
    };
    let Some(twin) = same_path.find(|other| is_plain(route) && is_tls_twin(other)) else { return false };

    let text = format!("the router {} is replaced by a redirect from HTTP to HTTPS", quote(candidate.name));
    if twin.task == candidate.task {
        project.note(candidate.router.at, text);
    } else {
        project.risk(candidate.router.at, format!("{text}, which leads to {}", quote(twin.task)));
    }
    true
}

/// Returns whether the router of `candidate` excludes the paths of a route.
fn excludes(all: &[Candidate<'_>], candidate: &Candidate<'_>, route: &Route) -> bool {
    let mut of_router = all.iter().filter(|it| it.is_excluded && std::ptr::eq(it.router, candidate.router));
    of_router.any(|it| it.route.host == route.host && router::covers(&it.route, route))
}

/// Fails if Traefik would give the candidate's requests to a broader router, which may have other access rules.
fn check_priority(candidate: &Candidate<'_>, all: &[Candidate<'_>]) -> Result<(), Refusal> {
    let route = &candidate.route;
    let wildcard = wildcard_of(&route.host);

    for other in all.iter().filter(|other| !other.is_excluded && other.route.name() != route.name()) {
        let has_host = other.route.host == route.host || wildcard.as_ref() == Some(&other.route.host);
        let has_path = if other.route.exact {
            router::covers(&other.route, route)
        } else {
            route.path.starts_with(&other.route.path)
        };
        let is_broader = has_host && has_path && !excludes(all, other, route);

        if is_broader
            && is_plain(route) == is_plain(&other.route)
            && priority(other.router) > priority(candidate.router)
        {
            let reason = format!(
                "the router {} has a higher priority, but among routes the longest path wins",
                quote(other.name)
            );
            return Err(Refusal(reason, "give this router a higher `priority`, or remove it"));
        }
    }
    Ok(())
}

fn note_prefix(project: &mut Project<'_>, router: &Object, route: &Route) {
    if route.exact || route.path == "/" {
        return;
    }

    let path = &route.path;
    let text = format!(
        "the prefix matches whole segments, so the route and its middlewares apply to `{path}` and `{path}/a`, but not to `{path}-old`"
    );
    if route.has_access_rules() {
        project.risk(router.at, text);
    } else {
        project.note(router.at, text);
    }
}

/// In Traefik, the prefix `/pub/` leaves `/pub` to a broader router, which may protect it.
fn report_trailing_slash(project: &mut Project<'_>, candidate: &Candidate<'_>, all: &[Candidate<'_>]) {
    let Route { host, path, .. } = &candidate.route;
    let rule = candidate.router.get("rule").unwrap_or_default().replace('"', "`");
    let is_broader = |other: &&Candidate<'_>| {
        other.route.host == *host
            && other.route.path != *path
            && router::covers(&other.route, &candidate.route)
    };

    if let Some(other) = all.iter().find(is_broader).filter(|_| rule.contains(&format!("`{path}/`"))) {
        let text = format!(
            "`{path}` without a final slash also takes this route, and skips the rules of the router {}",
            quote(other.name)
        );
        project.risk(candidate.router.at, text);
    }
}

/// Returns the priority of a router, which defaults to the length of its rule.
fn priority(router: &Object) -> i64 {
    let explicit = router.get("priority").and_then(|it| it.parse().ok()).filter(|it| *it != 0);
    explicit.unwrap_or_else(|| router.get("rule").map_or(0, str::len) as i64)
}

#[cfg(test)]
mod tests;
