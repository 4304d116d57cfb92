//! The thread that owns a log store.
//!
//! The thread runs all queued jobs in order, syncs once, and then calls their callbacks in order. After a failed write or
//! sync the content of the disk is unknown, so every later job fails and the server must stop.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};

use super::{Error, LogStore, State};

/// Capacity of the job queue. It only needs to exceed a burst of reads by replication.
const STORE_JOBS_QUEUED: usize = 256;

/// The reason that the store stopped. Cloned for every waiting caller.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WriterError {
    /// A write or sync failed; fatal.
    #[error("the log store failed")]
    Store(#[source] Arc<Error>),
    /// The writer was stopped.
    #[error("the log store is closed")]
    Closed,
}

/// A callback that runs once the job is durable or has failed.
pub type Callback = Box<dyn FnOnce(Result<(), WriterError>) + Send>;

/// A request to the writer thread. See [`LogStore`] for the semantics of each operation.
pub enum Job {
    Append {
        /// Index of the first record.
        first_index: u64,
        records: Vec<Bytes>,
        /// Called when they are durable.
        done: Callback,
    },
    SaveVote {
        vote: Bytes,
        /// Called when it is durable.
        done: Callback,
    },
    /// Writes the mark passed to [`Writer::set_committed`], unless another job already has. It becomes
    /// durable with the next sync.
    SaveCommitted,
    /// Removes entries from the end.
    TruncateFrom {
        /// The first index to remove.
        index: u64,
        /// Called when the removal is durable.
        done: Callback,
    },
    /// Removes entries from the beginning.
    PurgeThrough {
        /// The last index to remove.
        index: u64,
        /// The encoded id of the last purged entry.
        last_purged: Bytes,
        /// Called when the removal is durable.
        done: Callback,
    },
    /// Reads entries. Replies without waiting for the sync.
    Read {
        range: Range<u64>,
        /// Maximum total size. The first entry is returned regardless of its size.
        max_bytes: usize,
        reply: oneshot::Sender<Result<Vec<Bytes>, WriterError>>,
    },
    /// Returns the store's `State`.
    State { reply: oneshot::Sender<State> },
    /// Syncs and closes the store, and ends the thread.
    Stop {
        /// Signaled when the store is closed and can be reopened.
        done: oneshot::Sender<()>,
    },
}

/// Counters of the writer thread, used for metrics and for deciding when to take a snapshot.
#[derive(Debug, Default)]
pub struct Counters {
    appended_bytes: AtomicU64,
    log_bytes: AtomicU64,
    syncs: AtomicU64,
    blobs: AtomicU64,
}

impl Counters {
    /// Returns the size of the log when it was opened, plus all bytes appended since.
    pub fn appended_bytes(&self) -> u64 {
        self.appended_bytes.load(Ordering::Relaxed)
    }

    /// Returns the total size of the stored records in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of syncs since the store was opened.
    pub fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// Returns the number of sled blob files, which should be 0.
    pub fn blobs(&self) -> u64 {
        self.blobs.load(Ordering::Relaxed)
    }
}

/// The commit mark that is waiting to be written. It changes after every entry and needs no sync, so it is
/// written with the next job instead of waking the thread.
#[derive(Debug, Default)]
struct PendingCommit {
    mark: Option<Bytes>,
    /// Whether a [`Job::SaveCommitted`] is already scheduled.
    is_scheduled: bool,
}

/// A handle to the writer thread. The thread ends on [`Job::Stop`] or when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Writer {
    jobs: mpsc::Sender<Job>,
    committed: Arc<Mutex<PendingCommit>>,
    failure: watch::Receiver<Option<WriterError>>,
    counters: Arc<Counters>,
}

impl Writer {
    /// Starts the writer thread for a store.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be spawned.
    pub fn start(store: Box<dyn LogStore>) -> std::io::Result<Self> {
        let (jobs, queue) = mpsc::channel(STORE_JOBS_QUEUED);
        let (failed, failure) = watch::channel(None);
        let counters = Arc::new(Counters::default());
        counters.appended_bytes.store(store.usage().log_bytes, Ordering::Relaxed);
        let committed = Arc::<Mutex<PendingCommit>>::default();
        let worker =
            Worker { store, queue, committed: committed.clone(), failed, counters: counters.clone() };
        worker.update_counters();
        std::thread::Builder::new().name("log-store".into()).spawn(move || worker.run())?;
        Ok(Writer { jobs, committed, failure, counters })
    }

