use std::sync::Mutex;

use super::super::{Usage, check_append};
use super::*;

/// An in-memory store that records its calls and can be made to fail syncs.
#[derive(Default)]
struct FakeStore {
    state: State,
    calls: CallLog,
    fail_syncs_from: Option<usize>,
    syncs: usize,
}

type CallLog = Arc<Mutex<Vec<String>>>;

impl FakeStore {
    fn record(&self, record: impl Into<String>) {
        self.calls.lock().unwrap().push(record.into());
    }
}

impl LogStore for FakeStore {
    fn append(&mut self, first_index: u64, records: &[Bytes]) -> Result<(), Error> {
        check_append(&self.state, first_index, records)?;
        self.state.last = Some(first_index + records.len() as u64 - 1);
        self.record(format!("append {first_index}"));
        Ok(())
    }
    fn save_vote(&mut self, _: &[u8]) -> Result<(), Error> {
        self.record("vote");
        Ok(())
    }
    fn save_committed(&mut self, _: &[u8]) -> Result<(), Error> {
        self.record("committed");
        Ok(())
    }
    fn truncate_from(&mut self, index: u64) -> Result<(), Error> {
        self.record(format!("truncate {index}"));
        Ok(())
    }
    fn purge_through(&mut self, index: u64, _: &[u8]) -> Result<(), Error> {
        self.record(format!("purge {index}"));
        Ok(())
    }
    fn read(&self, range: Range<u64>, _: usize) -> Result<Vec<Bytes>, Error> {
        self.record(format!("read {range:?}"));
        Ok(Vec::new())
    }
    fn state(&self) -> State {
        self.state.clone()
    }
    fn sync(&mut self) -> Result<(), Error> {
        let failed = self.fail_syncs_from.is_some_and(|from| self.syncs >= from);
        self.syncs += 1;
        self.record(if failed { "sync failed" } else { "sync" });
        if failed { Err(Error::Failed) } else { Ok(()) }
    }
    fn usage(&self) -> Usage {
        Usage::default()
    }
}

fn recording_callback(calls: &CallLog, text: &str) -> Callback {
    let (calls, text) = (calls.clone(), text.to_owned());
    Box::new(move |result| {
        let result = if result.is_ok() { "durable" } else { "failed" };
        calls.lock().unwrap().push(format!("{text} {result}"));
    })
}

/// Fills the queue before the thread starts, so that all jobs run in one round. Also sets a pending commit
/// mark.
fn one_round(store: FakeStore, jobs: Vec<Job>) -> (Writer, std::thread::JoinHandle<()>) {
    let (sender, queue) = mpsc::channel(STORE_JOBS_QUEUED);
    let (failed, failure) = watch::channel(None);
    let counters = Arc::new(Counters::default());
    jobs.into_iter().for_each(|job| sender.try_send(job).map_err(|_| ()).unwrap());
    let committed = Arc::new(Mutex::new(PendingCommit { mark: Some(Bytes::new()), is_scheduled: false }));
    let worker = Worker {
        store: Box::new(store),
        queue,
        committed: committed.clone(),
        failed,
        counters: counters.clone(),
    };
    let thread = std::thread::spawn(move || worker.run());
    (Writer { jobs: sender, committed, failure, counters }, thread)
}

fn append(first_index: u64, done: Callback) -> Job {
    Job::Append { first_index, records: vec![Bytes::from_static(b"r")], done }
}

#[test]
fn round_syncs_once_and_then_runs_callbacks_in_order() {
    let calls = CallLog::default();
    let store = FakeStore { calls: calls.clone(), ..FakeStore::default() };
    let (reply, _read) = oneshot::channel();
    let jobs = vec![
        append(1, recording_callback(&calls, "1")),
        Job::SaveVote { vote: Bytes::new(), done: recording_callback(&calls, "vote") },
        Job::Read { range: 1..2, max_bytes: 1, reply },
        append(2, recording_callback(&calls, "2")),
        Job::TruncateFrom { index: 2, done: recording_callback(&calls, "truncate") },
        Job::PurgeThrough { index: 1, last_purged: Bytes::new(), done: recording_callback(&calls, "purge") },
    ];
    let (writer, thread) = one_round(store, jobs);
    drop(writer);
    thread.join().unwrap();
    let expected = [
        "append 1",
        "vote",
        "read 1..2",
        "append 2",
        "truncate 2",
        "purge 1",
        "committed",
        "sync",
        "1 durable",
        "vote durable",
        "2 durable",
        "truncate durable",
        "purge durable",
        "sync",
    ];
    assert_eq!(*calls.lock().unwrap(), expected);
}

#[test]
fn commit_mark_does_not_trigger_a_sync() {
    let calls = CallLog::default();
    let store = FakeStore { calls: calls.clone(), ..FakeStore::default() };
    let (reply, state) = oneshot::channel();
    let (writer, thread) = one_round(store, vec![Job::State { reply }]);
    state.blocking_recv().unwrap();
    assert!(writer.set_committed(Bytes::new()), "the first caller must schedule the write");
    assert!(!writer.set_committed(Bytes::new()), "the write is already scheduled");
    writer.blocking_send(Job::SaveCommitted).unwrap();
    assert_eq!(writer.counters().syncs(), 0);
    drop(writer);
    thread.join().unwrap();
    assert_eq!(
        *calls.lock().unwrap(),
        ["committed", "committed", "sync"],
        "the only sync is the one on close"
    );
}

#[test]
fn failed_sync_fails_all_jobs_and_is_not_retried() {
    let calls = CallLog::default();
    let store = FakeStore { calls: calls.clone(), fail_syncs_from: Some(0), ..FakeStore::default() };
    let jobs = vec![append(1, recording_callback(&calls, "1")), append(2, recording_callback(&calls, "2"))];
    let (writer, thread) = one_round(store, jobs);
    let mut failure = writer.failure();
    while failure.borrow_and_update().is_none() {
        std::thread::yield_now();
    }
    writer.blocking_send(append(3, recording_callback(&calls, "3"))).unwrap();
    drop(writer);
    thread.join().unwrap();
    assert!(matches!(&*failure.borrow(), Some(WriterError::Store(_))));
    let expected = ["append 1", "append 2", "committed", "sync failed", "1 failed", "2 failed", "3 failed"];
    assert_eq!(*calls.lock().unwrap(), expected);
}

#[test]
fn failed_write_fails_the_whole_round() {
    let calls = CallLog::default();
    let store = FakeStore { calls: calls.clone(), ..FakeStore::default() };
    let jobs = vec![
        append(1, recording_callback(&calls, "1")),
        append(9, recording_callback(&calls, "hole")),
        append(2, recording_callback(&calls, "2")),
    ];
    let (writer, thread) = one_round(store, jobs);
    let failure = writer.failure();
    drop(writer);
    thread.join().unwrap();
    assert!(failure.borrow().is_some());
    // The first append was written but never synced, so it must be reported as failed.
    assert_eq!(*calls.lock().unwrap(), ["append 1", "1 failed", "hole failed", "2 failed"]);
}

#[tokio::test]
async fn stop_releases_directory_and_fails_later_jobs() {
    let dir = tempfile::tempdir().unwrap();
    let writer = Writer::start(super::super::open(dir.path()).unwrap()).unwrap();
    writer.complete(|done| append(0, done)).await.unwrap();
    writer.stop().await;
    assert!(matches!(writer.complete(|done| append(1, done)).await, Err(WriterError::Closed)));
    writer.stop().await;
    assert_eq!(super::super::open(dir.path()).unwrap().state().last, Some(0));
}
