//! What the server is to answer.

use std::collections::{BTreeMap, VecDeque};

use proto::error::Error;
use proto::view::{AllocView, JobStatus, JobSummary};
use proto::wire::v1;

/// What the server does, and what it was asked.
#[derive(Default)]
pub struct Script {
    pub jobs: Vec<JobSummary>,
    /// By name the documents in turn; the last one stays.
    pub statuses: BTreeMap<String, VecDeque<JobStatus>>,
    pub allocs: BTreeMap<String, AllocView>,
    /// What happens to writes, in turn; then they succeed.
    pub trouble: VecDeque<Trouble>,
    /// What a write says; `changed`, version 1 and revision 10 unless set.
    pub reply: Option<v1::PutJobReply>,
    /// So many questions about a job are answered as by a server that has not heard of it.
    pub lagging: usize,
    /// Per connection what is streamed, then how it ends.
    pub events: VecDeque<(Vec<serde_json::Value>, End)>,
    pub logs: VecDeque<(Vec<v1::LogChunk>, End)>,

    /// What reads of plans, histories, stories, nodes and servers are answered with, by the method's name.
    pub documents: BTreeMap<&'static str, serde_json::Value>,
    /// What writes beside `run` and `stop` are answered with; `changed`, version 2 and revision 11 unless set.
    pub write: Option<v1::WriteReply>,
    /// What they and those reads asked, as text.
    pub asked: Vec<String>,

    pub puts: Vec<v1::PutJobRequest>,
    pub stops: Vec<v1::StopJobRequest>,
    pub event_requests: Vec<v1::EventsRequest>,
    pub log_requests: Vec<v1::LogsRequest>,
    pub list_requests: Vec<v1::ListJobsRequest>,
}

/// What happens to a write.
pub enum Trouble {
    /// It is refused.
    Refuse(Error),
    /// The server dies before it has answered; nobody knows whether the write was done.
    Die,
}

/// How a stream ends.
pub enum End {
    /// There is nothing more.
    Done,
    /// It breaks.
    Break,
    /// It stays open.
    Stay,
}