    /// Queues a job, waiting while the queue is full.
    ///
    /// # Errors
    ///
    /// [`WriterError::Closed`] if the thread has ended. The job and its callback are dropped.
    pub async fn send(&self, job: Job) -> Result<(), WriterError> {
        self.jobs.send(job).await.map_err(|_| WriterError::Closed)
    }

    /// The blocking version of [`Writer::send`].
    ///
    /// # Errors
    ///
    /// The same as [`Writer::send`].
    pub fn blocking_send(&self, job: Job) -> Result<(), WriterError> {
        self.jobs.blocking_send(job).map_err(|_| WriterError::Closed)
    }

    /// Sets the commit mark for the next job to write. Returns true if the caller must send a
    /// [`Job::SaveCommitted`] soon, and false if one is already scheduled. A mark that is set while that job
    /// runs waits for a later job.
    #[must_use]
    pub fn set_committed(&self, mark: Bytes) -> bool {
        let mut committed = lock(&self.committed);
        committed.mark = Some(mark);
        !std::mem::replace(&mut committed.is_scheduled, true)
    }

    /// Queues the job that `job` builds from a callback, and waits until it is durable.
    ///
    /// # Errors
    ///
    /// The job's error, or [`WriterError::Closed`] if the thread has ended.
    pub async fn complete(&self, job: impl FnOnce(Callback) -> Job) -> Result<(), WriterError> {
        let (done, wait) = oneshot::channel();
        self.send(job(Box::new(move |result| drop(done.send(result))))).await?;
        wait.await.unwrap_or(Err(WriterError::Closed))
    }

    /// Reads entries. The read sees all jobs that were queued earlier.
    ///
    /// # Errors
    ///
    /// [`WriterError`] if the read fails or the thread has ended.
    pub async fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Bytes>, WriterError> {
        let (reply, wait) = oneshot::channel();
        self.send(Job::Read { range, max_bytes, reply }).await?;
        wait.await.unwrap_or(Err(WriterError::Closed))
    }

    /// Returns the store's state after all jobs that were queued earlier.
    ///
    /// # Errors
    ///
    /// [`WriterError::Closed`] if the thread has ended.
    pub async fn state(&self) -> Result<State, WriterError> {
        let (reply, wait) = oneshot::channel();
        self.send(Job::State { reply }).await?;
        wait.await.map_err(|_| WriterError::Closed)
    }

    /// Syncs and closes the store, and returns once it can be reopened. A second call returns immediately.
    pub async fn stop(&self) {
        let (done, wait) = oneshot::channel();
        if self.send(Job::Stop { done }).await.is_ok() {
            // An error means that the thread has already ended.
            wait.await.ok();
        }
    }

    /// Becomes `Some` permanently when a write or sync fails.
    pub fn failure(&self) -> watch::Receiver<Option<WriterError>> {
        self.failure.clone()
    }

    pub fn counters(&self) -> &Counters {
        &self.counters
    }
}

fn lock(committed: &Mutex<PendingCommit>) -> MutexGuard<'_, PendingCommit> {
    // Each field is valid by itself, so a poisoned lock is safe to use.
    committed.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Worker {
    store: Box<dyn LogStore>,
    queue: mpsc::Receiver<Job>,
    committed: Arc<Mutex<PendingCommit>>,
    failed: watch::Sender<Option<WriterError>>,
    counters: Arc<Counters>,
}

/// The sync and callbacks that are pending after a round of jobs.
#[derive(Default)]
struct Round {
    must_sync: bool,
    written: Vec<(Callback, Result<(), WriterError>)>,
    stop: Option<oneshot::Sender<()>>,
}

