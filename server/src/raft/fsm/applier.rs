//! openraft's state machine, implemented on top of [`Fsm`].

use std::io;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use tokio::sync::watch;

use crate::raft::error::to_io_error;
use crate::raft::fsm::{Fsm, FsmSnapshot, RestoreError};
use crate::raft::snapshot::file::{self as snapshot_file, Reader};
use crate::raft::snapshot::{Snapshots, StoredSnapshot};
use crate::raft::types::{
    Entry, LogId, Outcomes, Snapshot, SnapshotFile, SnapshotMeta, StoredMembership, TypeConfig,
};

/// The state machine and the last log entry applied to it.
pub(crate) struct Applier<M> {
    fsm: M,
    applied: Option<LogId>,
    membership: StoredMembership,
    snapshots: Arc<Snapshots>,
    server_id: u64,
    /// Whether any applied membership has included this server.
    was_member: bool,
    /// The value of `was_member` for the published state.
    has_joined: watch::Sender<bool>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("cannot use the snapshots")]
    Snapshot(#[source] snapshot_file::Error),
    #[error("cannot restore the state from {}", path.display())]
    Restore { path: std::path::PathBuf, source: RestoreError },
    /// No intact snapshot covers the entries that were purged from the log.
    #[error(
        "the log begins after entry {purged} and no intact snapshot reaches that far; move the whole data directory \
         aside and let this server join again as a new one"
    )]
    Gap { purged: u64, source: Option<snapshot_file::Error> },
}

impl<M: Fsm> Applier<M> {
    /// Loads the newest intact snapshot. `purged` is the index of the last entry purged from the log.
    pub(crate) fn load(
        fsm: M,
        snapshots: Arc<Snapshots>,
        mut damaged: Vec<snapshot_file::Error>,
        purged: Option<u64>,
        server_id: u64,
    ) -> Result<Self, LoadError> {
        let newest = snapshots.newest();
        if let Some(purged) = purged
            && newest.as_ref().and_then(StoredSnapshot::index) < Some(purged)
        {
            return Err(LoadError::Gap { purged, source: damaged.pop() });
        }
        for error in &damaged {
            tracing::error!(%error, "moved a damaged snapshot aside; recovering from the previous snapshot and the log");
        }
        let membership = StoredMembership::default();
        let mut applier = Applier {
            fsm,
            applied: None,
            membership,
            snapshots,
            server_id,
            was_member: false,
            has_joined: watch::Sender::new(false),
        };
        if let Some(stored) = newest {
            applier.restore(&stored)?;
        }
        Ok(applier)
    }

    pub(crate) fn has_joined(&self) -> watch::Receiver<bool> {
        self.has_joined.subscribe()
    }

    fn set_membership(&mut self, membership: StoredMembership) {
        self.was_member |= membership.get_node(&self.server_id).is_some();
        self.membership = membership;
    }

    fn publish(&mut self, index: u64) {
        self.fsm.batch_applied(index);
        if self.was_member && !*self.has_joined.borrow() {
            self.has_joined.send_replace(true);
        }
    }

    fn restore(&mut self, stored: &StoredSnapshot) -> Result<(), LoadError> {
        let failed = |source| LoadError::Restore { path: stored.path.clone(), source };
        let mut reader = Reader::open(&stored.path).map_err(LoadError::Snapshot)?;
        let index = stored.index().unwrap_or_default();
        self.fsm.restore(index, &mut reader).map_err(failed)?;
        match reader.drain().map_err(LoadError::Snapshot)? {
            0 => {}
            left => return Err(failed(RestoreError::Content(format!("{left} bytes were left unread")))),
        }
        self.applied = stored.meta.last_log_id;
        self.set_membership(stored.meta.last_membership.clone());
        self.publish(index);
        Ok(())
    }

    fn apply_entry(&mut self, entry: Entry) -> Outcomes<M::Outcome> {
        let index = entry.log_id.index;
        self.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => Outcomes(Vec::new()),
            EntryPayload::Normal(batch) => {
                Outcomes(batch.commands.iter().map(|command| self.fsm.apply(index, command)).collect())
            }
            EntryPayload::Membership(membership) => {
                self.set_membership(StoredMembership::new(Some(entry.log_id), membership));
                Outcomes(Vec::new())
            }
        }
    }
}

impl<M: Fsm> RaftStateMachine<TypeConfig<M>> for Applier<M> {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig<M>>>> + Unpin + Send,
    {
        let mut responses = Vec::new();
        while let Some((entry, responder)) = entries.try_next().await? {
            let outcomes = self.apply_entry(entry);
            if let Some(responder) = responder {
                responses.push((responder, outcomes));
            }
        }

        // Publish the state before responding, so that a proposer can read its own write.
        if let Some(applied) = self.applied {
            self.publish(applied.index);
        }
        for (responder, outcomes) in responses {
            responder.send(outcomes);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            meta: SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() },
            frozen: Some(self.fsm.snapshot()),
            snapshots: self.snapshots.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let stored = self.snapshots.install(meta, &snapshot).map_err(to_io_error)?;
        self.restore(&stored).map_err(to_io_error)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshots.newest().map(StoredSnapshot::into_snapshot))
    }
}

/// Writes one snapshot of a captured state.
pub(crate) struct Builder {
    meta: SnapshotMeta,
    frozen: Option<Box<dyn FsmSnapshot>>,
    snapshots: Arc<Snapshots>,
}

impl<M: Fsm> RaftSnapshotBuilder<TypeConfig<M>> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let frozen =
            self.frozen.take().ok_or_else(|| io::Error::other("the snapshot builder was already used"))?;
        let (snapshots, meta) = (self.snapshots.clone(), self.meta.clone());
        let written = tokio::task::spawn_blocking(move || snapshots.write(&meta, &*frozen)).await;
        let stored = written.map_err(to_io_error)?.map_err(to_io_error)?;
        Ok(stored.into_snapshot())
    }
}

impl StoredSnapshot {
    fn into_snapshot(self) -> Snapshot {
        Snapshot { meta: self.meta, snapshot: SnapshotFile { path: self.path } }
    }
}
