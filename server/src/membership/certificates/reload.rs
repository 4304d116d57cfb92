//! Reloads the operator's certificate when its files change.

use std::time::Duration;

use pki::ca::EXPIRY_WARNING_THRESHOLD;
use pki::tls::OperatorCertificate;
use proto::time::now;

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until canceled, unless there is no certificate. Each problem is logged once.
pub(super) async fn run(certificate: Option<&OperatorCertificate>) {
    let Some(certificate) = certificate else { return };
    let mut logged = None;
    loop {
        let shared = certificate.clone();
        let Ok(reloaded) = tokio::task::spawn_blocking(move || shared.reload()).await else { return };
        let expires_at = certificate.expires_at();
        if reloaded == Ok(true) {
            tracing::info!("reloaded tls_cert, which expires at {expires_at}");
        }
        let problem = match reloaded {
            Err(error) => {
                Some(format!("{error}; keeping the previous tls_cert, which expires at {expires_at}"))
            }
            Ok(_) => (expires_at.since(now()) < EXPIRY_WARNING_THRESHOLD)
                .then(|| format!("tls_cert is valid only until {expires_at}; renew it")),
        };
        if let Some(problem) = problem.as_ref().filter(|_| problem != logged) {
            tracing::warn!("{problem}");
        }
        logged = problem;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
