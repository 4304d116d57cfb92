//! Sets the bucket for snapshots, and restores the cluster from one.

use proto::api::secrets::{RemoveBucket, RestoreFromBucket, SetBucket};
use proto::error::{Error, Kind as ErrorKind};
use proto::key::ClusterKey;
use proto::model::Auth;
use proto::view::{BucketSnapshot, WriteResult};
use server_core::state::Kind;
use server_core::state::backup::schedule::newest_first;
use server_core::state::logins::LoginId;

use super::backup::{RestoreOptions, restore_snapshot};
use super::blocking::run_blocking;
use super::registries::store_login;
use super::{Call, Handler};
use crate::backup::bucket::Bucket;
use crate::backup::uploads::upload;

/// Keeps the previous bucket unless a snapshot has reached the new one and can be read back.
///
/// # Errors
/// `invalid` for a bad URL, and `refused` if the bucket fails or has the snapshots of another cluster.
impl Handler for SetBucket {
    async fn handle(self, call: Call<'_>) -> Result<String, Error> {
        let login = Auth { username: self.key_id, password: self.secret_key };
        let bucket = Bucket::new(&self.url, login.clone())?;
        if bucket.selected.is_some() {
            return Err(Error::invalid("the URL names a snapshot").hint("omit its last part"));
        }
        call.cluster.audit(call.caller, "snapshot save", self.url.as_str()).await?;
        let names = match bucket.list().await {
            Err(missing) if missing.kind == ErrorKind::NotFound => {
                bucket.create().await.map(|()| Vec::new()).map_err(|_| missing)?
            }
            listed => listed?,
        };

        // The snapshots of a new, empty cluster would become the newest ones of the cluster that was lost.
        let state = call.cluster.snapshot();
        if let Some((_, epoch, taken_at)) = newest_first(&names).first()
            && state.epochs.current != Some(*epoch)
            && !state.descends_from(*epoch)
        {
            let message = format!("{} has snapshots of another cluster, the last from {taken_at}", self.url);
            let hint = format!(
                "rebuild that cluster with `minijob operator snapshot restore {}`, or use another prefix",
                self.url
            );
            return Err(Error::refused(message).hint(hint));
        }

        let store = &call.context.secret_store;
        let trial = upload(call.cluster, store, &bucket).await?;
        store.open_snapshot(&bucket.get(&trial).await?, &[])?;

        // Only the second snapshot lets a rebuilt cluster go on uploading.
        store_login(call, LoginId::Bucket(self.url), login).await?;
        Ok(bucket.url_of(&upload(call.cluster, store, &bucket).await?))
    }
}

impl Handler for RemoveBucket {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let state = call.cluster.snapshot();
        let Some((url, _)) = state.snapshot_bucket() else {
            return Ok(WriteResult { revision: state.revision, ..WriteResult::default() });
        };
        call.write(Kind::PutLogin { id: LoginId::Bucket(url.to_owned()), login: None }).await
    }
}

/// # Errors
/// `not_found` if the bucket has no such snapshot, `refused` without its key, or an error of [`restore_snapshot`].
impl Handler for RestoreFromBucket {
    async fn handle(self, call: Call<'_>) -> Result<BucketSnapshot, Error> {
        let bucket = Bucket::new(&self.url, Auth { username: self.key_id, password: self.secret_key })?;
        let old_keys: Option<Vec<_>> = self.old_keys.iter().map(|key| ClusterKey::parse(key)).collect();
        let old_keys =
            old_keys.ok_or_else(|| Error::invalid("`old_keys` has an entry that is not a cluster key"))?;

        let names = bucket.list().await?;
        let available: Vec<String> =
            newest_first(&names).into_iter().map(|(name, ..)| name.clone()).collect();
        let name = bucket.selected.as_ref().or(available.first()).ok_or_else(|| {
            Error::not_found(format!("{} has no snapshots", self.url)).hint("check the prefix in the URL")
        })?;
        let sealed = bucket.get(name).await?;

        let store = call.context.secret_store.clone();
        let (plain, meta, old_keys) = run_blocking(call.caller, move || {
            let plain = store.open_snapshot(&sealed, &old_keys)?;
            let backup = server_core::state::backup::read(plain.as_slice());
            let meta =
                backup.map_err(|error| Error::invalid(format!("cannot use the snapshot: {error}")))?.meta;
            Ok((plain, meta, old_keys))
        })
        .await?;

        if !self.dry_run {
            let options = RestoreOptions { force: self.force, old_keys, discard_secrets: false };
            restore_snapshot(call, options, futures::stream::iter([Ok(plain.into())])).await?;
        }
        Ok(BucketSnapshot {
            url: bucket.url_of(name),
            taken_at: meta.taken_at,
            jobs: meta.jobs,
            nodes: meta.nodes,
            available,
        })
    }
}
