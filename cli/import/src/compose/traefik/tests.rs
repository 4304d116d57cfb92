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
    for ports in ["ports: ['8080']", "ports: [{target: 8080, published: 81, mode: host}]"] {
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
        ("Host(`a.x`) && (Path(`/a/`) || PathPrefix(`/b`))", "a.x/a/$ a.x/b"),
        ("HostRegexp(`{name:[a-z0-9-]+}.a.x`) || HostRegexp(`^.+\\.b\\.x`)", "*.a.x *.b.x"),
    ] {
        assert_eq!(names(routes(&[&format!("http.routers.web.rule={rule}")])), expected);
    }
    let first_version = convert(&["port=80", "frontend.rule=Host: a.x,b.x; PathPrefix:/c"], "");
    assert_eq!(names(group(first_version).routes), "a.x/c b.x/c");
    assert_eq!(routes(&["frontend.passHostHeader=true"]), routes(&[]));
    assert_eq!(routes(&["enable=false"]), []);
    assert_eq!(routes(&["http.routers.web.service=api@internal"]), []);
}

#[test]
fn other_rules_are_refused() {
    for rule in [
        "PathPrefix(`/a`)",
        "Host(`a.x`) && !PathPrefix(`/`)",
        "Host(`a.x`) && !ClientIP(`10.0.0.1`)",
        "Host(`a.x`) && !(Path(`/a`) && ClientIP(`10.0.0.1`))",
        "Host(`a.x`) && ClientIP(`office`)",
        "HostRegexp(`{name:admin.*}.a.x`)",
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
        ("m", "m.forwardauth.address=http://auth.example.com", "`forwardauth.address`"),
        ("m", "m.forwardauth.address=https://auth", "`forwardauth.address`"),
        ("m", "m.forwardauth.authresponseheadersregex=^X-", "`forwardauth.authresponseheadersregex`"),
        ("m", "m.headers.allowedhosts=b.example", "`headers.allowedhosts`"),
        (
            "m",
            "m.headers.accesscontrolalloworiginlist=http://a,http://b",
            "`headers.accesscontrolalloworiginlist`",
        ),
        ("m", "m.ratelimit.average=5", "`ratelimit.average`"),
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
    assert_refused(&["frontend.auth.digest.users=ann:hash"], "`traefik.frontend.auth.digest.users`");
    assert_refused(&["http.services.web.loadbalancer.passhostheader=false"], "of its service");
    assert_refused(&["http.routers.web.service=other@file"], "not a service of this file");
    let shadowed = "http.routers.api.rule=Host(`a.example`) && PathPrefix(`/api`)";
    assert_refused(&[shadowed, "http.routers.web.priority=1000"], "higher priority");
    let exact = "http.routers.api.rule=Host(`a.example`) && Path(`/`)";
    assert_refused(&[exact, "http.routers.web.priority=1000"], "higher priority");
    assert_refused(
        &["http.routers.lan.rule=Host(`a.example`) && ClientIP(`10.0.0.0/8`)"],
        "with other settings",
    );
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

/// Converts a router with middlewares, whose labels are given without `http.middlewares.`.
fn with_middlewares(used: &str, definitions: &[&str]) -> Imported {
    let mut labels = vec![PORT.to_owned(), RULE.to_owned(), format!("http.routers.web.middlewares={used}")];
    labels.extend(definitions.iter().map(|it| format!("http.middlewares.{it}")));
    convert(&Vec::from_iter(labels.iter().map(String::as_str)), "")
}

fn headers(headers: &std::collections::BTreeMap<String, String>) -> Vec<String> {
    headers.iter().map(|(name, value)| format!("{name}: {value}")).collect()
}

#[test]
fn headers_follow_the_order_of_the_middlewares() {
    let definitions = [
        "m.headers.stsSeconds=60",
        "m.headers.stsPreload=true",
        "m.headers.browserXssFilter=true",
        "m.headers.customBrowserXSSValue=0",
        "m.headers.customResponseHeaders.Server=",
        "m.headers.customRequestHeaders.X-Team=first",
        "n.headers.customRequestHeaders.X-Team=last",
        "n.headers.customResponseHeaders.Server=inner",
        "n.headers.frameDeny=true",
        "n.headers.contentTypeNosniff=false",
    ];
    let route = group(with_middlewares("m,n", &definitions)).routes.remove(0);

    assert_eq!(headers(&route.request_headers), ["x-team: last"]);
    assert_eq!(
        headers(&route.response_headers),
        [
            "server: ",
            "strict-transport-security: max-age=60; preload",
            "x-frame-options: DENY",
            "x-xss-protection: 0"
        ]
    );
}

#[test]
fn compression_buffering_and_redirects_become_route_keys() {
    let definitions = [
        "m.compress=true",
        "n.buffering.maxRequestBodyBytes=2000",
        "o.redirectregex.regex=^https://([^/]+)/$$",
        "o.redirectregex.replacement=https://$${1}/lists",
        "o.redirectregex.permanent=true",
    ];
    let route = group(with_middlewares("m,n,o", &definitions)).routes.remove(0);

    assert_eq!((route.compress, route.buffer, route.max_body), (true, true, Some(2000)));
    let rule = &route.redirect_rules[0];
    assert_eq!((&*rule.from, &*rule.to, rule.permanent), ("^https://([^/]+)/$", "https://${1}/lists", true));

    let unlimited = group(with_middlewares("m", &["m.buffering.memRequestBodyBytes=1"])).routes.remove(0);
    assert_eq!(unlimited.body_limit(), None);
}

#[test]
fn forward_auth_must_see_the_original_request() {
    let definitions = [
        "m.forwardauth.address=http://auth:9091/verify",
        "m.forwardauth.authResponseHeaders=Remote-User, Remote-Name",
        "n.headers.customRequestHeaders.X-Role=admin",
    ];
    let auth = group(with_middlewares("m,n", &definitions)).routes.remove(0).forward_auth.expect("is set");

    assert_eq!(
        (&*auth.url, auth.headers.join(" ")),
        ("http://auth:9091/verify", "remote-user remote-name".into())
    );
    assert!(with_middlewares("n,m", &definitions).jobs.is_err());
}

#[test]
fn service_options_become_route_keys() {
    let options = ["sticky.cookie.name=id", "server.scheme=https"]
        .map(|it| format!("http.services.web.loadbalancer.{it}"));
    let route = routes(&[&options[0], &options[1]]).remove(0);

    assert!(route.sticky && route.backend_tls);
}

#[test]
fn excluded_path_is_closed_unless_another_router_serves_it() {
    let clients = |labels: &[&str]| {
        Vec::from_iter(routes(labels).iter().map(|route| format!("{} {:?}", route.name(), route.allow_ips)))
    };
    let public = "http.routers.web.rule=Host(`a.x`) && !(Path(`/metrics`) || PathPrefix(`/admin`))";
    let office = "http.routers.lan.rule=Host(`a.x`) && PathPrefix(`/admin`) && ClientIP(`10.0.0.0/8`, `::1`)";

    assert_eq!(clients(&[public]), ["a.x []", "a.x/metrics$ [0.0.0.0/32]", "a.x/admin [0.0.0.0/32]"]);
    assert_eq!(
        clients(&[public, office]),
        ["a.x/admin [10.0.0.0/8, ::1/128]", "a.x []", "a.x/metrics$ [0.0.0.0/32]"]
    );
    assert_eq!(
        clients(&["http.routers.web.rule=Host(`a.x`) && !Path(`/`)"]),
        ["a.x []", "a.x/$ [0.0.0.0/32]"]
    );
    assert_eq!(clients(&["http.routers.web.service=noop@internal"]), ["a.example [0.0.0.0/32]"]);
}

#[test]
fn tcp_router_needs_a_port_and_keeps_its_allow_list() {
    let router = [
        "tcp.routers.ssh.rule=HostSNI(`*`)",
        "tcp.routers.ssh.middlewares=office",
        "tcp.middlewares.office.ipallowlist.sourcerange=10.0.0.0/8",
        "tcp.services.ssh.loadbalancer.server.port=22",
        "tcp.routers.ssh.entrypoints=2222",
    ];
    let route = routes(&router).remove(1);
    assert_eq!((route.tcp, route.port.as_deref(), route.allow_ips.len()), (Some(2222), Some("web-22"), 1));

    for (label, expected) in [
        ("tcp.routers.ssh.entrypoints=ssh", "`entrypoints=2222`"),
        ("tcp.routers.ssh.rule=HostSNI(`a.x`)", "by its host name"),
        ("tcp.routers.ssh.tls=true", "`tls`"),
        ("tcp.routers.ssh.middlewares=other@file", "`other@file`"),
        ("udp.routers.dns.entrypoints=53", "UDP"),
    ] {
        assert_refused(&[&router[..], &[label]].concat(), expected);
    }
}

#[test]
fn entry_point_of_the_file_is_public_only_if_its_port_is() {
    let labels = [PORT, RULE, "http.routers.web.entrypoints=edge"];
    let traefik = |port| format!("command: '--entryPoints.edge.address=:8443', ports: ['{port}:8443']");

    assert_eq!(group(convert(&labels, &traefik("443"))).routes[0].tls, RouteTls::Auto);
    assert!(convert(&labels, &traefik("10.0.0.1:443")).jobs.is_err());
}

#[test]
fn labels_of_the_first_version_keep_their_protections() {
    let labels = [
        "api.port=81",
        "api.frontend.rule=Host:a.x;PathPrefixStrip:/api",
        "api.frontend.auth.basic.users=ann:hash",
        "frontend.whiteList.sourceRange=10.0.0.0/8",
        "port=80",
        "frontend.rule=Host:a.x",
        "frontend.passHostHeader=true",
        "www.backend.loadbalancer.stickiness=true",
        "scope.public=true",
    ];
    let routes = group(convert(&labels, "")).routes;
    let [api, site] = &routes[..] else { panic!("{routes:?}") };

    assert!(
        api.strip_prefix && api.basic_auth.is_some() && api.allow_ips.len() == 1 && !api.sticky,
        "{api:?}"
    );
    assert_eq!(api.port.as_deref(), Some("web-81"));
    assert!(site.sticky && site.basic_auth.is_none() && site.allow_ips == api.allow_ips, "{site:?}");
    assert_eq!((site.name().as_str(), site.port.as_deref()), ("a.x", Some("web-80")));
}

#[test]
fn router_that_traefik_hides_does_not_become_public() {
    let hidden = "command: --providers.swarm.exposedByDefault=false";
    assert_eq!(group(convert(&[PORT, RULE], hidden)).routes, []);
    assert_eq!(group(convert(&[PORT, RULE, "enable=true"], hidden)).routes.len(), 1);

    for flag in ["--entrypoints.web.http.tls.options=mtls@file", "--entrypoints.web.address=:8081"] {
        let converted =
            convert(&[PORT, RULE, "http.routers.web.entrypoints=web"], &format!("command: '{flag}'"));
        assert!(converted.jobs.is_err(), "{flag}");
    }
    assert_refused(&["frontend.rule=Host:a.example"], "for Traefik 1 and for a later version");
    assert_refused(
        &["http.routers.web.rule=Host(`a.x`) && PathPrefix(`/api`) && !PathPrefix(`/ap`)"],
        "its rule",
    );
}

#[test]
fn differences_in_access_and_availability_are_risks() {
    let risks = |labels: &[&str], flag: &str| {
        let notes = convert(labels, &format!("command: '{flag}'")).notes;
        String::from_iter(notes.into_iter().filter(|note| note.is_risk).map(|note| note.text))
    };
    let secure = [PORT, RULE, "enable=true", "http.routers.web.tls=true"];
    assert_eq!(risks(&secure, "--entrypoints.web.http.redirections.entrypoint.to=websecure"), "");
    assert!(risks(&[PORT, RULE], "x").contains("`traefik.enable`"));
    assert!(risks(&["enable=true"], "x").contains("gets no route"));

    for (label, flag, expected) in [
        ("enable=true", "--providers.swarm.constraints=Label(a)", "constraints are ignored"),
        (
            "http.routers.web.tls=false",
            "--entrypoints.web.http.redirections.entrypoint.to=s",
            "without encryption",
        ),
        ("http.routers.web.entrypoints=websecure,federation", "x", "`federation` is left out"),
        ("http.routers.web.tls.domains[0].sans=*.example", "x", "DNS challenge"),
        ("http.routers.open.rule=Host(`a.example`) && PathPrefix(`/pub/`)", "x", "without a final slash"),
        ("tags=non-public", "x", "needs `ipallowlist`"),
    ] {
        let found = risks(&[&secure[..], &[label]].concat(), flag);
        assert!(found.contains(expected), "{label}: {found}");
    }
}
