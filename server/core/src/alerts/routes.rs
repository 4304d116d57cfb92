//! The alert conditions of the certificates of routes. Failing requests are a problem of the route's job.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ingress::RouteEntry;
use proto::model::{AlertKind, AlertSubject, RouteTls};
use proto::time::Timestamp;

use super::conditions::{Condition, Finding, new_alert};
use crate::catalog::ingress;
use crate::state::State;

/// The first order often fails only because a new DNS record has not spread yet.
const MIN_FAILED_ORDERS: u32 = 2;
/// A certificate raises an alert in the last sixth of its lifetime, but at most for this long.
const MAX_EXPIRY_WARNING: Duration = Duration::from_hours(21 * 24);

/// Returns the findings of the routes that are in use. `validity_in_secret` returns the first and the last valid time of
/// a certificate that comes from a secret.
pub fn findings(
    state: &State,
    validity_in_secret: impl Fn(&RouteEntry) -> Option<(Timestamp, Timestamp)>,
    now: Timestamp,
) -> Vec<Finding> {
    let mut found = BTreeMap::new();
    for entry in ingress::routes(state).iter().filter(|entry| !entry.is_stopped) {
        let route = Evaluation { state, entry, now };
        found.extend(route.certificate(&validity_in_secret).map(Finding::from));
    }
    found.into_iter().collect()
}

struct Evaluation<'s> {
    state: &'s State,
    entry: &'s RouteEntry,
    now: Timestamp,
}

impl Evaluation<'_> {
    fn certificate(
        &self,
        in_secret: impl Fn(&RouteEntry) -> Option<(Timestamp, Timestamp)>,
    ) -> Option<Condition> {
        let host = &self.entry.route.host;
        let subject = AlertSubject::RouteCertificate(host.clone());
        let (validity, failure) = match &self.entry.route.tls {
            RouteTls::None => return None,
            RouteTls::Secrets { .. } => (in_secret(self.entry), None),
            RouteTls::Auto => {
                let record = self.state.ingress.certificates.get(host)?;
                (record.issued.as_ref().map(|it| (it.valid_from, it.expires_at)), record.failure.as_ref())
            }
        };
        let cause = failure.map(|failure| format!(": {}", failure.message)).unwrap_or_default();
        if let Some((from, until)) = validity
            && until.since(self.now) <= (until.since(from) / 6).min(MAX_EXPIRY_WARNING)
        {
            let verb = if until <= self.now { "expired" } else { "expires" };
            let summary =
                format!("the certificate of {host} {verb} at {until} and has not been renewed{cause}");
            return Some(self.condition(AlertKind::CertificateExpiring, subject, summary, verb));
        }
        let summary = format!("cannot order a certificate for {host}{cause}");
        // Under a rate limit, the second order can be days away.
        (failure?.count >= MIN_FAILED_ORDERS || failure?.is_rate_limited)
            .then(|| self.condition(AlertKind::CertificateFailing, subject, summary, ""))
    }

    fn condition(&self, kind: AlertKind, subject: AlertSubject, summary: String, detail: &str) -> Condition {
        let (mut alert, job) = (new_alert(kind, subject, self.now, summary), self.entry.job());
        (alert.namespace, alert.job) = job.map(|job| (job.namespace.clone(), job.name.clone())).unzip();
        alert.next = "minijob ingress status".to_owned();
        let record = job.and_then(|job| self.state.jobs.get(job));
        let job_alerts = record.map(|record| record.current().job.alerts.clone()).unwrap_or_default();
        Condition { job_alerts, ..Condition::with_causes(alert, [detail]) }
    }
}
