//! One attempt to get a certificate. The account and the order are stored in the replicated state as soon as
//! they exist, so that a new leader can continue the order.

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier, NewAccount, NewOrder, Order,
    OrderStatus, RetryPolicy,
};
use pki::tls::site::{self, SiteCertificate};
use proto::ingress::certificate_label;
use server_core::format::one_line;
use server_core::state::ingress::{
    AcmeAccount, AcmeSettings, CertificateOrder, IngressChange, IssuedCertificate, OrderStep,
};
use server_core::state::{Kind, Outcome};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tower::BoxError;

use super::http_client;
use crate::cluster::Cluster;
use crate::errors::causes;
use crate::secrets::SecretStore;

const ACCOUNT_LABEL: &str = "ACME account";
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(180);
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(90));
/// The time for a new route or account to reach all ingress nodes.
const PROPAGATION_DELAY: Duration = Duration::from_secs(2);
/// The pause after a failure that could not be stored, and that therefore has no backoff.
const UNRECORDED_PAUSE: Duration = Duration::from_secs(60);

pub(super) struct Attempt<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) store: &'a SecretStore,
    /// Held while an account is created, so that parallel orders share one.
    pub(super) registration: &'a Mutex<()>,
    pub(super) acme: AcmeSettings,
    pub(super) host: String,
    pub(super) retry_after: http_client::RetryAfter,
}

impl Attempt<'_> {
    /// Tries to obtain the certificate, records the result in the state, and returns the host.
    pub(super) async fn run(self) -> String {
        let result = match timeout(ATTEMPT_TIMEOUT, Box::pin(self.obtain())).await {
            Ok(result) => result,
            Err(_) => Err("the CA did not finish the order in time".into()),
        };

        match result {
            Ok(()) => tracing::info!(host = self.host, "obtained a certificate"),
            Err(error) => self.record_failure(error).await,
        }
        self.host
    }

    async fn record_failure(&self, error: BoxError) {
        let message = describe(&error);
        tracing::warn!(host = self.host, "cannot order a certificate: {message}");

        let is_account_lost = problem_type(&error) == Some("accountDoesNotExist");
        let retry_after = *self.retry_after.lock();
        let recorded = self.record(OrderStep::Failed { message, is_account_lost, retry_after }).await;
        // Only a recorded failure delays the next attempt, so pause here instead. Skip the pause if the ACME
        // settings have changed: the state then rejects the record, and the new settings should be tried at
        // once.
        if recorded.is_err() && self.cluster.snapshot().ingress.settings.acme == self.acme {
            sleep(UNRECORDED_PAUSE).await;
        }
    }

    async fn obtain(&self) -> Result<(), BoxError> {
        let account = self.load_or_create_account().await?;
        let (mut order, key) = self.resume_or_create_order(&account).await?;

        // An invalid order cannot succeed, but `validate` returns the CA's reason as its error.
        if matches!(order.state().status, OrderStatus::Pending | OrderStatus::Invalid) {
            sleep(PROPAGATION_DELAY).await;
            validate(&mut order).await?;
        }
        if order.state().status == OrderStatus::Ready {
            order.finalize_csr(&site::signing_request(&self.host, &key)?).await?;
        }

        let chain = order.poll_certificate(&POLLING).await?;
        self.store_certificate(key + chain.as_str()).await
    }

    /// Encrypts `pem`, which holds the private key and the chain, and stores it in the state. Fails if the
    /// certificate is already due for renewal.
    async fn store_certificate(&self, pem: String) -> Result<(), BoxError> {
        let SiteCertificate { valid_from, expires_at, .. } =
            SiteCertificate::from_pem(pem.as_bytes(), pem.as_bytes())?;
        let pem = self.store.seal(self.cluster, &certificate_label(&self.host), pem.as_bytes()).await?;
        let issued =
            IssuedCertificate { pem, directory: self.acme.directory().to_owned(), valid_from, expires_at };

        if issued.renew_at() <= self.cluster.now() {
            // Storing it would start the next order at once.
            let message =
                format!("the new certificate already expires at {expires_at}; check the leader's clock");
            return Err(message.into());
        }
        self.record(OrderStep::Issued(issued)).await
    }

    async fn load_or_create_account(&self) -> Result<Account, BoxError> {
        let client = http_client::new(self.acme.ca.as_deref(), self.retry_after.clone())?;
        let builder = Account::builder_with_http(client);
        let registration = self.registration.lock().await;
        let state = self.cluster.snapshot();
        if let Some(known) = &state.ingress.account {
            drop(registration);
            let credentials = self.store.open(&state, ACCOUNT_LABEL, &known.credentials.sealed)?;
            return Ok(builder.from_credentials(serde_json::from_slice(&credentials)?).await?);
        }

        let contact = self.acme.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact = Vec::from_iter(contact.as_deref());
        let new =
            NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) = builder.create(&new, self.acme.directory().to_owned(), None).await?;

        let credentials =
            self.store.seal(self.cluster, ACCOUNT_LABEL, &serde_json::to_vec(&credentials)?).await?;
        let thumbprint = account.key_thumbprint().to_owned();
        self.record(OrderStep::Registered(AcmeAccount { thumbprint, credentials })).await?;
        Ok(account)
    }

    /// Resumes the host's stored order, or creates and stores a new one. Also returns the certificate's
    /// private key.
    async fn resume_or_create_order(&self, account: &Account) -> Result<(Order, String), BoxError> {
        let state = self.cluster.snapshot();
        let label = certificate_label(&self.host);
        if let Some(record) = state.ingress.certificates.get(&self.host)
            && let Some(known) = &record.order
        {
            let key = String::from_utf8(self.store.open(&state, &label, &known.key.sealed)?.into())?;
            return Ok((account.order(known.url.clone()).await?, key));
        }

        let key = site::generate_key()?;
        let sealed = self.store.seal(self.cluster, &label, key.as_bytes()).await?;
        let order = account.new_order(&NewOrder::new(&[Identifier::Dns(self.host.clone())])).await?;

        self.record(OrderStep::Ordered(CertificateOrder { url: order.url().to_owned(), key: sealed }))
            .await?;
        tracing::info!(host = self.host, "ordering a certificate");
        Ok((order, key))
    }

    /// Commits a step through Raft. A rejection by the state is returned as an error.
    async fn record(&self, step: OrderStep) -> Result<(), BoxError> {
        let change = IngressChange::Progress { acme: self.acme.clone(), host: self.host.clone(), step };
        match self.cluster.propose(Kind::ChangeIngress(Box::new(change))).await? {
            Outcome::Rejected(rejection) => Err(rejection.message.into()),
            _ => Ok(()),
        }
    }
}

