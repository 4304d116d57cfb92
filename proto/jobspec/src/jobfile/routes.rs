//! The `routes` of a group.

use ipnet::IpNet;
use proto::model::route::parse_network;
use proto::model::{Route, RouteTls};

use super::emit::YamlWriter;
use super::keys::Shape::{Name, Section, Text};
use super::keys::{Level, keys, keywords};
use super::syntax::{Syntax, boolean, duration, name, text};
use super::table::{Table, list, one_or_many};
use crate::yaml::{Node, Reader, Value};

keys!(ROUTE_KEYS: Level::Route => Route {
    host: text().normalized(normalize_host).required("the route has no `host`", HINT),
        "The domain name, or a wildcard such as `*.example.com`";
    path: text().normalized(normalize_path), "The path prefix, in whole segments (default: `/`)";
    port: name().optional(), "The group's port that gets the requests (default: the only TCP port, or `http`)";
    strip_prefix: boolean(), "Remove `path` from the forwarded request";
    redirect: text().optional(), "Redirect to this URL instead of forwarding, and keep the path and the query";
    allow_ips: Syntax::custom(Text.list(), networks, render_networks).omit_default(),
        "The client addresses and networks that may use the route (default: all)";
    basic_auth: text().with_shape(Name).optional(), "The name of a secret with one `USER:PASSWORD` per line";
    tls: Syntax::new(keywords(&["auto", "none"]).or(Section(Level::Tls)), tls, render_tls),
        "`auto` orders a certificate (the default), `none` serves plain HTTP, and a mapping names two secrets";
    timeout: duration().optional(), "The time for the header of a response, after which the client gets a 504 (default: 60s)";
});

keys!(TLS_KEYS: Level::Tls => () {
    certificate(manual): Name, "The name of the secret with the certificate chain in PEM";
    key(manual): Name, "The name of the secret with the private key in PEM";
});

const HINT: &str = "write `routes: [shop.example.com]` or `routes: [{host: shop.example.com, path: /api}]`";
const TLS_HINT: &str = "write `tls: {certificate: SECRET, key: SECRET}`";

pub(super) fn routes() -> Syntax<Vec<Route>> {
    let decode = |reader: &mut Reader<'_>, node: &Node| list(reader, node, "routes", HINT, route);
    Syntax::custom(Text.or(Section(Level::Route)).list(), decode, render_routes).omit_default()
}

fn route(reader: &mut Reader<'_>, node: &Node) -> Option<Route> {
    match &node.value {
        Value::Text { text, .. } => Some(Route::new(normalize_host(text.clone()))),
        Value::Map(_) => Some(ROUTE_KEYS.decode_node(reader, node, "a route", Route::new(""))),
        _ => reader.expected(node, "routes", "a host or a mapping", HINT),
    }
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
        true => out.nested_item(|out| ROUTE_KEYS.print(out, route, &Route::new(""))),
        false => out.item(&route.host),
    });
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
