//! Rewrites the labels of Traefik 1 as those of its later versions.

use std::collections::{BTreeMap, BTreeSet};

use crate::compose::value::Span;

/// The name of the router and the service of the labels without a segment.
pub(super) const DEFAULT_SEGMENT: &str = "frontend";

/// Returns whether a key belongs to Traefik 1 and names no segment.
fn is_own(key: &str) -> bool {
    matches!(key.split('.').next(), Some("frontend" | "backend" | "port" | "protocol"))
}

/// If there are segments, moves the labels without a segment into each of them. In Traefik 1, these labels are the
/// defaults of the segments, and may protect them.
pub(super) fn apply_defaults(labels: &mut BTreeMap<String, (Span, String)>) {
    let split = labels.keys().filter(|key| !is_own(key)).filter_map(|key| key.split_once('.'));
    let segments: BTreeSet<String> =
        split.filter(|(_, rest)| is_own(rest)).map(|(segment, _)| segment.to_owned()).collect();
    if segments.is_empty() {
        return;
    }

    let (defaults, others): (BTreeMap<_, _>, _) =
        std::mem::take(labels).into_iter().partition(|(key, _)| is_own(key));
    *labels = others;
    for segment in segments {
        for (key, label) in &defaults {
            labels.entry(format!("{segment}.{key}")).or_insert_with(|| label.clone());
        }
    }
}

/// Returns the current labels for one of Traefik 1, or `None` if it is no such label or has no translation. Keys are in
/// lowercase and have no `traefik.`.
///
/// Each segment, as in `traefik.SEGMENT.frontend.rule`, has one router and one service. Its middlewares are added to the
/// router through the key `middlewares`, whose values the caller joins.
pub(super) fn upgrade(key: &str, value: &str) -> Option<Vec<(String, String)>> {
    let (name, key) = if is_own(key) { (DEFAULT_SEGMENT, key) } else { key.split_once('.')? };

    let router = |option: &str, value: &str| (format!("http.routers.{name}.{option}"), value.to_owned());
    let service = |option: &str| (format!("http.services.{name}.loadbalancer.{option}"), value.to_owned());
    let middleware = |kind: &str, option: &str, value: &str| {
        let definition = (format!("http.middlewares.{name}-{kind}.{option}"), value.to_owned());
        vec![definition, router("middlewares", &format!("{name}-{kind}"))]
    };

    Some(match key {
        "frontend.rule" => {
            let mut labels = vec![router("rule", &upgrade_rule(value))];
            let stripped =
                value.split(';').find_map(|matcher| matcher.trim().strip_prefix("PathPrefixStrip:"));
            labels
                .extend(stripped.into_iter().flat_map(|it| middleware("strip", "stripprefix.prefixes", it)));
            labels
        }
        "frontend.entrypoints" => vec![router("entrypoints", value)],
        "frontend.priority" => vec![router("priority", value)],
        "frontend.redirect.entrypoint" if value == "https" => vec![router("tls", "true")],
        "frontend.redirect.regex" | "frontend.redirect.replacement" => {
            middleware("redirect", &key.replace("frontend.redirect", "redirectregex"), value)
        }
        "frontend.auth.basic" | "frontend.auth.basic.users" => middleware("users", "basicauth.users", value),
        "frontend.auth.basic.usersfile" => middleware("users", "basicauth.usersfile", value),
        "frontend.whitelist.sourcerange" | "frontend.whitelistsourcerange" => {
            middleware("clients", "ipallowlist.sourcerange", value)
        }
        "frontend.redirect.permanent" => {
            vec![(format!("http.middlewares.{name}-redirect.redirectregex.permanent"), value.to_owned())]
        }
        "frontend.passhostheader" => vec![service("passhostheader")],
        "port" => vec![service("server.port")],
        "protocol" if value == "ws" => Vec::new(),
        "protocol" => vec![service("server.scheme")],
        "backend.loadbalancer.sticky" | "backend.loadbalancer.stickiness" => vec![service("sticky.cookie")],
        "backend.loadbalancer.stickiness.cookiename" => vec![service("sticky.cookie.name")],
        // These choose a name, and the way in which Traefik finds and balances the replicas.
        "backend" | "backend.loadbalancer.swarm" | "backend.loadbalancer.method" => Vec::new(),
        _ if key.starts_with("backend.healthcheck.") => vec![service(key.strip_prefix("backend.")?)],
        _ => {
            let option = key.strip_prefix("frontend.headers.")?;
            match option {
                "customrequestheaders" | "customresponseheaders" | "sslproxyheaders" => {
                    let headers = value.split("||").map(|header| header.split_once(':'));
                    let label = |(header, text): (&str, &str)| {
                        let option = format!("headers.{option}.{}", header.trim().to_ascii_lowercase());
                        middleware("headers", &option, text.trim())
                    };
                    headers.collect::<Option<Vec<_>>>()?.into_iter().flat_map(label).collect()
                }
                _ => middleware("headers", &format!("headers.{option}"), value),
            }
        }
    })
}

/// Converts a rule such as `Host:a,b;PathPrefix:/api`.
fn upgrade_rule(rule: &str) -> String {
    let matcher = |text: &str| {
        let (name, arguments) = text.split_once(':').unwrap_or((text, ""));
        let name = if name == "PathPrefixStrip" { "PathPrefix" } else { name };
        format!("{name}(`{}`)", arguments.replace(',', "`, `"))
    };
    rule.replace(' ', "").split_terminator(';').map(matcher).collect::<Vec<_>>().join(" && ")
}
