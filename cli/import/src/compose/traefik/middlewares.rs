//! Translates Traefik middlewares to the settings of a route.

use jobspec::yaml::quote;
use proto::model::route::parse_network;
use proto::model::{ForwardAuth, RedirectRule, Route, RouteTls};

use super::headers;
use super::labels::{Object, Objects, is_true, local_name};
use super::refusal::Refusal;
use crate::compose::project::Project;

/// Ends a cycle of chains.
const MAX_MIDDLEWARES: usize = 100;

/// Applies the middlewares of a router in their order. Fails if an option that may protect the service or change its
/// requests has no exact translation.
pub(super) fn apply(
    project: &mut Project<'_>,
    router: &Object,
    defined: &Objects,
    route: &mut Route,
) -> Result<(), Refusal> {
    let mut pending: Vec<&str> = router.list("middlewares").into_iter().rev().collect();
    for _ in 0..MAX_MIDDLEWARES {
        let Some(reference) = pending.pop() else { return Ok(()) };
        let (name, shown) = (local_name(reference), quote(reference));
        let Some(middleware) = defined.get(&name) else { return Err(undefined(reference)) };

        for option in middleware.options.keys() {
            if option == "chain.middlewares" {
                pending.extend(middleware.list(option).into_iter().rev());
            } else if apply_option(project, (&name, middleware), option, route).is_none() {
                let reason = format!("{} of its middleware {shown} has no exact translation", quote(option));
                return Err(Refusal(reason, remedy(option)));
            }
        }
    }
    Err(Refusal("it has too many middlewares".to_owned(), "check its chains for a cycle"))
}

fn undefined(reference: &str) -> Refusal {
    let shown = quote(reference);
    if local_name(reference).contains('@') {
        let reason =
            format!("its middleware {shown} is not defined in labels, but in Traefik's own configuration");
        let remedy = "write its definition as labels of this service, such as `traefik.http.middlewares.NAME.compress=true`, and list it as NAME, without `@`";
        return Refusal(reason, remedy);
    }

    let reason = format!("its middleware {shown} is not defined in this file, or has several definitions");
    Refusal(
        reason,
        "copy its `traefik.http.middlewares` labels from the stack that defines it to this service",
    )
}

fn remedy(option: &str) -> &'static str {
    match option {
        "forwardauth.address" => {
            "use one address of the form `http://SERVICE:PORT/PATH`, and list the middleware before those that change the request"
        }
        "redirectregex.regex" => "give it a `replacement`, and list it before `stripprefix`",
        _ => "remove the middleware from the router if the service is safe without it",
    }
}

/// Returns whether a router starts with a middleware that redirects to HTTPS.
pub(super) fn redirects_to_https(router: &Object, defined: &Objects) -> bool {
    let first = router.list("middlewares").first().and_then(|name| defined.get(&local_name(name)));
    first.is_some_and(|middleware| middleware.get("redirectscheme.scheme") == Some("https"))
}

fn apply_option(
    project: &mut Project<'_>,
    (name, middleware): (&str, &Object),
    option: &str,
    route: &mut Route,
) -> Option<()> {
    let values = middleware.list(option);
    match (option, &values[..]) {
        ("ipallowlist.sourcerange" | "ipwhitelist.sourcerange", [_, ..]) if route.allow_ips.is_empty() => {
            route.allow_ips = values.iter().map(|text| parse_network(text)).collect::<Option<_>>()?;
        }
        ("stripprefix.prefixes", _) if !route.strip_prefix && route.path != "/" => {
            // Traefik removes the first prefix that a request has.
            let first = values.iter().find(|it| it.starts_with(&route.path) || route.path.starts_with(**it));
            if first.filter(|prefix| prefix.trim_end_matches('/') == route.path)?.ends_with('/') {
                project
                    .note(middleware.at, format!("`{}` is stripped even without a final slash", route.path));
            }
            route.strip_prefix = true;
        }
        ("basicauth.users" | "basicauth.usersfile", _) if route.basic_auth.is_none() => {
            let secret =
                project.secret_name(middleware.at, "middleware", &format!("{}-{name}", project.info.name));
            let text = format!(
                "the users of {} come from a secret: run `minijob secret set {secret}` with one `USER:PASSWORD` or `USER:BCRYPT` per line; MD5 and SHA-1 hashes do not work",
                quote(name)
            );
            project.needs(middleware.at, format!("the secret {secret}"), text);
            route.basic_auth = Some(secret);
        }
        ("basicauth.removeheader", [value]) => {
            if is_true(value) {
                route.request_headers.insert("authorization".to_owned(), String::new());
            }
        }
        ("basicauth.realm", _) => project.note(middleware.at, "`realm` is ignored: the ingress has its own"),
        // The ingress does the same for every route with TLS.
        ("redirectscheme.scheme", ["https"])
        | ("redirectscheme.port", ["443"])
        | ("redirectscheme.permanent", _)
            if route.tls != RouteTls::None => {}
        // After `stripprefix`, Traefik would match the shortened URL.
        ("redirectregex.regex", _) if !route.strip_prefix => route.redirect_rules.push(RedirectRule {
            from: middleware.get(option)?.to_owned(),
            to: middleware.get("redirectregex.replacement")?.to_owned(),
            permanent: middleware.get("redirectregex.permanent").is_some_and(is_true),
        }),
        ("redirectregex.replacement" | "redirectregex.permanent", _) => {
            _ = middleware.get("redirectregex.regex")?
        }
        ("stripprefix.forceslash", [value]) if !is_true(value) => {}
        ("forwardauth.address", _) => route.forward_auth = Some(forward_auth(project, middleware, route)?),
        ("forwardauth.authresponseheaders" | "forwardauth.trustforwardheader", _) => {
            middleware.get("forwardauth.address")?;
        }
        _ => return apply_other_option(project, middleware, option, route),
    }
    Some(())
}

