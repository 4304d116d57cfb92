//! Translates the rule and the options of an HTTP router.

use std::net::Ipv4Addr;

use jobspec::yaml::quote;
use proto::model::route::parse_network;
use proto::model::{Route, RouteTls};
use proto::names::suggest_name;

use super::entry_points::EntryPoints;
use super::labels::{Object, Objects, is_true};
use super::middlewares;
use super::refusal::Refusal;
use super::rule::{self, Match, PathMatch};
use crate::compose::project::Project;

/// The routes of a router, before its middlewares are applied.
#[derive(Default)]
pub(super) struct Routes {
    pub served: Vec<Route>,
    /// The paths that the rule excludes from the served routes.
    pub excluded: Vec<Route>,
}

/// Returns one route for each host and path of a router.
pub(super) fn routes(
    project: &mut Project<'_>,
    (name, router): (&str, &Object),
    defined: &Objects,
    entry_points: &EntryPoints,
) -> Result<Routes, Refusal> {
    let mut routes = Routes::default();
    // A router for `noop@internal` may keep requests away from another router.
    if router.get("service").is_some_and(|it| it.ends_with("@internal") && it != "noop@internal") {
        project.note(router.at, format!("the router {} is ignored: it leads to Traefik itself", quote(name)));
        return Ok(routes);
    }

    let has_tls = has_tls(router, entry_points)?;
    for other in
        router.list("entrypoints").into_iter().filter(|it| !matches!(entry_points.port(it), Some(80 | 443)))
    {
        project.risk(
            router.at,
            format!("the entry point {} is left out: routes use only ports 80 and 443", quote(other)),
        );
    }

    let rule = router.get("rule").unwrap_or_default();
    if has_tls == Some(false) && !rule.contains("Path") && middlewares::redirects_to_https(router, defined) {
        let text = format!(
            "the router {} is not needed: routes redirect HTTP to HTTPS, but a host without a route gets a 404",
            quote(name)
        );
        project.inform(router.at, text);
        return Ok(routes);
    }

    let unsupported = || {
        let remedy = "give each alternative one `Host`, add only `Path`, `PathPrefix`, their negations or `ClientIP`, and set all variables in the rule";
        Refusal(format!("its rule {} is not supported", quote(rule)), remedy)
    };
    for alternative in rule::parse(rule).ok_or_else(unsupported)? {
        let mut route = route_of(&alternative).ok_or_else(unsupported)?;
        route.tls = tls(project, router, &route.host, has_tls);
        if alternative.client.is_some() {
            project.note(
                router.at,
                "`ClientIP` becomes `allow_ips`: other clients get a 403 instead of another route",
            );
        }

        for path in &alternative.excluded {
            let excluded = with_path(Route { tls: route.tls.clone(), ..Route::new(&route.host) }, *path);
            // Traefik compares characters, not segments.
            if covers(&excluded, &route) || (!path.is_exact && route.path.starts_with(path.text)) {
                return Err(unsupported());
            }
            if covers(&route, &excluded) {
                routes.excluded.push(closed(excluded));
            }
        }
        add_alternative(&mut routes.served, route);
    }
    Ok(routes)
}

