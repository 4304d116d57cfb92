//! The script that controls the test server.

use std::collections::{BTreeMap, VecDeque};

use proto::api::jobs::{ListJobs, PutJob, StopJob};
use proto::api::streams::{Events, Logs};
use proto::error::Error;
use proto::ids::{JobVersion, Revision};
use proto::view::{AllocView, JobStatus, JobSummary, WriteResult};
use proto::wire::v1;

/// Scripted responses and recorded requests.
#[derive(Default)]
pub struct Script {
    pub jobs: Vec<JobSummary>,
    /// Status responses by job name, returned in order. The last response is repeated.
    pub statuses: BTreeMap<String, VecDeque<JobStatus>>,
    pub allocs: BTreeMap<String, AllocView>,
    /// Faults to inject, one per write. Writes succeed once the queue is empty.
    pub faults: VecDeque<WriteFault>,
    /// The reply to `PutJob`. Defaults to `changed` with version 1 and revision 10.
    pub reply: Option<WriteResult>,
    /// The number of job status requests to answer with "not found", like a lagging server.
    pub lagging: usize,
    /// The items and the ending of each successive stream.
    pub events: VecDeque<(Vec<serde_json::Value>, StreamEnd)>,
    pub logs: VecDeque<(Vec<v1::LogChunk>, StreamEnd)>,

    /// Responses to the other read requests, by method name.
    pub documents: BTreeMap<&'static str, serde_json::Value>,
    /// The reply to writes other than `PutJob` and `StopJob`. Defaults to `changed` with version 2 and
    /// revision 11.
    pub write: Option<WriteResult>,
    /// The method name and JSON of each request that was answered from `documents` or `write`.
    pub requests: Vec<String>,

    pub puts: Vec<Recorded<PutJob>>,
    pub stops: Vec<Recorded<StopJob>>,
    pub event_requests: Vec<Events>,
    pub log_requests: Vec<Logs>,
    pub list_requests: Vec<ListJobs>,
}

/// A write with its request ID.
#[derive(Clone)]
pub struct Recorded<O> {
    pub id: String,
    pub request: O,
}

/// Returns the reply to a write, without a placement.
pub fn written(changed: bool, version: u64, revision: u64) -> WriteResult {
    let (version, revision) = (JobVersion(version), Revision(revision));
    WriteResult { changed, version, revision, ..WriteResult::default() }
}

/// A fault to inject into a write request.
pub enum WriteFault {
    /// The write succeeds, so that a later one can fail.
    None,
    /// The server rejects the write.
    Reject(Error),
    /// The server dies before it replies, so the client cannot know whether the write was applied.
    Crash,
}

pub enum StreamEnd {
    /// The stream ends normally.
    Done,
    /// The stream ends with an error.
    Break,
    /// The stream stays open.
    KeepOpen,
}
