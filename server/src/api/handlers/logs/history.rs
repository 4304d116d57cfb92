//! Merges stored logs by timestamp.
//!
//! At most one message per source is buffered. The order within a source is kept even if its timestamps go
//! backwards.

use std::collections::VecDeque;

use futures::StreamExt;
use futures::future::join_all;
use proto::error::{Error, Kind};
use proto::time::{Timestamp, now};

use super::batch::Batcher;
use super::lines::LineBuffer;
use super::select::Source;
use super::unreadable::Unreadable;
use super::{LineStream, Lines, LogChunk, LogRange, LogReader, notice_chunk};

/// Maximum tasks whose logs are merged at once. Each needs a connection from an agent.
const LOG_MERGED: usize = 100;

/// Sends the stored output, followed by notices about output that could not be read.
pub(super) async fn read(reader: LogReader) {
    let state = reader.cluster.snapshot();
    let found = reader.select(&state);
    if LogRange::of(&reader.query) != LogRange::EMPTY {
        reader.notify_omitted(found.omitted).await;
    }
    if found.sources.len() > LOG_MERGED {
        let notice = format!(
            "there are more than {LOG_MERGED} tasks, so their output is sorted by time only within batches of that size"
        );
        reader.notify(notice_chunk(notice, false)).await;
    }

    let mut unreadable = Unreadable::default();
    let mut broken = Vec::new();
    let request =
        |source: &Source<'_>| source.request(reader.requester.clone(), LogRange::of(&reader.query), false);
    for batch in found.sources.chunks(LOG_MERGED) {
        let opened = join_all(batch.iter().map(|source| reader.sources.open(request(source)))).await;
        let mut inputs = Vec::new();
        for (source, opened) in batch.iter().zip(opened) {
            match opened {
                Ok(chunks) => inputs.push(MergeInput::new(source.origin(&state), source.superseded, chunks)),
                Err(error) => unreadable.record(source.node, source.name(), &error, source.superseded),
            }
        }

        merge(&mut inputs, Batcher::new(reader.sender.clone(), reader.query.timestamps)).await;
        broken.extend(inputs.into_iter().filter_map(|input| input.into_error_notice(&reader)));
    }

    let notices = unreadable.into_notices(&reader.cluster.snapshot(), now());
    for notice in broken.into_iter().chain(notices) {
        reader.notify(notice).await;
    }
}

async fn merge(inputs: &mut [MergeInput], mut batcher: Batcher) {
    loop {
        for input in inputs.iter_mut().filter(|input| input.needs_fill()) {
            // The read may wait for a slow node, so send the finished lines first.
            batcher.flush().await;
            input.fill().await;
        }

        let first = inputs.iter_mut().filter(|input| !input.ready.is_empty()).min_by_key(|input| input.key());
        let Some(input) = first else { break };
        if let Some(lines) = input.take() {
            batcher.push(&input.origin, lines).await;
        }
    }
    batcher.flush().await;
}

/// An open source that takes part in the merge.
struct MergeInput {
    origin: LogChunk,
    superseded: bool,
    chunks: LineStream,
    ended: bool,
    error: Option<Error>,
    buffer: LineBuffer,
    ready: VecDeque<Lines>,
    /// The latest timestamp returned so far.
    latest: Option<Timestamp>,
}

impl MergeInput {
    fn new(origin: LogChunk, superseded: bool, chunks: LineStream) -> Self {
        Self {
            origin,
            superseded,
            chunks,
            ended: false,
            error: None,
            buffer: LineBuffer::default(),
            ready: VecDeque::new(),
            latest: None,
        }
    }

    /// Returns whether more must be read before the next line is known.
    fn needs_fill(&self) -> bool {
        self.ready.is_empty() && !self.ended
    }

    /// Returns the sort key of the next line. The key never decreases, and lines without a timestamp come
    /// immediately.
    fn key(&self) -> Option<Timestamp> {
        self.latest.max(self.ready.front().and_then(|lines| lines.time))
    }

    fn take(&mut self) -> Option<Lines> {
        self.latest = self.key();
        self.ready.pop_front()
    }

    /// Reads until a line is available or the source ends.
    async fn fill(&mut self) {
        while self.needs_fill() {
            match self.chunks.next().await {
                Some(Ok(lines)) => self.ready.extend(self.buffer.push(lines)),
                end => {
                    self.ready.extend(self.buffer.finish());
                    self.error = end.and_then(Result::err);
                    self.ended = true;
                }
            }
        }
    }

    /// Returns a notice if the source ended with an error. Deleted output of a superseded allocation is not
    /// reported.
    fn into_error_notice(self, reader: &LogReader) -> Option<LogChunk> {
        let error = self.error?;
        let is_expected = error.kind == Kind::NotFound && self.superseded;
        (!is_expected).then(|| reader.error_notice(self.origin, error))
    }
}
