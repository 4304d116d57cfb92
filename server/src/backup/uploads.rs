//! Uploads encrypted snapshots to the cluster's bucket, while this server is the leader.

use std::hash::{DefaultHasher, Hasher as _};
use std::time::Duration;

use proto::encoding::encode;
use proto::error::Error;
use server_core::state::backup::schedule::{expired_uploads, file_name};
use server_core::state::backup::{self, Meta};
use server_core::state::logins::LoginId;
use server_core::state::{Kind, State};
use tokio::time::{Instant, sleep};

use super::bucket::Bucket;
use crate::cluster::Cluster;
use crate::errors::stopping;
use crate::secrets::SecretStore;

/// A change reaches the bucket within this time, and a failed upload is repeated after it.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The time between uploads while no user changes anything.
const IDLE_INTERVAL: Duration = Duration::from_hours(1);
/// Object stores fail single requests now and then.
const FAILURES_BEFORE_ALERT: u32 = 2;

pub(crate) async fn run(cluster: Cluster, store: SecretStore) {
    let mut uploaded: Option<(u64, Instant)> = None;
    let mut failures = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let state = cluster.snapshot();
        let Some((url, login)) = state.snapshot_bucket() else { continue };
        let current = fingerprint(&state);
        if failures == 0 && uploaded.is_some_and(|(last, at)| last == current && at.elapsed() < IDLE_INTERVAL)
        {
            continue;
        }

        let result = async {
            let bucket = Bucket::new(url, store.login(&state, &LoginId::Bucket(url.to_owned()), login)?)?;
            upload(&cluster, &store, &bucket).await
        };
        let failure = result.await.err().map(|error| error.message);
        if let Some(error) = &failure {
            tracing::warn!(error, "cannot upload a snapshot; retrying");
            failures += 1;
        } else {
            uploaded = Some((current, Instant::now()));
            failures = 0;
        }

        let is_certain = failures == 0 || failures >= FAILURES_BEFORE_ALERT;
        if is_certain && failure.is_some() != login.failure.is_some() {
            let reported = cluster.propose(Kind::ReportUpload { url: url.to_owned(), failure }).await;
            if reported.is_err() {
                uploaded = None;
            }
        }
    }
}

/// Uploads a snapshot of the current state, deletes the expired ones, and returns its name.
pub(crate) async fn upload(cluster: &Cluster, store: &SecretStore, bucket: &Bucket) -> Result<String, Error> {
    let state = cluster.snapshot();
    let meta = Meta::new(&state, cluster.now());
    let name = file_name(&meta);
    let Meta { cluster_epoch, taken_at, .. } = meta;

    let store = store.clone();
    let sealed = tokio::task::spawn_blocking(move || {
        let plain =
            backup::write(&state, &meta, Vec::new()).map_err(|error| Error::internal(error.to_string()))?;
        store.seal_snapshot(&state, &plain)
    });
    bucket.put(&name, sealed.await.map_err(|_| stopping())??).await?;

    for expired in expired_uploads(&bucket.list().await?, cluster_epoch, taken_at) {
        // A key that may not delete is a sound protection, and the snapshot is stored.
        if let Err(error) = bucket.delete(expired).await {
            tracing::warn!(%error, "cannot delete an expired snapshot");
            break;
        }
    }
    Ok(name)
}

/// Hashes what a rebuilt cluster cannot derive. Allocations and events change all the time, and are left out.
fn fingerprint(state: &State) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (key, record) in state.jobs.iter() {
        hasher.write(&encode(&(key, record.modified, &record.volumes)));
    }
    for (id, secret) in &state.secrets.all {
        hasher.write(&encode(&(id, secret.latest())));
    }
    for login in state.secrets.logins.values() {
        hasher.write(&login.password.sealed);
    }

    let nodes: Vec<_> = state.nodes.iter().map(|(id, _)| id).collect();
    let tokens: Vec<_> = state.credentials.tokens.keys().collect();
    hasher.write(&encode(&(nodes, tokens, state.credentials.revoked.len(), &state.secrets.key)));
    hasher.write(&encode(&(&state.settings, &state.ingress, state.alerts.config_revision)));
    hasher.finish()
}
