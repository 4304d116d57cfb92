//! Merges the logs of all tasks of a job or allocation into one stream.
//!
//! [`LogSources`] fetches the bytes from the nodes. This module selects the tasks and reports those that cannot
//! be read. Stored logs are merged by the nodes' timestamps. With `follow`, lines are sent as they arrive,
//! including those of replacement allocations.

mod agent_source;
mod batch;
mod cursor;
mod follow;
mod history;
mod lines;
mod runs;
pub mod search;
mod select;
mod unreadable;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream};
use proto::api::Capability;
use proto::api::streams::Logs;
use proto::error::{Error, Kind};
use proto::ids::{AllocId, NodeId};
use proto::time::Timestamp;
use proto::wire::v1::{LogChunk, Requester};
use server_core::state::State;
use tokio::sync::mpsc::Sender;
use tokio_stream::wrappers::ReceiverStream;

use super::resolve::{self, Target};
use super::{Call, Caller};
use crate::cluster::Cluster;

/// Queued chunks per client. A full queue slows the sources down.
const LOG_PIECES_QUEUED: usize = 32;

/// Limits the stored output that is read per task. If both limits are set, both apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogRange {
    /// Maximum number of lines, counted from the end.
    pub tail: Option<u32>,
    /// Maximum age of the output.
    pub last: Option<Duration>,
}

impl LogRange {
    /// Returns the stored output that a request selects. The output of later replacements is returned in full.
    fn of(query: &Logs) -> Self {
        Self { tail: query.tail, last: query.since.map(|age| age.0) }
    }

    /// Selects no stored output.
    pub(super) const EMPTY: Self = Self { tail: Some(0), last: None };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Streams {
    /// Both streams, merged in time order.
    Both,
    Stdout,
    Stderr,
}

/// A request to a node for the output of one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceRequest {
    pub node: NodeId,
    pub alloc: AllocId,
    pub task: String,
    pub streams: Streams,
    /// Whether to keep streaming until the task ends.
    pub follow: bool,
    pub range: LogRange,
    /// Only output written at or after this time, by the node's clock.
    pub since: Option<Timestamp>,
    pub requester: Requester,
}

/// Lines from one stream that share a timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lines {
    pub stderr: bool,
    /// When the lines were written, by the node's clock, if known.
    pub time: Option<Timestamp>,
    /// Whole lines, except at the end of the output or within a very long line.
    pub data: Bytes,
}

/// A stream of task output. It may end with `not_found` if the output has been deleted, or `unavailable` if
/// it cannot be read now.
pub type LineStream = BoxStream<'static, Result<Lines, Error>>;

/// Fetches task output from nodes.
pub trait LogSources: Send + Sync + 'static {
    /// Opens the output of one task.
    ///
    /// # Errors
    /// `unavailable` if the node is not connected, or `refused` if a limit on log streams is reached.
    fn open(&self, request: SourceRequest) -> BoxFuture<'static, Result<LineStream, Error>>;
}

/// Returns a notice that does not concern a single allocation. `missing` means that requested output could not be read.
fn notice_chunk(notice: String, missing: bool) -> LogChunk {
    LogChunk { notice, missing, ..LogChunk::default() }
}

