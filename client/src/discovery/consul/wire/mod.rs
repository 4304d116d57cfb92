//! Request and response bodies of the Consul API.

use std::collections::BTreeMap;

use client_core::registry::diff::Shown;
use client_core::registry::registrator::{self, Probe};
use client_core::registry::{Entry, Facts, NODE, prefix};
use proto::ids::NodeId;
use serde::{Deserialize, Serialize};

use super::RegistryError;
use crate::discovery::LIVENESS_TTL;

/// Checks that were there keep what they say; those that are not named any more go.
pub(super) const REGISTER: &str = "/v1/agent/service/register?replace-existing-checks=true";
pub(super) const SERVICES: &str = "/v1/agent/services";
pub(super) const DEREGISTER: &str = "/v1/agent/service/deregister/";
pub(super) const UPDATE: &str = "/v1/agent/check/update/";

/// Ten years: a check says what was said last.
const FOR_EVER: &str = "87600h";
/// Consul's least. It looks every 30 s.
const GONE_AFTER: &str = "1m";
/// Later than all that hangs on it.
const OWN_GONE_AFTER: &str = "2m";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Service<'a, C> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
    tags: &'a [String],
    meta: &'a BTreeMap<String, String>,
    address: &'a str,
    port: u16,
    checks: Vec<C>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Check<'a> {
    #[serde(rename = "CheckID")]
    id: String,
    name: &'a str,
    status: &'static str,
    #[serde(rename = "TTL", skip_serializing_if = "String::is_empty")]
    ttl: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    alias_service: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    deregister_critical_service_after: &'static str,
}

/// A check that Consul makes by itself.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Asked<'a> {
    #[serde(rename = "HTTP", skip_serializing_if = "Option::is_none")]
    http: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    method: Option<&'a str>,
    #[serde(rename = "TCP", skip_serializing_if = "Option::is_none")]
    tcp: Option<&'a str>,
    #[serde(rename = "GRPC", skip_serializing_if = "Option::is_none")]
    grpc: Option<&'a str>,
    #[serde(rename = "GRPCUseTLS")]
    grpc_tls: bool,
    #[serde(rename = "TLSSkipVerify")]
    unverified: bool,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    args: &'a [String],
    #[serde(rename = "TTL", skip_serializing_if = "Option::is_none")]
    ttl: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    interval: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deregister_critical_service_after: Option<&'a str>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Verdict<'a> {
    status: &'static str,
    output: &'a str,
}

/// A service as Consul lists it. What is empty may be null.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Listed {
    service: String,
    #[serde(default)]
    tags: Option<Vec<String>>,
    #[serde(default)]
    meta: Option<BTreeMap<String, String>>,
    #[serde(default)]
    address: String,
    #[serde(default)]
    port: u16,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedCheck {
    name: String,
    status: String,
}

/// Returns the id of the service that says whether the agent of a node lives.
pub(super) fn own_id(node: NodeId) -> String {
    format!("{}agent", prefix(node))
}

/// Returns the id of its check.
pub(super) fn own_check(node: NodeId) -> String {
    check_id(&own_id(node), 0)
}

/// Returns the id of a check of a service.
pub(super) fn check_id(service: &str, check: usize) -> String {
    format!("{service}:{check}")
}

fn alias_id(service: &str) -> String {
    format!("{service}:agent")
}

/// Returns what asks for all services of a node.
pub(super) fn services_path(node: NodeId) -> String {
    format!("{SERVICES}?filter=Meta.{NODE}%20==%20%22{node}%22")
}

/// Returns what asks for all checks of services of a node.
pub(super) fn checks_path(node: NodeId) -> String {
    format!("/v1/agent/checks?filter=ServiceID%20matches%20%22%5E{}%22", prefix(node))
}

const fn word(passes: bool) -> &'static str {
    if passes { "passing" } else { "critical" }
}

pub(super) fn verdict(passes: bool, why: &str) -> String {
    json(&Verdict { status: word(passes), output: why })
}

/// Writes the service that all others hang on.
pub(super) fn own_service(node: NodeId) -> String {
    let check = Check {
        id: own_check(node),
        name: "its agent lives",
        status: word(true),
        ttl: format!("{}s", LIVENESS_TTL.as_secs()),
        deregister_critical_service_after: OWN_GONE_AFTER,
        ..Check::default()
    };
    json(&Service {
        id: &own_id(node),
        name: "minijob-agent",
        // It listens on nothing: a proxy that takes all services would complain.
        tags: &["traefik.enable=false".to_owned()],
        meta: &BTreeMap::from([(NODE.to_owned(), node.to_string())]),
        address: "",
        port: 0,
        checks: vec![check],
    })
}

