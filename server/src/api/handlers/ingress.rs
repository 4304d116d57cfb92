//! Shows and configures the ingress, and checks the secrets that routes use.

use bytes::Bytes;
use ipnet::IpNet;
use pki::tls::ExternalTls;
use pki::tls::site::SiteCertificate;
use pki::users::Users;
use proto::api::ingress::{ConfigureIngress, GetIngress, RetryCertificates};
use proto::error::Error;
use proto::ids::JobKey;
use proto::model::route::{is_host_name, parse_network};
use proto::model::{Job, Route, RouteTls};
use proto::view::{IngressStatus, WriteResult};
use server_core::state::ingress::{IngressChange, IngressSettings};
use server_core::state::secrets::{LATEST, SecretId};
use server_core::state::{Kind, State};

use super::{Call, Handler, resolve};
use crate::api::views;

const MAX_TRUSTED_PROXIES: usize = 1024;
const MAX_SETTING_BYTES: usize = 64 << 10;
/// An error quotes this much of an invalid value.
const MAX_QUOTED_CHARS: usize = 100;

/// An empty namespace means all that the caller may access.
impl Handler for GetIngress {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<IngressStatus, Error> {
        let is_listed = caller.listed(&self.namespace)?;
        let is_listed = |job: Option<&JobKey>| job.map_or(!caller.is_scoped(), &is_listed);
        Ok(views::ingress_status(&cluster.snapshot(), &cluster.traffic().recent(), is_listed))
    }
}

/// # Errors
/// `not_found` for an unknown node, `invalid` for a bad value, or `refused` if a job has the host of the web UI.
impl Handler for ConfigureIngress {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let state = call.cluster.snapshot();
        let before = IngressSettings::clone(&state.ingress.settings);
        let after = changed_settings(&state, self)?;
        call.write(Kind::ChangeIngress(Box::new(IngressChange::Configure { before, after }))).await
    }
}

/// The result is unchanged if no order of the job has failed.
impl Handler for RetryCertificates {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let key = call.caller.job_key(&self.namespace, &self.name)?;
        call.write_job(&key, Kind::ChangeIngress(Box::new(IngressChange::Retry(key.clone())))).await
    }
}

fn changed_settings(state: &State, request: ConfigureIngress) -> Result<IngressSettings, Error> {
    let mut settings = IngressSettings::clone(&state.ingress.settings);

    // This drops the nodes that were purged.
    settings.nodes.retain(|id| state.nodes.get(id).is_some());
    for name in &request.enable {
        settings.nodes.insert(resolve::node(state, name)?.identity.id);
    }
    for name in &request.disable {
        settings.nodes.remove(&resolve::node(state, name)?.identity.id);
    }

    let acme = &mut settings.acme;
    set(&mut acme.email, request.email, "an email address", is_email)?;
    set(&mut acme.directory, request.acme_directory, "the HTTPS URL of an ACME directory", is_https_url)?;
    set(&mut acme.ca, request.acme_ca, "a CA certificate in PEM", is_ca_certificate)?;
    set(&mut settings.ui_host, request.ui_host, "a domain name in lowercase", is_domain)?;

    set_networks(&mut settings.trusted_proxies, request.trusted_proxies)?;
    set_networks(&mut settings.proxy_protocol, request.proxy_protocol)?;

    settings.access_log = request.access_log.unwrap_or(settings.access_log);
    settings.localhost = request.localhost.unwrap_or(settings.localhost);
    if request.localhost == Some(true) && state.credentials.authority.is_some() {
        return Err(Error::refused("`localhost` is only for a cluster without TLS"));
    }
    Ok(settings)
}

/// Catches only obvious mistakes. The CA checks the rest.
fn is_email(text: &str) -> bool {
    !text.contains([' ', ',', '<'])
        && text.split_once('@').is_some_and(|(user, host)| !user.is_empty() && host.contains('.'))
}

fn is_https_url(text: &str) -> bool {
    text.parse::<http::Uri>().is_ok_and(|url| url.scheme_str() == Some("https"))
}

fn is_ca_certificate(pem: &str) -> bool {
    ExternalTls::config(Some(pem)).is_ok()
}

fn is_domain(text: &str) -> bool {
    is_host_name(text) && text.contains('.')
}

/// Replaces a setting if the request has a value for it. An empty value restores the default.
fn set(
    setting: &mut Option<String>,
    value: Option<String>,
    expected: &str,
    is_valid: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    match value {
        None => {}
        Some(text) if text.is_empty() => *setting = None,
        Some(text) if text.len() <= MAX_SETTING_BYTES && is_valid(&text) => *setting = Some(text),
        Some(text) => return Err(invalid(&text, expected)),
    }
    Ok(())
}

