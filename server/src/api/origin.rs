//! Checks the `Host` and `Origin` headers, which protect users from the other pages in their browser.

use std::net::IpAddr;

use axum::extract::Request;
use http::request::Parts;
use http::uri::Authority;
use http::{Extensions, HeaderMap, Uri, header};
use pki::tls::{Credentials, Peer};
use proto::error::Error;

use super::Context;

const PROXY_HINT: &str =
    "for a reverse proxy or another name, run `minijob operator settings set public_url=URL`";

/// Rejects unknown host names and cross-origin requests. The setting `public_url` adds a name and an origin,
/// and so does the web UI's route. `tls_cert` adds its names.
pub(super) fn check(context: &Context, request: &Request) -> Result<(), Error> {
    let (authority, state) = (authority(request.uri(), request.headers())?, context.cluster.snapshot());
    let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_ascii_lowercase();
    let certificate = context.members.as_ref().and_then(Credentials::operator_certificate);
    let is_routed = state.ingress.settings.ui_host.as_ref() == Some(&host);
    if !is_routed && !certificate.is_some_and(|certificate| certificate.covers(&host)) {
        check_host(context.hosts.iter().map(String::as_str).chain(state.settings.public_host()), &host)?;
    }
    let Some(origin) = request.headers().get(header::ORIGIN) else { return Ok(()) };
    let own = if is_routed { format!("https://{authority}") } else { own(&authority, request.extensions()) };
    let allowed = [&own, &state.settings.public_url];
    if allowed.iter().any(|it| !it.is_empty() && it.as_bytes().eq_ignore_ascii_case(origin.as_bytes())) {
        return Ok(());
    }
    Err(Error::forbidden("cross-origin requests are not allowed").hint(PROXY_HINT))
}

/// Returns the origin that the browser uses, for a request that has passed [`check`].
pub(super) fn of_browser(context: &Context, request: &Parts) -> String {
    let sent = request.headers.get(header::ORIGIN).and_then(|value| value.to_str().ok()).map(str::to_owned);
    let public =
        || Some(context.cluster.snapshot().settings.public_url.clone()).filter(|url| !url.is_empty());
    let direct = || Some(own(&authority(&request.uri, &request.headers).ok()?, &request.extensions));
    sent.or_else(public).or_else(direct).unwrap_or_default()
}

/// Returns the origin of a browser that connects without a proxy.
fn own(authority: &Authority, connection: &Extensions) -> String {
    format!("{}://{authority}", if connection.get::<Peer>().is_some() { "https" } else { "http" })
}

/// Returns the host and port that the client addressed.
fn authority(uri: &Uri, headers: &HeaderMap) -> Result<Authority, Error> {
    let from_header = || headers.get(header::HOST)?.to_str().ok()?.parse().ok();
    let authority = uri.authority().cloned().or_else(from_header);
    authority.ok_or_else(|| Error::invalid("the Host header is missing or invalid"))
}

/// Rejects unknown host names to prevent DNS rebinding, in which a browser sends the attacker's host name.
fn check_host<'a>(mut allowed: impl Iterator<Item = &'a str>, host: &str) -> Result<(), Error> {
    if host == "localhost"
        || host.parse::<IpAddr>().is_ok()
        || allowed.any(|name| name.eq_ignore_ascii_case(host))
    {
        return Ok(());
    }
    let shown: String = host.chars().take(100).collect();
    let error = Error::forbidden(format!("`{shown}` is not a known host name of this server"));
    Err(error.hint(format!(
        "use the server's IP address, or start the server with that name in --advertise or --join; {PROXY_HINT}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_addresses_localhost_and_configured_names() {
        let check = |host| check_host(["s1.example"].into_iter(), host);
        for host in ["127.0.0.1", "::1", "10.1.2.3", "localhost", "s1.example"] {
            assert_eq!(check(host), Ok(()), "{host}");
        }
        for host in ["evil.example", "s1.example.evil", "localhost.evil", "127.0.0.1.evil", ""] {
            assert!(check(host).is_err(), "{host}");
        }
    }
}
