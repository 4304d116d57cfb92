//! Keeps the CA, this server's certificate and the revocation list in line with the replicated state.

use std::time::Duration;

use pki::renew::{self, Renewal};
use proto::time::now;
use server_core::membership::enrollment::{PkiStatus, PkiStep, decide};
use server_core::state::{Kind, OperatorToken, Outcome, State};
use tokio::time::sleep;

use super::{Certificates, Error};
use crate::cluster::Cluster;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Rate limit for reacting to state changes. A revocation takes effect within this time.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);

pub(super) async fn run(certificates: &Certificates, cluster: &Cluster) {
    let (mut revisions, mut epochs) = (cluster.revisions(), cluster.leader_epochs());
    let mut last_logged = None;
    loop {
        revisions.borrow_and_update();
        epochs.borrow_and_update();
        let wait = match step(certificates, cluster).await {
            Ok(wait) => {
                last_logged = None;
                wait
            }
            Err(error) => {
                let reason = error.to_string();
                if last_logged.as_ref() != Some(&reason) {
                    tracing::error!(
                        error = reason,
                        "cannot sync this server's certificates with the cluster state"
                    );
                    last_logged = Some(reason);
                }
                sleep(RETRY_DELAY).await;
                continue;
            }
        };
        tokio::select! {
            changed = revisions.changed() => if changed.is_err() { return },
            changed = epochs.changed() => if changed.is_err() { return },
            () = sleep(wait) => {}
        }
        // Handle a burst of commands in one pass.
        sleep(CHECK_INTERVAL_MIN).await;
    }
}

/// Performs the next step and returns the delay until the next check if nothing changes.
async fn step(certificates: &Certificates, cluster: &Cluster) -> Result<Duration, Error> {
    let state = cluster.snapshot();
    let credentials = certificates.credentials();
    credentials.set_revoked(state.credentials.revoked.iter().map(|(id, _)| *id).collect());
    let (status, wait) = observe(certificates, cluster, &state);
    match decide(status) {
        PkiStep::Idle => {
            let Some(token) = certificates.server_join_tokens(&state).pop() else { return Ok(wait) };
            return certificates.shared.dir.save_join_token(&token).map(|()| wait).map_err(Error::Files);
        }
        PkiStep::CreateCa => certificates.bootstrap_ca(&name(&state), now())?,
        PkiStep::StoreToken => return put_token(certificates, cluster).await.map(|()| wait),
        PkiStep::StoreCa => return put_ca(certificates, cluster).await.map(|()| wait),
        PkiStep::IssueCertificate => {
            let ca = certificates.authority(&state)?;
            let trust = state
                .credentials
                .authority
                .as_ref()
                .map_or_else(|| ca.certificate_pem(), |it| it.trust.clone());
            // A restore has replaced the CA. If this server forgot that in a crash, it would return to the previous
            // CA, and could not reach the others to catch up.
            let is_new_ca = credentials.is_enrolled() && trust != credentials.trust_pem();
            if is_new_ca && cluster.snapshot_to_disk().await.is_err() {
                return Ok(RETRY_DELAY);
            }
            certificates.issue_own(&ca, &trust, now())?;
            tracing::info!("issued a new certificate for this server");
        }
        PkiStep::RemoveLocalCa => {
            // After a crash, the log may not show that the CA is committed. A server whose certificate has
            // expired then could neither issue a new one nor reach the others to find out.
            if cluster.snapshot_to_disk().await.is_err() {
                return Ok(wait);
            }
            certificates.shared.dir.remove_authority()?;
            *certificates.shared.local_ca.lock() = None;
        }
    }
    // Run again immediately, because another step may be due.
    Ok(Duration::ZERO)
}

fn observe(certificates: &Certificates, cluster: &Cluster, state: &State) -> (PkiStatus, Duration) {
    let credentials = certificates.credentials();
    let renewal =
        credentials.identity().map(|identity| renew::decide(&identity, now(), certificates.shared.own.id));
    let is_trust_current = state
        .credentials
        .authority
        .as_ref()
        .is_none_or(|authority| authority.trust == credentials.trust_pem());
    let status = PkiStatus {
        is_leader: cluster.leader_epoch().is_some(),
        has_cluster_ca: state.credentials.authority.is_some(),
        has_token: state.credentials.operator_token.is_some(),
        has_local_ca: certificates.shared.local_ca.lock().is_some(),
        is_enrolled: credentials.is_enrolled() && is_trust_current,
        is_renewal_due: matches!(renewal, Some(Renewal::Due(_) | Renewal::Expired(_))),
    };
    let wait = match renewal {
        Some(Renewal::Fresh(wait) | Renewal::Due(wait) | Renewal::Expired(wait)) => wait,
        None => RETRY_DELAY,
    };
    (status, wait)
}

/// Returns the cluster id as a string, for the name of the CA.
pub(super) fn name(state: &State) -> String {
    state.cluster_id().map(|id| id.to_string()).unwrap_or_default()
}

/// Stores the local CA in the state. If another CA was stored first, that CA is used.
async fn put_ca(certificates: &Certificates, cluster: &Cluster) -> Result<(), Error> {
    let ca = certificates.shared.local_ca.lock().clone().ok_or(Error::NotReady)?;
    let kind = Kind::PutAuthority(certificates.sealed(&ca)?);
    match cluster.propose(kind).await {
        Ok(Outcome::Rejected(refusal)) => {
            tracing::warn!(reason = refusal.message, "the cluster already has a different CA")
        }
        Ok(_) => tracing::info!("stored the cluster CA in the replicated state"),
        // The next pass, or the next leader, tries again.
        Err(error) => tracing::debug!(error = error.message, "cannot store the cluster CA; retrying"),
    }
    Ok(())
}

/// Stores the initial admin token in the state, so that it survives a rotation of the cluster key.
async fn put_token(certificates: &Certificates, cluster: &Cluster) -> Result<(), Error> {
    let Some(hash) = certificates.shared.first_token else { return Ok(()) };
    if let Err(error) = cluster.propose(Kind::PutOperatorToken(OperatorToken { hash, initial: true })).await {
        // The next pass, or the next leader, tries again.
        tracing::debug!(error = error.message, "cannot store the initial admin token; retrying");
    }
    Ok(())
}
