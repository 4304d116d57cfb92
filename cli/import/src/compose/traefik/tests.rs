use proto::model::{Group, Route, RouteTls};

use crate::Imported;
use crate::compose::Options;
use crate::compose::testing::convert_with;

const PORT: &str = "http.services.web.loadbalancer.server.port=8080";
const RULE: &str = "http.routers.web.rule=Host(`a.example`)";

/// Returns a list of labels, given without `traefik.`.
fn list(labels: &[&str]) -> String {
    format!("{:?}", Vec::from_iter(labels.iter().map(|label| format!("traefik.{label}"))))
}

fn convert(labels: &[&str], keys: &str) -> Imported {
    let text = format!("services:\n  web: {{image: x, deploy: {{labels: {}}}, {keys}}}", list(labels));
    convert_with(&text, &[], &Options { stack: Some("shop".into()), ..Options::default() })
}

fn group(converted: Imported) -> Group {
    *converted
        .jobs
        .unwrap_or_else(|errors| panic!("{errors}"))
        .remove(0)
        .groups
        .remove("web")
        .expect("a group")
}

/// Converts a router for `a.example` with further labels, which may replace its rule.
fn routes(labels: &[&str]) -> Vec<Route> {
    group(convert(&[&[PORT, RULE], labels].concat(), "")).routes
}

#[track_caller]
fn assert_refused(labels: &[&str], expected: &str) {
    let errors = convert(&[&[PORT, RULE], labels].concat(), "").jobs.expect_err(expected).to_string();
    assert!(errors.contains(expected) && errors.contains("`--traefik-consul`"), "{errors}");
}

#[test]
fn routed_port_is_published_only_if_the_file_publishes_it() {
    let routed = group(convert(&[PORT, RULE], ""));
    assert_eq!(routed.routes, [Route { port: Some("web-8080".into()), ..Route::new("a.example") }]);
    assert!(routed.is_route_only("web-8080"));
    for ports in ["ports: ['8080']", "ports: ['81:8080']"] {
        assert!(group(convert(&[PORT, RULE], ports)).is_published("web-8080"));
    }
    let twice = group(convert(&[PORT, "http.routers.web.rule=Host(`a.example`, `b.example`)"], ""));
    assert!(twice.is_route_only("web-8080"));
}

#[test]
fn rule_becomes_one_route_for_each_alternative() {
    let names = |routes: Vec<Route>| Vec::from_iter(routes.iter().map(Route::name)).join(" ");
    for (rule, expected) in [
        ("Host(`A.x`, \"b.x\")", "a.x b.x"),
        ("Host(`a.x`) || PathPrefix(`/api/`) && Host(`b.x`)", "a.x b.x/api"),
        ("(Host(`a.x`) || Host(`b.x`)) && (PathPrefix(`/`) || PathPrefix(`/c`))", "a.x a.x/c b.x b.x/c"),
    ] {
        assert_eq!(names(routes(&[&format!("http.routers.web.rule={rule}")])), expected);
    }
    let first_version = convert(&["port=80", "frontend.rule=Host: a.x,b.x; PathPrefix:/c"], "");
    assert_eq!(names(group(first_version).routes), "a.x/c b.x/c");
    assert_eq!(routes(&["enable=false"]), []);
    assert_eq!(routes(&["http.routers.web.service=api@internal"]), []);
}

#[test]
fn other_rules_are_refused() {
    for rule in [
        "PathPrefix(`/a`)",
        "Host(`a.x`) && Path(`/a`)",
        "Host(`a.x`) && !PathPrefix(`/a`)",
        "Host(`a.x`) && ClientIP(`10.0.0.1`)",
        "Host(`a.x`) && Host(`b.x`)",
        "Host(`a.x`) && PathPrefix(`/a`) && PathPrefix(`/a/b`)",
        "Host(`a.x`) Method(`GET`)",
        "Host(`a.`)",
        &"(".repeat(50_000),
    ] {
        assert_refused(&[&format!("http.routers.web.rule={rule}")], "its rule");
    }
}

