//! The log pages, their stream of lines, and the download.

use std::fmt::Write;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{RawPathParams, State};
use axum::response::{IntoResponse, Response};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use http::{Uri, header};
use proto::api::streams;
use proto::error::{Error, Kind};
use proto::ids::AllocId;
use proto::text::sanitize;
use proto::time::Timestamp;
use proto::view::JobStatus;
use proto::wire::v1::LogChunk;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use ui::Page;
use ui::pages::alloc::AllocHeader;
use ui::pages::logs::{Header, LogPage};

use super::{Source, document, job, live, parse, viewer};
use crate::api::Context;
use crate::api::handlers::{self, Call, Caller};

/// The stored lines that a stream starts with, divided among its tasks.
const STORED_LINES: usize = 2000;
/// The most tasks in one stream. Each needs a connection from an agent.
const MAX_TASKS: usize = 200;
/// The most ended allocations that a stream reads after a reconnect.
const MAX_MISSED: usize = 20;
/// The most characters of a line that the browser gets.
const LINE_CHARS: usize = 2000;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The parameters of a log page, and of its stream and download.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(in crate::api) struct Logs {
    namespace: String,
    name: String,
    /// Set instead of the job on an allocation's page.
    id: String,
    /// The selected allocation of the job.
    alloc: String,
    task: String,
    run: Option<u64>,
    q: String,
    times: String,
    /// After a reconnect: for how many milliseconds the browser may have missed lines.
    away: Option<u64>,
}

impl Source for Logs {
    async fn render(&mut self, call: Call<'_>) -> Result<Page, Error> {
        let header = if self.id.is_empty() {
            Header::Job(Box::new(job::header(call, &self.namespace, &self.name, "Logs")?))
        } else {
            let alloc = handlers::alloc_status(call, "", &self.id)?;
            Header::Alloc(Box::new(AllocHeader { viewer: viewer(call.caller), alloc, tab: "Logs" }))
        };
        let Self { alloc, task, run, q, times, .. } = self.clone();
        Ok(LogPage { header, alloc, task, run, filter: q, has_times: !times.is_empty() }.page())
    }
}

/// An event for `assets/logs.js`.
#[derive(Debug, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Update {
    /// A read starts. It repeats the last lines of each task, from which the browser removes the duplicates.
    Read {
        live: bool,
    },
    Lines {
        alloc: AllocId,
        name: String,
        task: String,
        node: String,
        stderr: bool,
        time: Option<u64>,
        lines: Vec<String>,
    },
    Notice {
        text: String,
    },
    /// No lines arrive for now, for this reason.
    Idle {
        text: String,
    },
}

impl From<LogChunk> for Update {
    fn from(chunk: LogChunk) -> Self {
        let name = format!("{}.{}", chunk.group, chunk.index);
        let LogChunk { alloc_id, group, task, node, stderr, at_ms, data, notice, .. } = chunk;
        if !notice.is_empty() {
            let text = if group.is_empty() { notice } else { format!("{name} {task}: {notice}") };
            return Self::Notice { text };
        }
        let cut = |line: &str| match line.char_indices().nth(LINE_CHARS) {
            None => line.to_owned(),
            Some((end, _)) => format!("{}… (the download has the whole line)", &line[..end]),
        };
        let lines = String::from_utf8_lossy(&data).lines().map(cut).collect();
        Self::Lines { alloc: AllocId(alloc_id), name, task, node, stderr, time: at_ms, lines }
    }
}

impl Logs {
    fn query(&self) -> streams::Logs {
        streams::Logs {
            namespace: self.namespace.clone(),
            name: if self.alloc.is_empty() { self.name.clone() } else { self.alloc.clone() },
            task: self.task.clone(),
            run: self.run,
            timestamps: true,
            ..streams::Logs::default()
        }
    }

    fn job(&self, call: Call<'_>) -> Result<JobStatus, Error> {
        handlers::job_status(call, &self.namespace, &self.name)
    }

