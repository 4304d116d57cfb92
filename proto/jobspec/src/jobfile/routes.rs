//! The `routes` of a group.

use std::collections::BTreeMap;

use ipnet::IpNet;
use proto::model::route::parse_network;
use proto::model::{ForwardAuth, RedirectRule, Route, RouteTls};

use super::emit::YamlWriter;
use super::keys::Shape::{Name, Section, Text};
use super::keys::{Level, keys, keywords};
use super::syntax::{
    Syntax, boolean, duration, integer, name, section, sections, size, strings, text, text_map,
};
use super::table::{Table, list, one_or_many};
use crate::yaml::{Node, Reader, Value};

keys!(ROUTE_KEYS: Level::Route => Route {
    host: text().normalized(normalize_host).omit_default(), "The domain name, or a wildcard such as `*.example.com`";
    tcp: integer(1..=65_535).optional(), "Instead of `host`, a TCP port that every ingress node forwards to the group";
    path: text(), "The path prefix, in whole segments (default: `/`)";
    exact: boolean(), "Match only `path` itself, and nothing below it";
    port: name().optional(), "The group's port that gets the requests (default: the only TCP port, or `http`)";
    strip_prefix: boolean(), "Remove `path` from the forwarded request";
    redirect(manual): Text.or(Section(Level::Redirect).list()),
        "A URL to which all requests are redirected with their path and query, or a list of patterns";
    allow_ips: Syntax::custom(Text.list(), networks, render_networks).omit_default(),
        "The client addresses and networks that may use the route (default: all)";
    basic_auth: text().with_shape(Name).optional(), "The name of a secret with one `USER:PASSWORD` per line";
    forward_auth: section(&FORWARD_AUTH_KEYS, ForwardAuth::default).optional(),
        "A service that must approve each request";
    tls: Syntax::new(keywords(&["auto", "none"]).or(Section(Level::Tls)), tls, render_tls),
        "`auto` orders a certificate (the default), `none` serves plain HTTP, and a mapping names two secrets";
    backend_tls: boolean(), "Connect to the copies with HTTPS, without verifying their certificates";
    timeout: duration().optional(), "The time for the header of a response, after which the client gets a 504 (default: 60s)";
    sticky: boolean(), "Keep each client on one copy, with a cookie";
    request_headers: headers(), "Headers to set in the forwarded request; an empty value removes the header";
    response_headers: headers(), "Headers to set in the response; an empty value removes the header";
    compress: boolean(), "Compress text responses with gzip";
    max_body: size().optional(), "The largest request body (default: no limit, or 100MiB with `buffer`)";
    buffer: boolean(), "Read the whole body of a request before a copy gets it";
});

keys!(REDIRECT_KEYS: Level::Redirect => RedirectRule {
    from: text().required("the redirect has no `from`", REDIRECT_HINT), "A regular expression to find in the URL";
    to: text().required("the redirect has no `to`", REDIRECT_HINT), "The text that replaces the match; `$1` is a group";
    permanent: boolean(), "Answer with 301 or 308 instead of 302 or 307";
});

keys!(FORWARD_AUTH_KEYS: Level::ForwardAuth => ForwardAuth {
    url: text().required("`forward_auth` has no `url`", FORWARD_AUTH_HINT),
        "The service that decides, such as `http://auth:9091/verify`";
    headers: strings(FORWARD_AUTH_HINT).normalized(lowercase).omit_default(),
        "The headers of an approval that the application gets";
});

keys!(TLS_KEYS: Level::Tls => () {
    certificate(manual): Name, "The name of the secret with the certificate chain in PEM";
    key(manual): Name, "The name of the secret with the private key in PEM";
});

const TCP_KEYS: [&str; 3] = ["tcp", "port", "allow_ips"];

const HINT: &str = "write `routes: [shop.example.com]` or `routes: [{host: shop.example.com, path: /api}]`";
const TLS_HINT: &str = "write `tls: {certificate: SECRET, key: SECRET}`";
const REDIRECT_HINT: &str =
    "write `redirect: https://example.com` or `redirect: [{from: /old/(.*), to: /new/$1}]`";
const FORWARD_AUTH_HINT: &str =
    "write `forward_auth: {url: http://auth:9091/verify, headers: [Remote-User]}`";

pub(super) fn routes() -> Syntax<Vec<Route>> {
    let decode = |reader: &mut Reader<'_>, node: &Node| list(reader, node, "routes", HINT, route);
    Syntax::custom(Text.or(Section(Level::Route)).list(), decode, render_routes).omit_default()
}

fn route(reader: &mut Reader<'_>, node: &Node) -> Option<Route> {
    match &node.value {
        Value::Text { text, .. } => Some(Route::new(normalize_host(text.clone()))),
        Value::Map(_) => Some(route_with_keys(reader, node)),
        _ => reader.expected(node, "routes", "a host or a mapping", HINT),
    }
}

