//! Searches the logs of all allocations that this node still has, and sends the matches to a server.

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use executor::logs::Stream;
use proto::ids::AllocId;
use proto::search::{LogSearch, Tail};
use proto::time::{Timestamp, now};
use proto::wire::v1::{LogChunk, LogsUp};
use tokio::sync::mpsc::Sender;

use super::task_ops::TaskOps;
use crate::logs::search::{Match, Search};
use crate::runner::allocs::view::View;
use crate::runner::tasks::dirs::TaskDirs;

/// The time that a search may work. Waiting for a slow reader does not count.
const TIME_LIMIT: Duration = Duration::from_secs(60);
const MESSAGE_BYTES: usize = 32 << 10;

/// Returns when all matches are sent. The search stops when the server closes the stream.
pub(super) async fn run(ops: &TaskOps, request: &[u8], sender: Sender<LogsUp>) -> io::Result<()> {
    let allocs = ops.tasks.store.root();
    let query: LogSearch = proto::encoding::decode(request).map_err(io::Error::other)?;
    let views = ops.manager.views().await.map_err(io::Error::other)?;
    let origins: Vec<_> = views.into_values().flat_map(|view| origins(&query, &view)).collect();
    let work = move || {
        let mut output = Output { sender, matches: Vec::new(), bytes: 0 };
        let result = search(&query, &allocs, &origins, &mut output);
        output.flush();
        result
    };
    tokio::task::spawn_blocking(work).await?
}

/// Returns an empty chunk for each stream of an allocation that the query selects.
fn origins(query: &LogSearch, view: &View) -> Vec<LogChunk> {
    let spec = &view.spec;
    let is_selected = query.jobs.contains(&spec.job_key())
        && query.group.as_ref().is_none_or(|group| *group == spec.group_name)
        && query.index.is_none_or(|index| index == spec.index)
        && query.alloc.is_none_or(|id| id == view.status.id)
        && query.run.is_none_or(|id| spec.run.as_ref().is_some_and(|run| run.id == id));
    let is_wanted = |task: &&String| is_selected && query.task.as_ref().is_none_or(|it| it == *task);
    let tasks = spec.group.tasks.keys().filter(is_wanted);
    let origin = |task: &String, stderr| LogChunk {
        alloc_id: view.status.id.0,
        job: spec.job_key().to_string(),
        group: spec.group_name.clone(),
        index: spec.index,
        task: task.clone(),
        stderr,
        ..LogChunk::default()
    };
    let streams = tasks.flat_map(|task| [false, true].map(|stderr| origin(task, stderr)));
    streams.filter(|origin| query.stderr.is_none_or(|stderr| stderr == origin.stderr)).collect()
}

fn search(query: &LogSearch, allocs: &Path, origins: &[LogChunk], output: &mut Output) -> io::Result<()> {
    let (deadline, sender) = (Cell::new(Instant::now() + TIME_LIMIT), output.sender.clone());
    let may_continue = || match sender.is_closed() || Instant::now() > deadline.get() {
        true => Err(io::Error::other(
            "the search took more than a minute; use a shorter range or a simpler pattern",
        )),
        false => Ok(()),
    };
    let ago = |ms: u64| Timestamp(now().0.saturating_sub(ms));
    let times = query.since_ms.map_or(Timestamp(0), ago)..=query.until_ms.map_or(Timestamp(u64::MAX), ago);
    let times = query.between.map_or(times, |(first, last)| first..=last);
    let mut search = Search::new(query.regex().map_err(io::Error::other)?, times, &may_continue);
    search.context = query.context.into();
    for LogChunk { alloc_id, task, stderr, .. } in origins {
        let dir = TaskDirs::new(&allocs.join(AllocId(*alloc_id).to_string()), task).logs;
        search.add(&dir, task, if *stderr { Stream::Stderr } else { Stream::Stdout })?;
    }
    let mut send = |found: Match| {
        let started = Instant::now();
        let origin = origins[found.stream].clone();
        output.push(LogChunk { at_ms: Some(found.time.0), data: found.line, ..origin });
        deadline.set(deadline.get() + started.elapsed());
    };
    let mut tail = query.tail.map(Tail::new);
    while let Some(found) = search.next_match()? {
        match &mut tail {
            Some(tail) => tail.push(found.line.len(), found),
            None => send(found),
        }
    }
    tail.into_iter().flat_map(Tail::into_lines).for_each(send);
    Ok(())
}

struct Output {
    sender: Sender<LogsUp>,
    matches: Vec<LogChunk>,
    bytes: usize,
}

impl Output {
    fn push(&mut self, line: LogChunk) {
        self.bytes += line.data.len() + size_of::<LogChunk>();
        self.matches.push(line);
        if self.bytes >= MESSAGE_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        self.bytes = 0;
        let matches = std::mem::take(&mut self.matches);
        // The search notices a closed stream at its next block.
        self.sender.blocking_send(LogsUp { matches, ..LogsUp::default() }).ok();
    }
}
