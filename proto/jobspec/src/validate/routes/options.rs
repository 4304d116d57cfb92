//! Rules for the keys with which an HTTP route changes its requests and responses.

use std::collections::BTreeMap;

use proto::model::route::is_host_name;
use proto::model::{ForwardAuth, RedirectRule, Route};
use proto::units::show_size;

use super::URL_BYTES;
use crate::validate::report::{Path, Report};
use crate::yaml::quote;

const HEADERS_PER_ROUTE: usize = 50;
const HEADER_BYTES: usize = 8 << 10;
const REDIRECTS_PER_ROUTE: usize = 50;

/// The ingress writes these headers itself, because they decide where a message ends.
const FRAMING_HEADERS: [&str; 7] =
    ["connection", "content-length", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

pub(super) fn check(report: &mut Report, at: Path<'_>, route: &Route, parses: bool) {
    check_headers(report, at.key("request_headers"), &route.request_headers);
    check_headers(report, at.key("response_headers"), &route.response_headers);
    if let Some(host) = route.request_headers.get("host")
        && !is_host_name(host.split(':').next().unwrap_or_default())
    {
        report.expected(at.key("request_headers").key("host"), host, "a host name in lowercase");
    }
    report.list(at.key("redirect"), &route.redirect_rules, REDIRECTS_PER_ROUTE, |report, at, rule| {
        check_redirect_rule(report, at, rule, parses);
    });
    if let Some(auth) = &route.forward_auth {
        check_forward_auth(report, at.key("forward_auth"), auth);
    }

    if route.buffer && route.max_body.is_some_and(|bytes| bytes > Route::MAX_BUFFERED_BODY) {
        let message = format!("with `buffer`, `max_body` is at most {}", show_size(Route::MAX_BUFFERED_BODY));
        report
            .add(at.key("max_body"), message)
            .hint("give the path of large uploads a route without `buffer`");
    }

    if route.redirect.is_none() {
        return;
    }
    for (key, is_set) in [
        ("redirect", !route.redirect_rules.is_empty()),
        ("timeout", route.timeout.is_some()),
        ("backend_tls", route.backend_tls),
        ("sticky", route.sticky),
        ("request_headers", !route.request_headers.is_empty()),
        ("compress", route.compress),
        ("max_body", route.max_body.is_some()),
        ("buffer", route.buffer),
    ] {
        if is_set {
            let message = format!("`{key}` has no effect with `redirect`");
            report.add(at.key(key), message).hint("remove the key").at_key();
        }
    }
}

fn check_headers(report: &mut Report, at: Path<'_>, headers: &BTreeMap<String, String>) {
    if !report.entries(at, headers.len(), HEADERS_PER_ROUTE) {
        return;
    }

    for (name, value) in headers {
        check_header_name(report, at.key(name), name);
        if value.len() > HEADER_BYTES || !value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
            report.expected(at.key(name), value, "one line of ASCII text, up to 8KiB");
        }
    }
}

fn check_header_name(report: &mut Report, at: Path<'_>, name: &str) {
    let is_token = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    if !(1..=URL_BYTES).contains(&name.len()) || !name.bytes().all(is_token) {
        report.add(at, format!("{} is not the name of a header", quote(name)));
    } else if FRAMING_HEADERS.contains(&name) {
        let hint = "remove it; the ingress handles connections and WebSocket by itself";
        report.add(at, format!("a route cannot change the header `{name}`")).hint(hint);
    }
}

fn check_redirect_rule(report: &mut Report, at: Path<'_>, rule: &RedirectRule, parses: bool) {
    if rule.to.len() > URL_BYTES || !rule.to.bytes().all(|byte| byte.is_ascii_graphic()) {
        report.expected(at.key("to"), &rule.to, "a URL or a part of one, without spaces");
    }
    if !(1..=URL_BYTES).contains(&rule.from.len()) {
        report.expected(at.key("from"), &rule.from, "a regular expression of up to 1024 characters");
        return;
    }
    if !parses {
        return;
    }

    match rule.pattern() {
        Err(error) => {
            let cause = error.to_string();
            let cause = cause.lines().last().unwrap_or_default().trim_start_matches("error: ");
            report.add(at.key("from"), format!("{} is not a regular expression: {cause}", quote(&rule.from)));
        }
        Ok(pattern) => {
            let exists = |group: &str| match group.parse::<usize>() {
                Ok(number) => number < pattern.captures_len(),
                Err(_) => pattern.capture_names().any(|name| name == Some(group)),
            };
            // An unknown group would silently be replaced with nothing.
            if let Some(group) = group_references(&rule.to).into_iter().find(|group| !exists(group)) {
                let hint = "before a letter, write a group as `${1}`";
                report.add(at.key("to"), format!("the pattern has no group {}", quote(&group))).hint(hint);
            }
        }
    }
}

/// Returns the names after each `$` of a replacement, as the `regex` crate reads them.
fn group_references(replacement: &str) -> Vec<String> {
    let is_in_name = |c: &char| c.is_ascii_alphanumeric() || *c == '_';
    let unescaped = replacement.replace("$$", "");
    let names =
        unescaped.split('$').skip(1).map(|rest| rest.trim_start_matches('{').chars().take_while(is_in_name));
    names.map(String::from_iter).filter(|name| !name.is_empty()).collect()
}

fn check_forward_auth(report: &mut Report, at: Path<'_>, auth: &ForwardAuth) {
    if auth.url.len() > URL_BYTES || auth.endpoint().is_none() {
        let hint =
            "name a service of this cluster, as the job's tasks would; the ingress connects to no other host";
        report.expected(at.key("url"), &auth.url, "a URL such as `http://auth:9091/verify`").hint(hint);
    }
    report.list(at.key("headers"), &auth.headers, HEADERS_PER_ROUTE, |report, at, name| {
        check_header_name(report, at, name);
    });
}