/// Asks the CA to send the HTTP-01 challenge, and waits for the result.
async fn validate(order: &mut Order) -> Result<(), BoxError> {
    const NO_AUTHORIZATION: &str = "the CA's order has no authorization";

    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await.ok_or(NO_AUTHORIZATION)??;
    if authorization.status == AuthorizationStatus::Pending {
        let mut challenge =
            authorization.challenge(ChallengeType::Http01).ok_or("the CA offers no HTTP-01 challenge")?;
        if challenge.status == ChallengeStatus::Pending {
            challenge.set_ready().await?;
        }
    }

    if order.poll_ready(&POLLING).await? == OrderStatus::Ready {
        return Ok(());
    }

    // The validation has failed, and the challenge has the reason.
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await.ok_or(NO_AUTHORIZATION)??;
    let problem =
        authorization.refresh().await?.challenges.iter().find_map(|challenge| challenge.error.clone());
    Err(instant_acme::Error::Api(problem.ok_or("the CA has rejected the order without a reason")?).into())
}

/// Returns the type of an error of the CA, as RFC 8555 names it in section 6.7.
fn problem_type(error: &BoxError) -> Option<&str> {
    let instant_acme::Error::Api(problem) = error.downcast_ref()? else { return None };
    problem.r#type.as_deref()?.rsplit(':').next()
}

/// Formats an error as one line, with advice if the CA could not validate the host.
fn describe(error: &BoxError) -> String {
    let text = match error.downcast_ref() {
        Some(instant_acme::Error::Api(problem)) => {
            format!("the CA reports: {}", problem.detail.as_deref().unwrap_or("an error"))
        }
        _ => causes(&**error),
    };
    let advice = match problem_type(error) {
        Some("dns" | "connection" | "unauthorized" | "incorrectResponse") => {
            "; point all DNS records of the host at ingress nodes, and open their port 80"
        }
        _ => "",
    };
    one_line(&text) + advice
}
