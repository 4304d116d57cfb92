//! Translates Traefik middlewares to the settings of a route.

use jobspec::yaml::quote;
use proto::model::route::parse_network;
use proto::model::{Route, RouteTls};
use proto::names::suggest_name;

use super::labels::{Object, Objects, local_name};
use super::refusal::Refusal;
use crate::compose::project::Project;

/// Ends a cycle of chains.
const MAX_MIDDLEWARES: usize = 100;

/// Applies the middlewares of a router. Fails unless each of their options has an exact translation.
pub(super) fn apply(
    project: &mut Project<'_>,
    router: &Object,
    defined: &Objects,
    route: &mut Route,
) -> Result<(), Refusal> {
    let mut pending = router.list("middlewares");
    for _ in 0..MAX_MIDDLEWARES {
        let Some(reference) = pending.pop() else { return Ok(()) };
        let (name, shown) = (local_name(reference), quote(reference));
        let Some(middleware) = defined.get(&name) else {
            let reason =
                format!("its middleware {shown} is not defined in this file, or has several definitions");
            return Err(Refusal(reason, "define the middleware once, in the labels of this service"));
        };
        for option in middleware.options.keys() {
            if option == "chain.middlewares" {
                pending.extend(middleware.list(option));
            } else if apply_option(project, (&name, middleware), option, route).is_none() {
                let reason = format!("{} of its middleware {shown} has no exact translation", quote(option));
                let remedy = "remove the middleware from the router if the service is safe without it";
                return Err(Refusal(reason, remedy));
            }
        }
    }
    Err(Refusal("it has too many middlewares".to_owned(), "check its chains for a cycle"))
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
            first.filter(|prefix| prefix.trim_end_matches('/') == route.path)?;
            route.strip_prefix = true;
        }
        ("basicauth.users" | "basicauth.usersfile", _) if route.basic_auth.is_none() => {
            let secret = suggest_name(&format!("{}-{name}", project.info.name));
            let text = format!(
                "the users of {} come from a secret: run `minijob secret set {secret}` with one `USER:PASSWORD` or `USER:BCRYPT` per line; MD5 and SHA-1 hashes do not work",
                quote(name)
            );
            project.needs(middleware.at, format!("the secret {secret}"), text);
            route.basic_auth = Some(secret);
        }
        // The ingress does the same for every route with TLS.
        ("redirectscheme.scheme" | "headers.customrequestheaders.x-forwarded-proto", ["https"])
        | ("redirectscheme.permanent", _)
            if route.tls != RouteTls::None => {}
        _ => return None,
    }
    Some(())
}
