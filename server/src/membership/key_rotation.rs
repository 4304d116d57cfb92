//! Encrypts the CA with a new cluster key once every server has that key. Runs on the leader.

use std::time::Duration;

use server_core::membership::enrollment::seals_anew;
use server_core::state::Kind;
use tokio::time::sleep;

use super::Membership;
use crate::membership::certificates::Certificates;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Looks again and again while this server leads; at once nothing where there is no key.
pub(super) async fn run(membership: &Membership) {
    let Some(enrolment) = membership.shared.config.enrolment.clone() else { return };
    let mut leadership = membership.shared.cluster.leadership();
    while leadership.wait_for(|now| now.leading).await.is_ok() {
        look(membership, &enrolment).await;
        sleep(CHECK_INTERVAL).await;
    }
}

async fn look(membership: &Membership, enrolment: &Certificates) {
    let cluster = &membership.shared.cluster;
    let state = cluster.snapshot();
    let (newest, sealed_with) = (enrolment.marks().first().copied(), enrolment.sealed_with(&state));
    // Without the others it would be done: they are asked only then.
    if !seals_anew(newest, sealed_with, &[]) {
        return;
    }
    let keys: Vec<_> = keys_of_all(membership).await.into_iter().map(|(_, keys)| keys).collect();
    if !seals_anew(newest, sealed_with, &keys) {
        return;
    }
    let sealed = match enrolment.sealed_anew(&state) {
        Ok(sealed) => sealed,
        Err(error) => return tracing::error!(why = %error, "the CA cannot be sealed with the new key"),
    };
    match cluster.propose(Kind::PutAuthority(sealed)).await {
        Ok(_) => tracing::info!(
            "the cluster's CA is sealed with the new key: the old one may be taken out of the key files"
        ),
        // Who leads next does it.
        Err(error) => tracing::debug!(why = error.message, "the CA is not sealed with the new key yet"),
    }
}

/// The marks of all servers' keys, each asked at this moment; none of one that does not answer, or is another one.
pub(super) async fn keys_of_all(membership: &Membership) -> Vec<(String, Option<Vec<u64>>)> {
    let met = membership.greet_all().await.into_iter();
    met.map(|(member, met)| (member.name, met.map(|met| met.keys))).collect()
}