fn route_with_keys(reader: &mut Reader<'_>, node: &Node) -> Route {
    let table = Table::read(reader, node, &[Level::Route], "a route");
    let is_tcp = table.get("tcp").is_some();
    if is_tcp {
        let http_keys = ROUTE_KEYS.keys.iter().map(|key| key.name).filter(|key| !TCP_KEYS.contains(key));
        for key in http_keys.filter(|key| table.get(key).is_some()) {
            let hint = "a route with `tcp` accepts only `port` and `allow_ips`";
            reader.error(table.key_at(key), format!("`{key}` does not apply to a TCP route"), hint);
        }
    } else {
        table.require(reader, "host", "the route has no `host`", HINT);
    }

    let mut route =
        ROUTE_KEYS.decode(reader, &table, if is_tcp { Route::new_tcp(0) } else { Route::new("") });
    if table.get("redirect").is_some_and(|node| matches!(node.value, Value::List(_))) {
        redirect_rules().decode(reader, &table, "redirect", &mut route.redirect_rules);
    } else {
        route.redirect = table.text(reader, "redirect");
    }
    if !route.exact {
        route.path = normalize_path(route.path);
    }
    route
}

fn redirect_rules() -> Syntax<Vec<RedirectRule>> {
    sections(&REDIRECT_KEYS, REDIRECT_HINT, RedirectRule::default).omit_default()
}

fn headers() -> Syntax<BTreeMap<String, String>> {
    let lowercase_names = |headers: BTreeMap<String, String>| {
        headers.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect()
    };
    text_map("write a mapping such as `{X-Frame-Options: DENY}`").normalized(lowercase_names).omit_default()
}

fn lowercase(names: Vec<String>) -> Vec<String> {
    names.iter().map(|name| name.to_ascii_lowercase()).collect()
}

fn normalize_host(host: String) -> String {
    host.strip_suffix('.').unwrap_or(&host).to_ascii_lowercase()
}

fn normalize_path(path: String) -> String {
    path.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(&path).to_owned()
}

fn networks(reader: &mut Reader<'_>, node: &Node) -> Vec<IpNet> {
    // An empty list looks as if it allowed nobody, but would allow everybody.
    if matches!(&node.value, Value::List(items) if items.is_empty()) || node.is_null() {
        let hint = "list a network, or remove the key to allow all clients";
        reader.error(node.at, "`allow_ips` is empty", hint);
    }
    one_or_many(reader, node, |reader, item| {
        let expected = "an address or a network such as `10.0.0.0/8`";
        parse_network(reader.text(item, "allow_ips")?)
            .or_else(|| reader.expected(item, "allow_ips", expected, ""))
    })
}

fn tls(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<RouteTls> {
    match &node.value {
        Value::Text { text, .. } if text == "auto" => Some(RouteTls::Auto),
        Value::Text { text, .. } if text == "none" => Some(RouteTls::None),
        Value::Map(_) => {
            let table = Table::read(reader, node, &[Level::Tls], key);
            let [certificate, key] = ["certificate", "key"].map(|key| {
                table.require(reader, key, &format!("`tls` has no `{key}`"), TLS_HINT)?;
                table.text(reader, key)
            });
            Some(RouteTls::Secrets { certificate: certificate?, key: key? })
        }
        _ => reader.expected(node, key, "`auto`, `none` or a mapping", TLS_HINT),
    }
}

fn render_routes(out: &mut YamlWriter, key: &str, routes: &[Route]) {
    out.list_of(key, routes, |out, route| match out.should_write(*route != Route::new(&route.host)) {
        true => out.nested_item(|out| render_route(out, route)),
        false => out.item(&route.host),
    });
}

fn render_route(out: &mut YamlWriter, route: &Route) {
    let default = Route::new("");
    if route.tcp.is_some() {
        return ROUTE_KEYS.print_keys(out, &TCP_KEYS, route, &default);
    }

    ROUTE_KEYS.print(out, route, &default);
    redirect_rules().print(out, "redirect", &route.redirect_rules, &default.redirect_rules);
    if let Some(url) = &route.redirect {
        out.text("redirect", url);
    }
}

fn render_networks(out: &mut YamlWriter, key: &str, networks: &[IpNet]) {
    out.list(key, &networks.iter().map(IpNet::to_string).collect::<Vec<_>>());
}

fn render_tls(out: &mut YamlWriter, key: &str, tls: &RouteTls) {
    match tls {
        RouteTls::Auto => out.yaml(key, "auto"),
        RouteTls::None => out.yaml(key, "none"),
        RouteTls::Secrets { certificate, key: private_key } => out.nested(key, |out| {
            out.text("certificate", certificate);
            out.text("key", private_key);
        }),
    }
}