/// Returns whether `outer` matches every path that `inner` matches.
pub(super) fn covers(outer: &Route, inner: &Route) -> bool {
    if outer.exact {
        return inner.exact && inner.path == outer.path;
    }
    inner.path.strip_prefix(outer.prefix()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Makes a route answer every request with 403. No client has the address 0.0.0.0.
pub(super) fn closed(route: Route) -> Route {
    Route { allow_ips: vec![std::net::IpAddr::from(Ipv4Addr::UNSPECIFIED).into()], ..route }
}

fn route_of(alternative: &Match<'_>) -> Option<Route> {
    let host = alternative.host.as_ref().filter(|it| !it.is_empty() && !it.ends_with('.'))?;
    let mut route = Route::new(host.to_ascii_lowercase());

    if let Some(client) = alternative.client {
        route.allow_ips.push(parse_network(client)?);
    }
    Some(alternative.path.into_iter().fold(route, with_path))
}

fn with_path(route: Route, PathMatch { text, is_exact }: PathMatch<'_>) -> Route {
    let path = if is_exact { text } else { text.trim_end_matches('/') };
    Route { path: if path.is_empty() { "/" } else { path }.to_owned(), exact: is_exact, ..route }
}

/// Alternatives with one host and path differ only in their clients.
fn add_alternative(routes: &mut Vec<Route>, route: Route) {
    match routes.iter_mut().find(|other| other.name() == route.name()) {
        None => routes.push(route),
        Some(other) if other.allow_ips.is_empty() || route.allow_ips.is_empty() => other.allow_ips.clear(),
        Some(other) => other.allow_ips.extend(route.allow_ips),
    }
}

fn tls(project: &mut Project<'_>, router: &Object, host: &str, has_tls: Option<bool>) -> RouteTls {
    let domain = host.strip_prefix("*.");
    if domain.is_some() {
        project.note(
            router.at,
            format!("{host} matches one label, and only the hosts without routes of their own"),
        );
    }

    let is_public = host.contains('.') && !host.ends_with(".localhost");
    if !has_tls.unwrap_or(is_public) {
        return RouteTls::None;
    }
    if has_tls.is_none() {
        let text = "the router does not say whether it uses TLS, so it is served over HTTPS; for plain HTTP, set `tls` to `false`";
        project.risk(router.at, text);
    }

    let Some(domain) = domain else {
        if may_need_dns_challenge(router, host) {
            let text = "the ingress gets a certificate only for a host that the internet reaches on port 80; for a DNS challenge, see `minijob init wildcard-tls`";
            project.risk(router.at, text);
        }
        return RouteTls::Auto;
    };
    let [certificate, key] = ["cert", "key"].map(|kind| suggest_name(&format!("{kind}-{domain}")));
    let text = format!(
        "the ingress cannot order a certificate for {host}: store one with `minijob secret set {certificate}`, and its key as `{key}`"
    );
    project.needs(router.at, format!("the secrets {certificate} and {key}"), text);
    RouteTls::Secrets { certificate, key }
}

/// The labels have only the name of a certificate resolver, and not its challenge.
fn may_need_dns_challenge(router: &Object, host: &str) -> bool {
    const PRIVATE_DOMAINS: [&str; 6] = [".lan", ".local", ".localhost", ".internal", ".home", ".home.arpa"];
    const RESOLVER_WORDS: [&str; 4] = ["dns", "cloudflare", "route53", "wildcard"];
    let resolver = router.get("tls.certresolver").unwrap_or_default().to_ascii_lowercase();

    PRIVATE_DOMAINS.iter().any(|domain| host.ends_with(domain))
        || RESOLVER_WORDS.iter().any(|word| resolver.contains(word))
        || router.options.iter().any(|(key, value)| key.starts_with("tls.domains") && value.contains('*'))
}

/// Checks the options of a router, and returns whether it uses TLS. `None` means that this depends on Traefik's own
/// configuration.
fn has_tls(router: &Object, entry_points: &EntryPoints) -> Result<Option<bool>, Refusal> {
    const KNOWN: [&str; 8] = [
        "rule",
        "rulesyntax",
        "entrypoints",
        "middlewares",
        "service",
        "priority",
        "tls",
        "tls.certresolver",
    ];
    let options = || router.options.keys().map(String::as_str);
    if let Some(option) = options().find(|it| !KNOWN.contains(it) && !it.starts_with("tls.domains")) {
        let reason = format!("its option {} has no translation", quote(option));
        return Err(Refusal(reason, "remove the label if the service is safe without it"));
    }

    let names = router.list("entrypoints");
    let uses = |port| names.iter().any(|name| entry_points.port(name) == Some(port));
    let (http, https) = (uses(80), uses(443));
    if let Some(name) = names.first().filter(|_| !http && !https) {
        let reason =
            format!("its entry point {} may be private, but routes use the public ports", quote(name));
        return Err(Refusal(reason, "if the route is public, set `entrypoints` to `websecure` or `web`"));
    }

    let explicit = router.get("tls").map(|it| it.is_empty() || is_true(it));
    let implied = options().any(|it| it.starts_with("tls.")).then_some(true);
    Ok(explicit.or(implied).or((http != https).then_some(https)))
}
