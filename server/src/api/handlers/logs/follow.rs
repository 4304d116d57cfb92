//! Follows the logs of all selected tasks and of their replacements.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use proto::error::Error;
use proto::ids::{AllocId, NodeId};
use proto::model::Liveness;
use proto::time::now;
use server_core::state::State;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::batch::Batcher;
use super::cursor::Cursor;
use super::lines::LineBuffer;
use super::select::Source;
use super::unreadable::Unreadable;
use super::{LOG_PIECES_QUEUED, LineStream, LogChunk, LogRange, LogReader, SourceRequest, notice_chunk};

/// Maximum tasks that one request follows. Each needs a connection from an agent.
const LOG_SOURCES: usize = 256;
/// Delay before an interrupted source is reopened, which gives its node time to reconnect.
const REOPEN_DELAY: Duration = Duration::from_secs(1);

type SourceKey = (AllocId, String);

enum Progress {
    Reading,
    /// Being reopened. The client has already been notified of the interruption.
    Retrying,
    /// Read to the end.
    Done,
    /// Interrupted. Holds the time at which to reopen, the cursor, and the time at which the source was first
    /// opened.
    Interrupted(Instant, Box<Cursor>, Option<Instant>),
}

pub(super) struct Follow {
    reader: LogReader,
    progress: BTreeMap<SourceKey, Progress>,
    running: JoinSet<SourceResult>,
    notified_limit: bool,
    /// Down nodes that the client has been notified about.
    notified_down: BTreeSet<NodeId>,
}

struct SourceResult {
    key: SourceKey,
    origin: LogChunk,
    name: String,
    node: NodeId,
    cursor: Box<Cursor>,
    opened: bool,
    /// When the source was first opened.
    since: Option<Instant>,
    result: Result<(), Error>,
}

impl Follow {
    pub(super) fn new(reader: LogReader) -> Self {
        let (progress, running, notified_down) = (BTreeMap::new(), JoinSet::new(), BTreeSet::new());
        Self { reader, progress, running, notified_limit: false, notified_down }
    }

    /// Runs until no more output can arrive.
    pub(super) async fn run(mut self) {
        let mut revisions = self.reader.cluster.revisions();
        let mut first = true;
        loop {
            revisions.mark_unchanged();
            let more = self.open_new(first).await;
            first = false;
            if !more && self.running.is_empty() && self.next_reopen().is_none() {
                return;
            }
            // At the source limit, wait for a source to finish instead of for the reopen timer.
            let reopen_at = self.next_reopen().filter(|_| self.running.len() < LOG_SOURCES);
            tokio::select! {
                Ok(()) = revisions.changed() => {}
                Some(ended) = self.running.join_next() => self.on_source_finished(ended.ok()).await,
                () = tokio::time::sleep_until(reopen_at.unwrap_or_else(Instant::now)), if reopen_at.is_some() => {}
                else => return,
            }
        }
    }

    /// Opens new sources and those that are due to be reopened. Returns whether more sources may appear
    /// later.
    async fn open_new(&mut self, first: bool) -> bool {
        let state = self.reader.cluster.snapshot();
        let found = self.reader.select(&state);
        if first && LogRange::of(&self.reader.query) != LogRange::EMPTY {
            self.reader.notify_omitted(found.omitted).await;
        }
        let keys: BTreeSet<SourceKey> = found.sources.iter().map(Source::key).collect();
        // Drop interrupted sources that are no longer selected, for example after a replacement. They would
        // stay due forever.
        self.progress.retain(|key, progress| match progress {
            Progress::Interrupted(..) => keys.contains(key),
            _ => keys.contains(key) || state.allocs.get(key.0).is_some(),
        });
        self.notify_down_nodes(&state, &found.sources).await;
        for source in found.sources {
            let key = source.key();
            let (progress, mut cursor, before) = match self.progress.get(&key) {
                None => {
                    let range = if first { LogRange::of(&self.reader.query) } else { LogRange::default() };
                    (Progress::Reading, Box::new(Cursor::new(range)), None)
                }
                Some(Progress::Interrupted(at, cursor, before)) if *at <= Instant::now() => {
                    (Progress::Retrying, cursor.clone(), *before)
                }
                Some(_) => continue,
            };
            if self.running.len() >= LOG_SOURCES {
                self.notify_limit().await;
                break;
            }
            // Do not follow a terminal allocation, because its stream would never end.
            let (range, since) = cursor.resume(before.map(|before| before.elapsed()));
            let request = SourceRequest {
                since,
                ..source.request(self.reader.requester.clone(), range, !source.has_ended)
            };
            let (origin, name, node) = (source.origin(&state), source.name(), source.node);
            let batcher = Batcher::new(self.reader.sender.clone(), self.reader.query.timestamps);
            let sources = self.reader.sources.clone();
            self.progress.insert(key.clone(), progress);
            self.running.spawn(async move {
                let requested_at = Instant::now();
                let (opened, result) = match sources.open(request).await {
                    Ok(chunks) => (true, pump(chunks, &origin, batcher, &mut cursor).await),
                    Err(error) => (false, Err(error)),
                };
                let since = before.or_else(|| opened.then_some(requested_at));
                SourceResult { key, origin, name, node, cursor, opened, since, result }
            });
        }
        self.reader.more_may_come(&state)
    }