    /// Returns the reads of a stream: the allocations that ended while the browser was away, the stored lines in time
    /// order, and the live lines. All have the same limit, so the browser notices a gap by the missing overlap.
    fn reads(&self, job: &JobStatus, now: Timestamp) -> Result<Vec<streams::Logs>, Error> {
        let is_whole_job = self.alloc.is_empty() && self.run.is_none();
        let live = job.allocs.iter().filter(|alloc| is_whole_job && !alloc.state.is_terminal());
        let tasks =
            live.flat_map(|alloc| &alloc.tasks).filter(|it| self.task.is_empty() || it.name == self.task);
        let tasks = tasks.count().max(1);
        if tasks >= MAX_TASKS {
            return Err(Error::refused("this job has too many tasks to follow: select an allocation"));
        }
        let stored = streams::Logs { tail: Some((STORED_LINES / tasks) as u32), ..self.query() };
        let left = self.away.filter(|_| is_whole_job).map(|away| Timestamp(now.0.saturating_sub(away)));
        let missed = job.allocs.iter().filter(|alloc| left.is_some() && alloc.ended_at >= left);
        let mut missed: Vec<AllocId> = missed.map(|alloc| alloc.id).collect();
        missed.sort_unstable();
        let missed = missed.split_off(missed.len().saturating_sub(MAX_MISSED)).into_iter();
        let mut reads: Vec<_> =
            missed.map(|id| streams::Logs { name: id.to_string(), ..stored.clone() }).collect();
        reads.extend([stored.clone(), streams::Logs { follow: true, ..stored }]);
        Ok(reads)
    }