/// Writes a service with all of its checks.
pub(super) fn service(node: NodeId, entry: &Entry, passes: &[bool]) -> String {
    let Facts { name, tags, meta, address, port, checks } = &entry.facts;
    let asked = checks.iter().zip(passes).enumerate().map(|(number, (name, passes))| Check {
        id: check_id(&entry.id, number),
        name,
        status: word(*passes),
        ttl: FOR_EVER.into(),
        ..Check::default()
    });
    let alias = Check {
        id: alias_id(&entry.id),
        name: "its agent lives",
        status: word(true),
        alias_service: own_id(node),
        deregister_critical_service_after: GONE_AFTER,
        ..Check::default()
    };
    let checks = asked.chain([alias]).collect();
    json(&Service { id: &entry.id, name, tags, meta, address, port: *port, checks })
}

/// Writes a service as Registrator does, with the check that it would have Consul make.
pub(super) fn adopted(entry: &Entry, check: Option<&registrator::Check>) -> String {
    let Facts { name, tags, meta, address, port, .. } = &entry.facts;
    let checks = check.map(asked).into_iter().collect();
    json(&Service { id: &entry.id, name, tags, meta, address, port: *port, checks })
}

fn asked(check: &registrator::Check) -> Asked<'_> {
    let rest = Asked {
        interval: check.interval.as_deref(),
        timeout: check.timeout.as_deref(),
        status: check.status.as_deref(),
        deregister_critical_service_after: check.gone_after.as_deref(),
        ..Asked::default()
    };
    match &check.probe {
        Probe::Http { url, method } => Asked { http: Some(url), method: method.as_deref(), ..rest },
        Probe::Tcp(address) => Asked { tcp: Some(address), ..rest },
        Probe::Grpc { address, tls, unverified } => {
            Asked { grpc: Some(address), grpc_tls: *tls, unverified: *unverified, ..rest }
        }
        Probe::Command(args) => Asked { args, ..rest },
        Probe::Ttl(ttl) => Asked { ttl: Some(ttl), ..rest },
    }
}

fn json(value: &impl Serialize) -> String {
    // Texts and numbers under fixed keys: there is nothing that could fail.
    serde_json::to_string(value).unwrap_or_default()
}

/// Reads the services of a node.
pub(super) fn services(answer: &[u8]) -> Result<BTreeMap<String, Listed>, RegistryError> {
    serde_json::from_slice(answer).map_err(|error| RegistryError::Away(format!("this is no Consul: {error}")))
}

/// Puts services and checks together. One that lacks what ours have is shown without checks, so that it is registered anew. With `host` what others have
/// put in is shown too.
pub(super) fn shown(
    node: NodeId,
    host: Option<&str>,
    services: BTreeMap<String, Listed>,
    checks: &[u8],
) -> Result<BTreeMap<String, Shown>, RegistryError> {
    let mut checks: BTreeMap<String, ListedCheck> = serde_json::from_slice(checks)
        .map_err(|error| RegistryError::Away(format!("this is no Consul: {error}")))?;
    let (prefix, own, node) = (prefix(node), own_id(node), node.to_string());
    // A Consul that knows no filters lists everybody's.
    let is_ours = |id: &str, listed: &Listed| {
        let of_node = listed.meta.as_ref().and_then(|meta| meta.get(NODE)) == Some(&node);
        of_node && id.starts_with(&prefix) && id != own
    };
    let shown = services.into_iter().filter_map(|(id, listed)| {
        let is_own = is_ours(&id, &listed);
        if !is_own && (host.is_none() || id == own) {
            return None;
        }
        let has_alias = checks.remove(&alias_id(&id)).is_some();
        let asked = (0..).map_while(|number| checks.remove(&check_id(&id, number)));
        let asked = asked.filter(|_| has_alias).map(|check| {
            let passes = match check.status.as_str() {
                "passing" => Some(true),
                "critical" => Some(false),
                _ => None,
            };
            (check.name, passes)
        });
        let (names, passes) = asked.unzip();
        let facts = Facts {
            name: listed.service,
            tags: listed.tags.unwrap_or_default(),
            meta: listed.meta.unwrap_or_default(),
            address: listed.address,
            port: listed.port,
            checks: names,
        };
        let is_ours = is_own || host.is_some_and(|host| registrator::is_of(host, &id));
        Some((id, Shown { facts, passes, is_ours }))
    });
    Ok(shown.collect())
}

#[cfg(test)]
mod tests;