#[test]
fn plain_router_is_served_only_without_a_tls_router() {
    let tls = |labels: &[&str]| Vec::from_iter(routes(labels).into_iter().map(|route| route.tls));
    let plain = "http.routers.web.entrypoints=web";
    assert_eq!(tls(&[plain]), [RouteTls::None]);
    let redirect = "http.routers.web.middlewares=https-redirect";
    let secure = ["http.routers.safe.rule=Host(`a.example`)", "http.routers.safe.tls.certResolver=le"];
    assert_eq!(tls(&[plain, redirect, secure[0], secure[1]]), [RouteTls::Auto]);
    assert_eq!(tls(&[plain, redirect, "http.middlewares.https-redirect.redirectscheme.scheme=https"]), []);
    assert_refused(&[plain, redirect], "`https-redirect` is not defined");
}

#[test]
fn middlewares_become_settings_of_the_route() {
    let route = routes(&[
        "http.routers.web.rule=Host(`a.example`) && PathPrefix(`/api`)",
        "http.routers.web.middlewares=guard@swarm, strip",
        "http.middlewares.guard.chain.middlewares=office,Users",
        "http.middlewares.office.ipAllowList.sourceRange=10.0.0.0/8, 192.0.2.1",
        "http.middlewares.Users.basicauth.users=ann:hash",
        "http.middlewares.strip.stripprefix.prefixes=/other,/api",
        "http.middlewares.unused.compress=true",
    ])
    .remove(0);
    assert_eq!(
        (route.strip_prefix, route.allow_ips.len(), route.basic_auth),
        (true, 2, Some("shop-users".into()))
    );
}

#[test]
fn middleware_without_an_exact_translation_refuses_the_route() {
    let allow = "http.middlewares.m.ipallowlist.sourcerange=10.0.0.0/8";
    for (references, definition, expected) in [
        ("m", "m.forwardauth.address=http://auth", "`forwardauth.address`"),
        ("m", "m.ipallowlist.ipstrategy.depth=2", "`ipallowlist.ipstrategy.depth`"),
        ("m", "m.ipallowlist.sourcerange=", "`ipallowlist.sourcerange`"),
        ("m", "m.ipallowlist.sourcerange=office", "`ipallowlist.sourcerange`"),
        ("m,n", "n.ipallowlist.sourcerange=10.1.0.0/16", "`ipallowlist.sourcerange`"),
        ("n", "n.stripprefix.prefixes=/api", "`stripprefix.prefixes`"),
        ("n", "n.chain.middlewares=n", "too many"),
        ("m@file", "n.compress=true", "`m@file` is not defined"),
    ] {
        let used = format!("http.routers.web.middlewares={references}");
        assert_refused(&[allow, &used, &format!("http.middlewares.{definition}")], expected);
    }
}

#[test]
fn other_protections_refuse_the_route() {
    assert_refused(&["http.routers.web.tls.options=mtls@file"], "`tls.options`");
    assert_refused(&["http.routers.web.middlewares[0]=auth"], "`middlewares[0]`");
    assert_refused(&["http.routers.web.entrypoints=vpn"], "may be private");
    assert_refused(&["frontend.auth.basic=ann:hash"], "`traefik.frontend.auth.basic`");
    assert_refused(&["http.services.web.loadbalancer.server.scheme=https"], "of its service");
    assert_refused(&["http.routers.web.service=noop@internal"], "not a service of this file");
    let shadowed = "http.routers.api.rule=Host(`a.example`) && PathPrefix(`/api`)";
    assert_refused(&[shadowed, "http.routers.web.priority=1000"], "higher priority");
    for keys in [
        "command: --entryPoints.web.http.middlewares=a",
        "environment: [TRAEFIK_ENTRYPOINTS_WEB_HTTP_MIDDLEWARES=a]",
    ] {
        assert!(convert(&[PORT, RULE], keys).jobs.is_err(), "{keys}");
    }
}

#[test]
fn compose_file_gets_routes_only_on_request() {
    let text = format!("services:\n  web: {{image: x, expose: [3000], labels: {}}}", list(&[RULE]));
    let routes = |traefik_routes| {
        group(convert_with(&text, &[], &Options { traefik_routes, ..Options::default() })).routes
    };
    assert_eq!((routes(false).len(), routes(true)[0].port.as_deref()), (0, Some("web-3000")));
}