    /// Ends when the job has a newer allocation than in `job`, so that the browser connects again.
    async fn wait_for_alloc(self, job: JobStatus, context: Context, caller: Caller) {
        let newest = |job: &JobStatus| job.allocs.iter().map(|alloc| alloc.id).max();
        let mut revisions = context.cluster.revisions();
        while self.job(context.call(&caller)).is_ok_and(|now| newest(&now) <= newest(&job)) {
            sleep(RETRY_DELAY).await;
            if revisions.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Runs the reads one after the other. If one fails, the stream ends soon, and the browser connects again.
fn updates(
    logs: Logs,
    job: JobStatus,
    context: Context,
    caller: Caller,
) -> impl Stream<Item = Update> + Send + use<> {
    let reads = logs.reads(&job, context.cluster.now());
    let reads = reads.map_or_else(|error| vec![Err(error)], |reads| reads.into_iter().map(Ok).collect());
    let end =
        idle("no task is running".to_owned(), logs.wait_for_alloc(job, context.clone(), caller.clone()));
    let parts = reads.into_iter().map(move |query| {
        let query: streams::Logs = query?;
        let start = Update::Read { live: query.follow };
        let chunks = handlers::logs::logs(&context.cluster, &context.sources, &caller, query, false)?;
        Ok(stream::iter([start]).chain(chunks.map(Update::from)).boxed())
    });
    let parts = parts.chain([Ok(end)]).scan(false, |has_failed, part: Result<_, Error>| {
        let is_wanted = !std::mem::replace(has_failed, part.is_err());
        let failed = |error: Error| match error.kind {
            Kind::NotLeader => idle("logs need a leader, and there is none".to_owned(), sleep(RETRY_DELAY)),
            _ => idle(error.message, sleep(RETRY_DELAY)),
        };
        is_wanted.then(|| part.unwrap_or_else(failed))
    });
    stream::iter(parts).flatten()
}

/// Says why no lines arrive, and ends when `until` does.
fn idle(text: String, until: impl Future<Output = ()> + Send + 'static) -> BoxStream<'static, Update> {
    stream::iter([Update::Idle { text }]).chain(stream::pending().take_until(until)).boxed()
}

/// Streams the last lines of a job, and then the new ones.
pub(in crate::api) async fn follow(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    (path, uri): (RawPathParams, Uri),
) -> Response {
    let with_job = |logs: Logs| logs.job(context.call(&caller)).map(|job| (job, logs));
    match parse::<Logs>(&path, &uri).and_then(with_job) {
        Ok((job, logs)) => live::events(&context, updates(logs, job, context.clone(), caller)),
        Err(error) => document(Err(error), Some(&viewer(&caller)), false, &context),
    }
}

/// Sends all stored output of the selected tasks as a text file.
pub(in crate::api) async fn download(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    (path, uri): (RawPathParams, Uri),
) -> Response {
    let response = parse::<Logs>(&path, &uri).and_then(|logs| {
        let query = streams::Logs { all: logs.run.is_none(), ..logs.query() };
        let chunks = handlers::logs::logs(&context.cluster, &context.sources, &caller, query, false)?;
        let name = logs.name.replace(|char: char| !char.is_ascii_alphanumeric(), "-");
        let headers = [
            (header::CONTENT_TYPE, "text/plain; charset=utf-8".to_owned()),
            (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}.log\"")),
        ];
        let body = Body::from_stream(chunks.map(|chunk| Ok::<_, !>(file_lines(&chunk))));
        Ok((headers, body).into_response())
    });
    response.unwrap_or_else(|error| document(Err(error), Some(&viewer(&caller)), false, &context))
}

/// Prefixes each line with its time and source, and removes escape sequences.
fn file_lines(chunk: &LogChunk) -> String {
    let LogChunk { group, index, task, notice, .. } = chunk;
    let alloc = AllocId(chunk.alloc_id);
    let source = if group.is_empty() { String::new() } else { format!("{group}.{index} {alloc} {task} ") };
    if !notice.is_empty() {
        return sanitize(&format!("minijob: {source}{notice}\n"));
    }
    let time = chunk.at_ms.map_or_else(|| "-".to_owned(), |ms| Timestamp(ms).to_string());
    let stream = if chunk.stderr { "stderr" } else { "stdout" };
    String::from_utf8_lossy(&chunk.data).lines().fold(String::new(), |mut text, line| {
        writeln!(text, "{time} {source}{stream} {}", sanitize(line)).ok();
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::live::LiveCluster;

    #[test]
    fn long_lines_are_cut_for_the_page_and_whole_in_the_file() {
        let long = "é".repeat(LINE_CHARS + 1);
        let chunk = LogChunk {
            job: String::new(),
            alloc_id: 1,
            group: "web".into(),
            index: 2,
            task: "app".into(),
            node: "n1".into(),
            stderr: true,
            at_ms: None,
            data: format!("\u{1b}[31mred\r\n{long}").into(),
            notice: String::new(),
            missing: false,
        };
        let prefix = format!("- web.2 {} app stderr", AllocId(chunk.alloc_id));
        assert_eq!(file_lines(&chunk), format!("{prefix} red\n{prefix} {long}\n"));
        let Update::Lines { lines, .. } = chunk.into() else { panic!("not lines") };
        assert_eq!(
            lines,
            ["\u{1b}[31mred".to_owned(), format!("{}… (the download has the whole line)", &long[2..])]
        );
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn reconnect_also_reads_the_allocations_that_ended_meanwhile() {
        let live = LiveCluster::leading().await;
        live.node(1).await;
        live.put(&crate::testing::job("web", 1)).await;
        let id = live.placed("web", 1).await;
        live.report_running(1).await;
        let mut job = handlers::job_status(live.context().call(&Caller::admin()), "default", "web").unwrap();
        job.allocs[0].ended_at = Some(Timestamp(5000));
        let reads = |job: &JobStatus, away| {
            let reads = Logs { name: "web".into(), away, ..Logs::default() }.reads(job, Timestamp(9000));
            reads.map(|reads| reads.into_iter().map(|read| (read.name, read.follow)).collect::<Vec<_>>())
        };
        let all = [(id.to_string(), false), ("web".into(), false), ("web".into(), true)];
        assert_eq!(reads(&job, Some(4000)).unwrap(), all);
        assert_eq!(reads(&job, Some(3999)).unwrap(), all[1..]);
        assert_eq!(reads(&job, None).unwrap(), all[1..]);
        job.allocs = vec![job.allocs[0].clone(); MAX_TASKS];
        assert_eq!(reads(&job, None).unwrap_err().kind, Kind::Refused);
    }
}
