//! The ingress nodes, their settings, and the certificates that the leader has ordered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use proto::ids::{JobKey, NodeId};
use proto::model::Route;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::JobRecord;
use crate::state::codec::rows;
use crate::state::secrets::SealedValue;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// The minutes between failed orders. The last entry repeats. Let's Encrypt allows five failed validations per host and
/// hour, so this leaves one for a retry by the user.
const BACKOFF_MINUTES: [u64; 9] = [1, 5, 15, 45, 60, 60, 60, 120, 180];
/// The longest rate limit of Let's Encrypt lasts a week.
const MAX_RETRY_AFTER: Duration = Duration::from_hours(7 * 24);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ingress {
    pub settings: Arc<IngressSettings>,
    /// The account at the current CA. The leader creates it with the first order.
    pub account: Option<Arc<AcmeAccount>>,
    /// By host. A certificate outlives its route until it expires, so that a recreated job needs no new order.
    #[serde(with = "rows")]
    pub certificates: imbl::OrdMap<String, CertificateRecord>,
}

/// See [`proto::api::ingress::ConfigureIngress`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressSettings {
    /// It may contain purged nodes.
    pub nodes: BTreeSet<NodeId>,
    pub acme: AcmeSettings,
    pub trusted_proxies: Vec<IpNet>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proxy_protocol: Vec<IpNet>,
    pub access_log: bool,
    pub ui_host: Option<String>,
    pub localhost: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AcmeSettings {
    pub email: Option<String>,
    pub directory: Option<String>,
    /// The certificates that verify the ACME server, in PEM.
    pub ca: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeAccount {
    pub thumbprint: String,
    pub credentials: SealedValue,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateRecord {
    pub issued: Option<IssuedCertificate>,
    /// The order in progress, which a new leader continues.
    pub order: Option<CertificateOrder>,
    pub failure: Option<OrderFailure>,
}

/// Its times are those of the CA, so a step of the cluster's clock does not move them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// The private key and the chain, in PEM.
    pub pem: SealedValue,
    /// The ACME directory that has issued it.
    pub directory: String,
    pub valid_from: Timestamp,
    pub expires_at: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateOrder {
    pub url: String,
    /// The private key, in PEM.
    pub key: SealedValue,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderFailure {
    pub message: String,
    /// The number of failures since the last success.
    pub count: u32,
    pub retry_at: Timestamp,
    /// Whether the CA has asked for more than the usual pause.
    #[serde(default)]
    pub is_rate_limited: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IngressChange {
    /// Replaces the settings if they still equal `before`.
    Configure { before: IngressSettings, after: IngressSettings },
    /// Makes the failed orders of a job's hosts due.
    Retry(JobKey),
    /// Records the progress of an order for a host, unless the ACME settings have changed since it began.
    Progress { acme: AcmeSettings, host: String, step: OrderStep },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderStep {
    Registered(AcmeAccount),
    Ordered(CertificateOrder),
    Issued(IssuedCertificate),
    /// With `is_account_lost`, the next order creates another account.
    Failed {
        message: String,
        is_account_lost: bool,
        /// The pause that the CA has asked for.
        #[serde(default, with = "proto::encoding::millis")]
        retry_after: Duration,
    },
}

impl JobRecord {
    /// Returns the routes that the job has, or would get back in a rollback.
    pub(in crate::state) fn claimed_routes(&self) -> impl Iterator<Item = &Route> {
        let versions = self.reachable_versions().into_iter().filter_map(|version| self.version(version));
        versions.flat_map(|version| version.job.routes())
    }
}

impl AcmeSettings {
    #[must_use]
    pub fn directory(&self) -> &str {
        self.directory.as_deref().unwrap_or(LETS_ENCRYPT)
    }
}

impl Ingress {
    /// Returns whether the data key encrypts any value here.
    #[must_use]
    pub fn has_sealed_values(&self) -> bool {
        self.account.is_some()
            || self.certificates.values().any(|it| it.issued.is_some() || it.order.is_some())
    }

    /// Returns whether a host needs an order now: it has no certificate of the current CA, or two thirds of the
    /// certificate's lifetime have passed.
    #[must_use]
    pub fn is_due(&self, host: &str, now: Timestamp) -> bool {
        let Some(record) = self.certificates.get(host) else { return true };
        let is_fresh =
            |it: &IssuedCertificate| it.directory == self.settings.acme.directory() && now < it.renew_at();
        !record.issued.as_ref().is_some_and(is_fresh)
            && record.failure.as_ref().is_none_or(|it| it.retry_at <= now)
    }
}

impl IssuedCertificate {
    #[must_use]
    pub fn renew_at(&self) -> Timestamp {
        self.valid_from.plus(self.expires_at.since(self.valid_from) / 3 * 2)
    }
}

impl CertificateRecord {
    pub(in crate::state) fn fail(&mut self, message: String, retry_after: Duration, now: Timestamp) {
        let earlier = self.failure.as_ref().map_or(0, |failure| failure.count);
        let minutes = BACKOFF_MINUTES[(earlier as usize).min(BACKOFF_MINUTES.len() - 1)];
        let backoff = Duration::from_mins(minutes);

        self.failure = Some(OrderFailure {
            message,
            count: earlier.saturating_add(1),
            retry_at: now.plus(retry_after.clamp(backoff, MAX_RETRY_AFTER)),
            is_rate_limited: retry_after > backoff,
        });
        self.order = None;
    }
}