    /// Notifies the client, once per down node, of the output that cannot be read.
    async fn notify_down_nodes(&mut self, state: &State, sources: &[Source<'_>]) {
        let is_down =
            |node: &NodeId| state.nodes.get(node).is_some_and(|node| node.liveness == Liveness::Down);
        self.notified_down.retain(is_down);
        let mut unreadable = Unreadable::default();
        let new = |source: &&Source<'_>| !self.progress.contains_key(&source.key()) && is_down(&source.node);
        for source in sources.iter().filter(new) {
            self.notified_down.insert(source.node);
            let error = Error::unavailable("the node is down");
            unreadable.record(source.node, source.name(), &error, source.superseded);
        }
        self.notify_unreadable(unreadable, state).await;
    }

    async fn notify_unreadable(&self, unreadable: Unreadable, state: &State) {
        for notice in unreadable.into_notices(state, now()) {
            self.reader.notify(notice).await;
        }
    }

    /// Handles a finished source. If it was interrupted and its allocation is still live, schedules it to
    /// resume after the last line sent.
    async fn on_source_finished(&mut self, ended: Option<SourceResult>) {
        let Some(SourceResult { key, origin, name, node, cursor, opened, since, result }) = ended else {
            return;
        };
        let state = self.reader.cluster.snapshot();
        let is_live = state.allocs.get(key.0).is_some_and(|alloc| !alloc.is_terminal());
        let Err(error) = result else {
            self.progress.insert(key, Progress::Done);
            return;
        };
        let rest = if cursor.can_resume() {
            "resuming after the last line as soon as possible"
        } else {
            "lines may be missing"
        };
        let reopen_at = Instant::now() + REOPEN_DELAY;
        let progress = if is_live { Progress::Interrupted(reopen_at, cursor, since) } else { Progress::Done };
        let before = self.progress.insert(key, progress);
        let already_notified =
            !opened && matches!(before, Some(Progress::Retrying)) || self.notified_down.contains(&node);
        match (already_notified, opened) {
            (true, _) => {}
            (false, false) => {
                let mut unreadable = Unreadable::default();
                unreadable.record(node, name, &error, false);
                self.notify_unreadable(unreadable, &state).await;
            }
            (false, true) if is_live => {
                let notice = format!("node {}: {}; {rest}", origin.node, error.message);
                self.reader.notify(LogChunk { notice, missing: false, ..origin }).await;
            }
            (false, true) => self.reader.notify(self.reader.error_notice(origin, error)).await,
        }
    }

    fn next_reopen(&self) -> Option<Instant> {
        let reopen_at = |progress: &Progress| match progress {
            Progress::Interrupted(at, ..) => Some(*at),
            _ => None,
        };
        self.progress.values().filter_map(reopen_at).min()
    }

    async fn notify_limit(&mut self) {
        if !self.notified_limit {
            self.notified_limit = true;
            let notice = format!("at most {} tasks can be followed at once: name an allocation", LOG_SOURCES);
            self.reader.notify(notice_chunk(notice, true)).await;
        }
    }
}

/// Forwards the output of one source until it ends.
async fn pump(
    chunks: LineStream,
    origin: &LogChunk,
    mut batcher: Batcher,
    cursor: &mut Cursor,
) -> Result<(), Error> {
    let (mut buffer, mut result) = (LineBuffer::default(), Ok(()));
    let mut ready = chunks.ready_chunks(LOG_PIECES_QUEUED);
    'chunks: while let Some(chunks) = ready.next().await {
        for chunk in chunks {
            match chunk {
                Ok(lines) => {
                    if let Some(lines) = buffer.push(lines).and_then(|lines| cursor.advance(lines)) {
                        batcher.push(origin, lines).await;
                    }
                }
                Err(error) => {
                    result = Err(error);
                    break 'chunks;
                }
            }
        }
        batcher.flush().await;
    }
    for lines in buffer.finish().filter_map(|lines| cursor.advance(lines)) {
        batcher.push(origin, lines).await;
    }
    batcher.flush().await;
    result
}