/// Applies an option that does not decide who may use the route.
fn apply_other_option(
    project: &mut Project<'_>,
    middleware: &Object,
    option: &str,
    route: &mut Route,
) -> Option<()> {
    let value = middleware.get(option)?;
    let (kind, setting) = option.split_once('.').unwrap_or((option, ""));

    match (kind, setting) {
        ("headers", _) => headers::apply(project, middleware, setting, route)?,
        ("compress", "") => route.compress |= value.is_empty() || is_true(value),
        ("compress", _) => {
            project.note(
                middleware.at,
                "the options of `compress` are ignored: the ingress compresses text with gzip",
            );
            route.compress = true;
        }
        ("buffering", _) => apply_buffering(project, middleware, setting, route)?,
        ("retry", _) => {
            project.note(
                middleware.at,
                "the options of `retry` are ignored: the ingress tries another replica by itself",
            );
        }
        ("errors", _) => {
            project.note(middleware.at, "`errors` is ignored: clients see the original error pages")
        }
        _ => return None,
    }
    Some(())
}

fn apply_buffering(
    project: &mut Project<'_>,
    middleware: &Object,
    setting: &str,
    route: &mut Route,
) -> Option<()> {
    if !matches!(setting, "maxrequestbodybytes" | "memrequestbodybytes") {
        let text = "`buffering` limits only requests: responses can have any size, and are not retried";
        project.note(middleware.at, text);
    }

    let limit: u64 = middleware.get("buffering.maxrequestbodybytes").map_or(Ok(0), str::parse).ok()?;
    route.max_body = route.max_body.into_iter().chain((limit > 0).then_some(limit)).min();

    // `buffer` without a limit has a default one, which would refuse uploads that Traefik accepts.
    route.buffer = route.max_body.is_some_and(|bytes| bytes <= Route::MAX_BUFFERED_BODY);
    if !route.buffer {
        project.note(
            middleware.at,
            "requests are streamed, because `maxRequestBodyBytes` is not set or above 1GiB",
        );
    }
    Some(())
}

fn forward_auth(project: &mut Project<'_>, middleware: &Object, route: &Route) -> Option<ForwardAuth> {
    // The ingress asks one service, and shows it the request as the client sent it.
    if route.forward_auth.is_some() || route.strip_prefix || !route.request_headers.is_empty() {
        return None;
    }

    let headers = middleware.list("forwardauth.authresponseheaders").into_iter().map(str::to_ascii_lowercase);
    let auth =
        ForwardAuth { url: middleware.get("forwardauth.address")?.to_owned(), headers: headers.collect() };
    let host = auth.endpoint()?.host;
    let is_full_name = host.ends_with(".internal") && !host.ends_with(".docker.internal");
    let is_short_name = host != "localhost" && !host.trim_start_matches("tasks.").contains('.');
    if !is_full_name && !is_short_name {
        return None;
    }

    let text = format!(
        "{} must run in this cluster, and share a network with each service that it protects",
        quote(host)
    );
    project.needs(middleware.at, format!("the service {host}"), text);
    if middleware.get("forwardauth.trustforwardheader").is_some_and(is_true) {
        let text =
            "`trustForwardHeader` applies only to the proxies in `minijob ingress enable --trusted-proxies`";
        project.note(middleware.at, text);
    }
    Some(auth)
}
