//! Translates the options of Traefik's `headers` middleware.

use proto::model::{Route, RouteTls};

use super::labels::{Object, is_true};
use crate::compose::project::Project;

/// The options whose value is that of a response header.
const VALUES: [(&str, &str); 8] = [
    ("customframeoptionsvalue", "x-frame-options"),
    ("custombrowserxssvalue", "x-xss-protection"),
    ("contentsecuritypolicy", "content-security-policy"),
    ("contentsecuritypolicyreportonly", "content-security-policy-report-only"),
    ("referrerpolicy", "referrer-policy"),
    ("permissionspolicy", "permissions-policy"),
    ("featurepolicy", "feature-policy"),
    ("publickey", "public-key-pins"),
];

/// The Boolean options that add a fixed response header. An option in [`VALUES`] overrides them.
const FLAGS: [(&str, &str, &str); 4] = [
    ("framedeny", "x-frame-options", "DENY"),
    ("contenttypenosniff", "x-content-type-options", "nosniff"),
    ("browserxssfilter", "x-xss-protection", "1; mode=block"),
    ("accesscontrolallowcredentials", "access-control-allow-credentials", "true"),
];

const CORS: [(&str, &str); 5] = [
    ("accesscontrolalloworiginlist", "access-control-allow-origin"),
    ("accesscontrolallowmethods", "access-control-allow-methods"),
    ("accesscontrolallowheaders", "access-control-allow-headers"),
    ("accesscontrolexposeheaders", "access-control-expose-headers"),
    ("accesscontrolmaxage", "access-control-max-age"),
];

/// Applies one option, given without `headers.`. Returns `None` if it has no translation.
pub(super) fn apply(
    project: &mut Project<'_>,
    middleware: &Object,
    option: &str,
    route: &mut Route,
) -> Option<()> {
    let get = |option: &str| middleware.get(&format!("headers.{option}")).unwrap_or_default();
    let (value, has_tls) = (get(option), route.tls != RouteTls::None);

    if let Some(name) = option.strip_prefix("customrequestheaders.") {
        return set_request_header(route, name, value);
    }

    if let Some(name) = option.strip_prefix("customresponseheaders.") {
        set_response_header(route, name, value);
    } else if let Some((_, name)) = VALUES.iter().find(|(known, _)| *known == option) {
        // Traefik applies the custom headers of a middleware last.
        if !value.is_empty() && middleware.get(&format!("headers.customresponseheaders.{name}")).is_none() {
            set_response_header(route, name, value);
        }
    } else if let Some((_, name, fixed)) = FLAGS.iter().find(|(known, ..)| *known == option) {
        let is_overridden = VALUES.iter().any(|(custom, header)| header == name && !get(custom).is_empty());
        if is_true(value) && !is_overridden {
            set_response_header(route, name, fixed);
        }
    } else if let Some((_, name)) = CORS.iter().find(|(known, _)| *known == option) {
        // For a list of origins, the header depends on the request.
        if option == "accesscontrolalloworiginlist" && value.contains(',') {
            return None;
        }
        let text = "the CORS headers are added to every response, but the service itself must answer `OPTIONS` requests";
        project.risk(middleware.at, text);
        set_response_header(route, name, value);
    } else {
        match option {
            "stsseconds" => set_strict_transport_security(middleware, value.parse().ok()?, route),
            "addvaryheader" if is_true(value) => {
                project.note(
                    middleware.at,
                    "`addVaryHeader` is not needed: the headers do not depend on the origin",
                );
            }
            // These only change the effect of other options.
            "stsincludesubdomains"
            | "stspreload"
            | "forcestsheader"
            | "hostsproxyheaders"
            | "addvaryheader" => {}
            "ssltemporaryredirect" | "sslredirect" | "sslforcehost" | "isdevelopment" if !is_true(value) => {}
            _ if option.starts_with("sslproxyheaders.") => {}
            // The ingress redirects to HTTPS on the same host.
            "sslredirect" | "ssltemporaryredirect" if has_tls => {}
            "sslhost" if has_tls && value.eq_ignore_ascii_case(&route.host) => {}
            "sslhost" if has_tls && !is_true(get("sslforcehost")) => {
                project.note(
                    middleware.at,
                    "`sslHost` is ignored: the ingress redirects to HTTPS on the same host",
                );
            }
            "sslforcehost" if has_tls => {}
            "allowedhosts" if value.split(',').any(|host| host.trim().eq_ignore_ascii_case(&route.host)) => {}
            _ => return None,
        }
    }
    Some(())
}

fn set_request_header(route: &mut Route, name: &str, value: &str) -> Option<()> {
    let is_default = match name {
        "x-forwarded-proto" => value == "https" && route.tls != RouteTls::None,
        // The ingress upgrades a connection whenever the client asks for it.
        "connection" => value.to_ascii_lowercase().contains("upgrade"),
        "upgrade" => value.eq_ignore_ascii_case("websocket"),
        _ => false,
    };

    if is_default {
        route.request_headers.remove(name);
    } else if name == "host" && value.is_empty() {
        return None;
    } else {
        let value = if name == "host" { value.to_ascii_lowercase() } else { value.to_owned() };
        route.request_headers.insert(name.to_owned(), value);
    }
    Some(())
}

/// A response passes the middlewares in reverse, so the first one that sets a header decides.
fn set_response_header(route: &mut Route, name: &str, value: &str) {
    // A policy is often written on several lines.
    let value = value.lines().map(str::trim).collect::<Vec<_>>().join(" ");
    route.response_headers.entry(name.to_owned()).or_insert(value);
}

fn set_strict_transport_security(middleware: &Object, seconds: u64, route: &mut Route) {
    let is_set = |option| middleware.get(option).is_some_and(is_true);
    let is_behind_tls = middleware.options.keys().any(|it| it.starts_with("headers.sslproxyheaders."));
    let applies = route.tls != RouteTls::None || is_behind_tls || is_set("headers.forcestsheader");
    if seconds == 0 || !applies {
        return;
    }

    let mut value = format!("max-age={seconds}");
    if is_set("headers.stsincludesubdomains") {
        value += "; includeSubDomains";
    }
    if is_set("headers.stspreload") {
        value += "; preload";
    }
    set_response_header(route, "strict-transport-security", &value);
}