/// Reads or searches the logs, depending on the query.
///
/// # Errors
/// See [`logs`]. A search is also `invalid` with a bad pattern or range, or with `follow`.
pub fn read_or_search(call: Call<'_>, query: Logs) -> Result<BoxStream<'static, LogChunk>, Error> {
    Ok(match query.is_search() {
        true => Box::pin(search::start(call, &query, Default::default())?),
        false => Box::pin(logs(call.cluster, &call.context.sources, call.caller, query, true)?),
    })
}

/// Streams the logs of a target. For each current slot, reads the newest allocation, and also its predecessor
/// if that ran the same spec. With `all`, reads every retained allocation. With `reports_omitted`, a
/// notice counts the allocations that are not read.
///
/// Without `follow`, the stream ends after the stored output. With `follow`, it ends when the allocation is
/// terminal, or when the job has been purged, or is stopped or complete and has nothing running.
///
/// # Errors
/// `forbidden`, a lookup error for the target, `not_found` for an unknown task, or `not_leader`, because
/// agents connect only to the leader.
pub fn logs(
    cluster: &Cluster,
    sources: &Arc<dyn LogSources>,
    caller: &Caller,
    query: Logs,
    reports_omitted: bool,
) -> Result<impl Stream<Item = LogChunk> + Send + use<>, Error> {
    caller.require(Capability::Read)?;
    let state = cluster.snapshot();
    let name = query.name.split_once('/').map_or(query.name.as_str(), |(job, _)| job);
    let target = resolve::target(&state, caller, &query.namespace, name)?;
    select::check_task(&state, &target, &query.task)?;
    let runs = runs::RunSelector::new(&state, &target, &query)?;
    require_leader(cluster, "log requests")?;
    let (sender, chunks) = tokio::sync::mpsc::channel(LOG_PIECES_QUEUED);
    let reader = LogReader {
        cluster: cluster.clone(),
        sources: sources.clone(),
        requester: caller.requester(),
        target,
        runs,
        query,
        reports_omitted,
        sender,
    };
    tokio::spawn(reader.run());
    Ok(ReceiverStream::new(chunks))
}

struct LogReader {
    cluster: Cluster,
    sources: Arc<dyn LogSources>,
    requester: Requester,
    target: Target,
    /// Present if the target is a job with runs.
    runs: Option<runs::RunSelector>,
    query: Logs,
    reports_omitted: bool,
    sender: Sender<LogChunk>,
}

impl LogReader {
    /// Runs until all output is sent or the client disconnects. Dropping the future stops all sources.
    async fn run(self) {
        let sender = self.sender.clone();
        let read = async {
            if self.query.follow {
                follow::Follow::new(self).run().await;
            } else {
                history::read(self).await;
            }
        };
        tokio::select! {
            () = sender.closed() => {}
            () = read => {}
        }
    }

    fn select<'s>(&self, state: &'s State) -> select::Selection<'s> {
        match &self.runs {
            Some(runs) => runs.sources(state, &self.query),
            None => select::sources(state, &self.target, &self.query),
        }
    }

    fn more_may_come(&self, state: &State) -> bool {
        match &self.runs {
            Some(runs) => runs.more_may_come(state),
            None => select::more_may_come(state, &self.target),
        }
    }

    /// Returns the notice for a source that ended with an error. Deleted output counts as missing only if the request
    /// names its run.
    fn error_notice(&self, origin: LogChunk, error: Error) -> LogChunk {
        let gone = error.kind == Kind::NotFound;
        let Some(run) = self.query.run.filter(|_| gone && !self.more_may_come(&self.cluster.snapshot()))
        else {
            return LogChunk { notice: error.message, missing: !gone, ..origin };
        };
        let notice = format!(
            "the logs of run {run} have expired: they are deleted `logs.retain` after it ends, or earlier if its node \
             has too many runs or too little disk space"
        );
        LogChunk { notice, missing: true, ..origin }
    }

    async fn notify_omitted(&self, allocs: usize) {
        if let Some(message) = omitted_notice(allocs).filter(|_| self.reports_omitted) {
            self.notify(notice_chunk(message, false)).await;
        }
    }

    async fn notify(&self, notice: LogChunk) {
        // A failed send means that the client has disconnected.
        self.sender.send(notice).await.ok();
    }
}

/// Checks that this server is the leader, to which agents connect. `operations` is a plural noun phrase for
/// the error message.
///
/// # Errors
/// `not_leader`, with the leader's address as the hint if it is known.
pub(super) fn require_leader(cluster: &Cluster, operations: &str) -> Result<(), Error> {
    let leadership = cluster.leadership().borrow().clone();
    if leadership.is_leader {
        return Ok(());
    }
    let message = format!("{operations} must go through the leader, and this server is not the leader");
    Err(Error::not_leader(message).hint(leadership.leader.unwrap_or_default()))
}

fn omitted_notice(allocs: usize) -> Option<String> {
    let which = match allocs {
        0 => return None,
        1 => "an older allocation is omitted: use `--all`, or name the allocation".to_owned(),
        count => format!("{count} older allocations is omitted: use `--all`, or name an allocation"),
    };
    Some(format!("the output of {which}"))
}

#[cfg(test)]
mod tests;
