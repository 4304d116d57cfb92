//! openraft's log storage, implemented on top of the writer thread.
//!
//! Reads go through the writer's queue, so they see every earlier write.

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use tokio::time::sleep;

use crate::raft::batcher::ENTRY_BYTES_MAX;
use crate::raft::codec;
use crate::raft::error::to_io_error;
use crate::raft::fsm::Fsm;
use crate::raft::storage::writer::{Job, Writer, WriterError};
use crate::raft::types::{Entry, LogId, TypeConfig, Vote};

/// The most bytes in one message to a follower, so that it normally arrives within a heartbeat interval.
const REPLICATION_BYTES_MAX: usize = ENTRY_BYTES_MAX;

/// The longest delay before the commit index is written. After a crash the server learns it again from the cluster.
const COMMITTED_SAVE_DELAY: Duration = Duration::from_millis(100);

/// The Raft log of one server. Clones share it.
pub(crate) struct Log<M> {
    writer: Writer,
    bounds: Arc<Mutex<Bounds>>,
    types: PhantomData<TypeConfig<M>>,
}

impl<M> Clone for Log<M> {
    fn clone(&self) -> Self {
        Log { writer: self.writer.clone(), bounds: self.bounds.clone(), types: PhantomData }
    }
}

#[derive(Default)]
struct Bounds {
    /// The index of the last purged entry.
    purged: Option<u64>,
    /// The last entry appended since the start, unless it was truncated or purged.
    appended: Option<LogId>,
}

impl Bounds {
    fn purge_through(&mut self, index: Option<u64>) {
        self.purged = self.purged.max(index);
        self.appended = self.appended.filter(|last| Some(last.index) > index);
    }
}

impl<M: Fsm> Log<M> {
    pub(crate) fn new(writer: Writer) -> Self {
        Log { writer, bounds: Arc::default(), types: PhantomData }
    }

    fn bounds(&self) -> MutexGuard<'_, Bounds> {
        self.bounds.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// The end of the log, including entries that are not synced yet. It normally comes from memory, so that a pre-vote
    /// does not wait for a slow disk.
    pub(crate) async fn last(&self) -> io::Result<Option<LogId>> {
        if let Some(last) = self.bounds().appended {
            return Ok(Some(last));
        }
        Ok(self.clone().get_log_state().await?.last_log_id)
    }

    async fn read(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let records = self.writer.read(range, max_bytes).await.map_err(to_io_error)?;
        let mut entries = Vec::with_capacity(records.len());
        for record in records {
            entries.push(codec::decode(&record).map_err(to_io_error)?);
        }
        Ok(entries)
    }
}

impl<M: Fsm> RaftLogReader<TypeConfig<M>> for Log<M> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        self.read(half_open(&range), usize::MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let state = self.writer.state().await.map_err(to_io_error)?;
        state.vote.map(|vote| codec::decode(&vote)).transpose().map_err(to_io_error)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start..end, REPLICATION_BYTES_MAX).await
    }
}

impl<M: Fsm> RaftLogStorage<TypeConfig<M>> for Log<M> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig<M>>> {
        let state = self.writer.state().await.map_err(to_io_error)?;
        let purged = state.purged.map(|(_, mark)| codec::decode::<Option<LogId>>(&mark)).transpose();
        let last_purged_log_id = purged.map_err(to_io_error)?.flatten();
        self.bounds().purge_through(last_purged_log_id.map(|id| id.index));
        let last_log_id = match state.last {
            Some(last) => self.read(last..last + 1, usize::MAX).await?.pop().map(|entry| entry.log_id),
            None => last_purged_log_id,
        };
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = codec::encode(vote);
        let saved = self.writer.complete(|done| Job::SaveVote { vote, done }).await;
        saved.map_err(to_io_error)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if self.writer.set_committed(codec::encode(&committed)) {
            let writer = self.writer.clone();
            tokio::spawn(async move {
                sleep(COMMITTED_SAVE_DELAY).await;
                // If the writer has stopped, the next append reports the error.
                writer.send(Job::SaveCommitted).await.ok();
            });
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let state = self.writer.state().await.map_err(to_io_error)?;
        let mark = state.committed.map(|mark| codec::decode::<Option<LogId>>(&mark)).transpose();
        mark.map(Option::flatten).map_err(to_io_error)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig<M>>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        let mut first_index = None;
        // Skip entries that a snapshot already covers.
        let purged = self.bounds().purged;
        let entries =
            entries.into_iter().filter(|entry| Some(entry.log_id.index) > purged).collect::<Vec<_>>();
        for entry in &entries {
            first_index.get_or_insert(entry.log_id.index);
            records.push(codec::encode(entry));
            if let EntryPayload::Normal(batch) = &entry.payload {
                batch.mark_appended();
            }
        }
        let Some(first_index) = first_index else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        self.bounds().appended = entries.last().map(|entry| entry.log_id);
        let done = Box::new(move |result: Result<(), WriterError>| {
            callback.io_completed(result.map_err(to_io_error));
        });
        let sent = self.writer.send(Job::Append { first_index, records, done }).await;
        sent.map_err(to_io_error)
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        let index = last_kept.map_or(0, |id| id.index + 1);
        self.bounds().appended = None;
        let truncated = self.writer.complete(|done| Job::TruncateFrom { index, done }).await;
        truncated.map_err(to_io_error)
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let (index, last_purged) = (log_id.index, codec::encode(&Some(log_id)));
        self.bounds().purge_through(Some(index));
        let purged = self.writer.complete(|done| Job::PurgeThrough { index, last_purged, done }).await;
        purged.map_err(to_io_error)
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}
