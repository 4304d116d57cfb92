//! Gathers the inputs of the alerts for routes that are not in the state in plain text.

use std::collections::BTreeMap;

use pki::tls::site::SiteCertificate;
use proto::ingress::{RouteEntry, Value};
use proto::model::RouteTls;
use server_core::alerts::conditions::Finding;
use server_core::alerts::routes;
use server_core::catalog::ingress;

use super::Alerting;

pub(super) fn check(alerting: &Alerting) -> Vec<Finding> {
    let (cluster, state) = (&alerting.cluster, alerting.cluster.snapshot());
    let config = ingress::config(&state);
    let open = |label: &String| {
        let Value(sealed) = config.values.get(label)?;
        alerting.secret_store.open(&state, label, sealed).ok()
    };
    // Many routes may share one wildcard certificate.
    let mut parsed = BTreeMap::new();
    let from_secrets = config.routes.iter().filter(|entry| entry.route.tls != RouteTls::Auto);
    for labels in from_secrets.filter_map(RouteEntry::tls_labels) {
        parsed
            .entry(labels)
            .or_insert_with_key(|[chain, key]| SiteCertificate::from_pem(&open(chain)?, &open(key)?).ok());
    }
    let validity = |entry: &RouteEntry| {
        parsed.get(&entry.tls_labels()?)?.as_ref().map(|it| (it.valid_from, it.expires_at))
    };
    routes::findings(&state, validity, cluster.now())
}