impl Worker {
    fn run(mut self) {
        let mut stop = None;
        while let Some(job) = self.queue.blocking_recv() {
            let mut round = Round::default();
            // Take the mark before draining the queue. The entries that it covers were queued earlier, so
            // they are in this round or a previous one.
            let committed = self.take_committed();
            self.run_job(job, &mut round);
            for _ in 0..STORE_JOBS_QUEUED {
                if round.stop.is_some() {
                    break;
                }
                let Ok(job) = self.queue.try_recv() else { break };
                self.run_job(job, &mut round);
            }
            self.save_committed(committed);
            self.finish(&mut round);
            if round.stop.is_some() {
                stop = round.stop;
                break;
            }
        }
        let committed = self.take_committed();
        self.save_committed(committed);
        // Sync the final commit mark. A failure here loses no acknowledged data.
        if self.failed.borrow().is_none()
            && let Err(error) = self.store.sync()
        {
            tracing::warn!(%error, "cannot sync the log store while closing it");
        }
        drop(self.store);
        drop(self.queue);
        if let Some(stop) = stop {
            // The caller may have stopped waiting.
            stop.send(()).ok();
        }
    }

    fn take_committed(&self) -> Option<Bytes> {
        lock(&self.committed).mark.take()
    }

    fn save_committed(&mut self, mark: Option<Bytes>) {
        if let Some(mark) = mark {
            // `write` records a failure, which is then reported to the watch channel and the next job.
            self.write(|store| store.save_committed(&mark)).ok();
        }
    }

    fn run_job(&mut self, job: Job, round: &mut Round) {
        match job {
            Job::Append { first_index, records, done } => {
                let bytes = records.iter().map(|record| record.len() as u64).sum::<u64>();
                let result = self.write(|store| store.append(first_index, &records));
                if result.is_ok() {
                    self.counters.appended_bytes.fetch_add(bytes, Ordering::Relaxed);
                }
                round.add(result, done);
            }
            Job::SaveVote { vote, done } => round.add(self.write(|store| store.save_vote(&vote)), done),
            Job::SaveCommitted => lock(&self.committed).is_scheduled = false,
            Job::TruncateFrom { index, done } => {
                round.add(self.write(|store| store.truncate_from(index)), done)
            }
            Job::PurgeThrough { index, last_purged, done } => {
                round.add(self.write(|store| store.purge_through(index, &last_purged)), done);
            }
            Job::Read { range, max_bytes, reply } => {
                let result =
                    self.store.read(range, max_bytes).map_err(|error| WriterError::Store(Arc::new(error)));
                // The reader may have stopped waiting.
                reply.send(result).ok();
            }
            Job::State { reply } => {
                reply.send(self.store.state()).ok();
            }
            Job::Stop { done } => round.stop = Some(done),
        }
    }

    /// Writes unless an earlier write failed; remembers the first failure.
    fn write(
        &mut self,
        write: impl FnOnce(&mut dyn LogStore) -> Result<(), Error>,
    ) -> Result<(), WriterError> {
        if let Some(failure) = &*self.failed.borrow() {
            return Err(failure.clone());
        }
        write(&mut *self.store).map_err(|error| {
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "the log store failed; the server must stop"
            );
            let failure = WriterError::Store(Arc::new(error));
            self.failed.send_replace(Some(failure.clone()));
            failure
        })
    }

    /// Syncs once for the round, then runs its callbacks in order.
    fn finish(&mut self, round: &mut Round) {
        let synced = if round.must_sync { self.write(|store| store.sync()) } else { Ok(()) };
        if round.must_sync {
            self.counters.syncs.fetch_add(1, Ordering::Relaxed);
        }
        self.update_counters();
        for (done, written) in round.written.drain(..) {
            done(written.and_then(|()| synced.clone()));
        }
    }

    fn update_counters(&self) {
        let usage = self.store.usage();
        self.counters.log_bytes.store(usage.log_bytes, Ordering::Relaxed);
        self.counters.blobs.store(usage.blobs, Ordering::Relaxed);
    }
}

impl Round {
    fn add(&mut self, result: Result<(), WriterError>, done: Callback) {
        self.must_sync |= result.is_ok();
        self.written.push((done, result));
    }
}

#[cfg(test)]
mod tests;