fn set_networks(setting: &mut Vec<IpNet>, networks: Option<Vec<String>>) -> Result<(), Error> {
    let Some(networks) = networks else { return Ok(()) };
    if networks.len() > MAX_TRUSTED_PROXIES {
        return Err(Error::invalid(format!("more than {MAX_TRUSTED_PROXIES} trusted proxies")));
    }

    let parse = |text: &String| parse_network(text).ok_or_else(|| invalid(text, "an address or a network"));
    *setting = networks.iter().map(parse).collect::<Result<_, _>>()?;
    Ok(())
}

fn invalid(text: &str, expected: &str) -> Error {
    let first_line = text.lines().next().unwrap_or_default();
    let shown: String = first_line.chars().take(MAX_QUOTED_CHARS).collect();
    Error::invalid(format!("`{shown}` is not {expected}"))
}

/// Checks the routes of jobs that are submitted together, before any of them is stored.
pub(super) fn check_routes(call: Call<'_>, jobs: &[Job]) -> Result<(), Error> {
    let state = call.cluster.snapshot();
    for (index, job) in jobs.iter().enumerate() {
        job.routes().try_for_each(|route| check_scope(call, &state, &job.key, route))?;
        if let Some(rejection) = state.reject_route_conflict(job, &jobs[..index]) {
            return Err(rejection.into());
        }
        job.routes().try_for_each(|route| check_secrets(call, &state, &job.key, route, &[]))?;
    }
    Ok(())
}

/// A new route takes requests and cookies from the other jobs of its host, so the caller's scope must include them.
fn check_scope(call: Call<'_>, state: &State, job: &JobKey, route: &Route) -> Result<(), Error> {
    let shared = || {
        state
            .claimed_routes()
            .filter(|(owner, claimed)| owner.namespace == job.namespace && claimed.shares_host(route))
    };
    let sees_all_owners = shared().all(|(owner, _)| call.caller.can_see(owner));
    let is_existing_route =
        || shared().any(|(owner, claimed)| owner == job && claimed.name() == route.name());
    if sees_all_owners || is_existing_route() {
        return Ok(());
    }

    let message =
        format!("cannot add the route {}: a job outside the token's scope has that host", route.name());
    Err(Error::forbidden(message).hint("add the route once with a token for the whole namespace"))
}

/// Checks that the routes that use one of these secrets can work with its new value.
pub(super) fn check_new_values(call: Call<'_>, values: &[(SecretId, Bytes)]) -> Result<(), Error> {
    let state = call.cluster.snapshot();
    let is_affected = |(job, route): &(&JobKey, &Route)| {
        let mut ids = values.iter().map(|(id, _)| id);
        ids.any(|id| id.namespace == job.namespace && route.secrets().any(|name| *name == id.name))
    };

    let mut affected = state.claimed_routes().filter(is_affected);
    affected.try_for_each(|(job, route)| check_secrets(call, &state, job, route, values))
}

/// Checks that a route can use its list of users and its certificate. `new_values` override the stored secrets.
fn check_secrets(
    call: Call<'_>,
    state: &State,
    job: &JobKey,
    route: &Route,
    new_values: &[(SecretId, Bytes)],
) -> Result<(), Error> {
    let value = |name: &str| {
        let id = SecretId::new(&job.namespace, name);
        if let Some((_, value)) = new_values.iter().find(|(other, _)| *other == id) {
            return Ok(value.clone());
        }
        let version = state.secrets.all.get(&id).and_then(|secret| secret.resolve(LATEST));
        call.context.secret_store.value(state, &id, version)
    };
    let unusable = |secrets: &str, reason: &str| {
        Error::invalid(format!("the route {} cannot use {secrets}: {reason}", route.name()))
    };

    if let Some(name) = &route.basic_auth {
        Users::parse(&value(name)?).map_err(|reason| unusable(&format!("secret `{name}`"), &reason))?;
    }

    let RouteTls::Secrets { certificate, key } = &route.tls else { return Ok(()) };

    // A certificate that has expired in use has an alert, and must not block a deployment or a rollback.
    let is_replaced = new_values.iter().any(|(id, _)| *id == SecretId::new(&job.namespace, certificate));
    let is_in_use =
        || state.claimed_routes().any(|(owner, claimed)| owner == job && claimed.tls == route.tls);

    let reason = match SiteCertificate::from_pem(&value(certificate)?, &value(key)?) {
        Ok(parsed) if parsed.expires_at <= call.cluster.now() && (is_replaced || !is_in_use()) => {
            format!("the certificate expired at {}", parsed.expires_at)
        }
        // Only a wildcard covers an arbitrary label.
        Ok(parsed) if parsed.covers(&route.host.replace('*', "any-name")) => return Ok(()),
        Ok(_) => format!("the certificate is not valid for {}", route.host),
        Err(error) => error.to_string(),
    };
    let hint = format!("set both in one command: `minijob secret set {certificate}=@FILE {key}=@FILE`");
    Err(unusable(&format!("the secrets `{certificate}` and `{key}`"), &reason).hint(hint))
}
