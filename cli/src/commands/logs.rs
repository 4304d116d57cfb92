//! `minijob logs`: prints task output unmodified.

use proto::api::grpc::encode;
use proto::api::streams::Logs;
use proto::ids::{AllocId, JobKey};
use proto::model::ExitReason;
use proto::time::{Timestamp, now};
use proto::view::{JobStatus, JobSummary, TaskView};
use proto::wire::v1;
use serde::Serialize;

use super::target::{self, Target};
use crate::api_client::{self, Servers, is_transient, pause_for_outage, with_servers};
use crate::commands::since::Since;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::merge::{Merger, Source};
use crate::output::{Out, Stderr, local_time};

const EXAMPLES: &str = "\
Examples:
  minijob logs -f web                 Follow all allocations of a job
  minijob logs shop/api               Show one service of job shop
  minijob logs web.api.0 -n 100       Show the last 100 lines of an allocation
  minijob logs -t web                 Show timestamps
  minijob logs web --since 10m        Show the last ten minutes
  minijob logs shop shipper --stderr  Show the standard error of one task
  minijob logs backup --run 17        Show one run of a scheduled job
  minijob logs --grep 'fatal|panic'   Search all jobs
  minijob logs web --since 03:00 --until 03:20

Stored logs are sorted by time, and followed logs are printed as they arrive.
For each active slot, the newest allocation is shown, along with the one it
replaced within the same job version. --follow continues across replacements.

A search, which is any use of --grep, --until or --node, also covers ended
allocations, and its --tail counts the matches of all tasks together.

Exits with code 1 if some logs could not be read. --json prints one JSON
document per line.";

#[derive(Clone, Debug, Default, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job, service (shop/api) or allocation (web.0, shop.api.0 or ID prefix) [default: search all jobs]
    #[arg(value_name = "JOB[/SERVICE] or ALLOC", required_unless_present_any = ["grep", "since", "until", "node"])]
    pub target: Option<String>,
    /// Only show this task
    pub task: Option<String>,
    /// Follow new output
    #[arg(short, long)]
    pub follow: bool,
    /// Start with the last N lines of each task; `-n N` works too [default: all]
    #[arg(long, value_name = "N")]
    pub tail: Option<u32>,
    /// Show logs since a duration ago (10m) or a time (03:10, 2026-11-21T09:30:00Z)
    #[arg(long, value_name = "TIME", value_parser = Since::parse)]
    pub since: Option<Since>,
    /// Show logs until a duration ago or a time
    #[arg(long, value_name = "TIME", value_parser = Since::parse)]
    pub until: Option<Since>,
    /// Only show the lines that contain this regular expression
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    pub grep: Option<String>,
    /// Ignore case in the pattern
    #[arg(short, long)]
    pub ignore_case: bool,
    /// Only search this node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Only show standard error
    #[arg(long)]
    pub stderr: bool,
    /// Show the approximate time of each line
    #[arg(short, long)]
    pub timestamps: bool,
    /// Include older allocations and slots that were scaled down
    #[arg(long)]
    pub all: bool,
    /// Show this run of a scheduled or parameterized job [default: the latest]
    #[arg(long, value_name = "N", conflicts_with = "all")]
    pub run: Option<u64>,
}

/// One log line in `--json` output.
#[derive(Serialize)]
struct JsonLine<'a> {
    /// `None` if the time is unknown.
    time: Option<Timestamp>,
    alloc: AllocId,
    name: String,
    node: &'a str,
    task: &'a str,
    stream: &'a str,
    line: std::borrow::Cow<'a, str>,
}

/// # Errors
/// Fails if the server rejects the request or, without `--follow`, if the connection is lost.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let Some(subject) = &args.target else { return search_namespace(args, global, &mut out) };
    let (read, found) = with_servers(global, async |servers| {
        let (mut found, service) = target::find_with_service(&servers, global, subject).await?;
        if let (Target::Job(job), Some(service)) = (&mut found, &service) {
            job.view.allocs.retain(|alloc| alloc.group == service.group);
        }
        let suffix = service.as_ref().map(|service| format!("/{}", service.group)).unwrap_or_default();
        let (job, namespace, target, sources) = match &found {
            Target::Job(job) => {
                let JobSummary { name, namespace, .. } = &job.view.summary;
                (name, namespace, format!("{name}{suffix}"), count_sources(&job.view))
            }
            Target::Alloc(alloc) => {
                (&alloc.view.job, &alloc.view.namespace, alloc.view.id.to_string(), alloc.view.tasks.len())
            }
        };
        let request = Logs {
            namespace: namespace.clone(),
            name: target,
            task: args.task.clone().or(service.and_then(|service| service.task)).unwrap_or_default(),
            ..args.filters(&out)
        };
        let merged = sources > 1 && (args.task.is_none() || matches!(found, Target::Job(_)));
        let merger = Merger::new(job, merged, out.paint);
        let read = stream(&servers, request, merger, &mut out, Stderr::new(global)).await?;
        Ok((read, found))
    })?;
    if read == ReadOutcome::Empty && !args.follow {
        Stderr::new(global).notice(&empty_notice(args, subject, &found));
    }
    Ok(read.exit())
}

fn search_namespace(args: &Args, global: &Global, out: &mut Out) -> Result<Exit, Failure> {
    let namespace = global.namespace().unwrap_or_default().to_owned();
    let request = Logs { namespace, name: Logs::ALL_JOBS.to_owned(), ..args.filters(out) };
    let (merger, stderr) = (Merger::new("", true, out.paint), Stderr::new(global));
    let read = with_servers(global, async |servers| stream(&servers, request, merger, out, stderr).await)?;
    if read == ReadOutcome::Empty {
        stderr.notice("no job has logs that match the filters");
    }
    Ok(read.exit())
}

impl Args {
    /// Returns a request without a target.
    fn filters(&self, out: &Out) -> Logs {
        let flags = if self.ignore_case { "(?i)" } else { "" };
        Logs {
            follow: self.follow,
            tail: self.tail,
            stderr: self.stderr,
            since: self.since.map(|since| since.age(now())),
            until: self.until.map(|until| until.age(now())),
            grep: self.grep.as_ref().map(|pattern| format!("{flags}{pattern}")),
            node: self.node.clone().unwrap_or_default(),
            all: self.all,
            run: self.run,
            timestamps: self.timestamps || out.json,
            ..Logs::default()
        }
    }
}

/// Explains why there are no logs.
fn empty_notice(args: &Args, subject: &str, found: &Target) -> String {
    let allocs = match found {
        Target::Job(job) => job.view.allocs.as_slice(),
        Target::Alloc(alloc) => std::slice::from_ref(&alloc.view),
    };
    let tasks = || allocs.iter().flat_map(|alloc| &alloc.tasks);
    let has_run = |task: &TaskView| match &task.last_exit {
        Some(end) => !matches!(end.reason, ExitReason::StartFailed { .. }),
        None => task.started_at.is_some(),
    };
    let explained = match found {
        Target::Job(job) => JobKey::new(&job.view.summary.namespace, &job.view.summary.name).to_string(),
        Target::Alloc(_) => subject.to_owned(),
    };
    if matches!(found, Target::Job(job) if job.view.summary.runs.is_some()) {
        return format!("{subject} has no matching logs; `minijob runs {explained}` lists its runs");
    }
    if !tasks().any(has_run) {
        let reason = tasks().find_map(|task| task.last_exit.as_ref()).map(|end| end.reason.to_string());
        return match reason {
            Some(reason) => format!("{subject} has never run: {reason}"),
            None => format!("{subject} has never run; run `minijob why {explained}` for details"),
        };
    }
    let is_filtered = args.task.is_some() || args.tail.is_some() || args.since.is_some() || args.stderr;
    if is_filtered || args.grep.is_some() || args.until.is_some() || args.node.is_some() {
        format!("{subject} has no logs that match the filters")
    } else {
        format!("{subject} has no logs")
    }
}

/// Counts the distinct slot and task pairs. An allocation and its replacement are one source.
fn count_sources(job: &JobStatus) -> usize {
    // Only one run is shown at first, and the runs may have had different slots.
    if job.summary.runs.is_some() {
        return job.allocs.first().map_or(0, |alloc| alloc.tasks.len());
    }
    let sources =
        job.allocs.iter().flat_map(|it| it.tasks.iter().map(|task| (&it.group, it.index, &task.name)));
    sources.collect::<std::collections::BTreeSet<_>>().len()
}

/// Whether all requested logs could be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The read succeeded, but there was no output.
    Empty,
    Complete,
    /// Some logs could not be read, and a notice was printed.
    Partial,
}

impl ReadOutcome {
    fn exit(self) -> Exit {
        if self == Self::Partial { Exit::FAILED } else { Exit::SUCCESS }
    }
}

/// Prints logs until the server ends the stream. When following, reconnects after a lost connection and
/// prints a notice.
///
/// # Errors
/// Fails if the server rejects the request, or with [`proto::error::Kind::Unavailable`] if the connection is lost while not
/// following.
pub async fn stream(
    servers: &Servers,
    mut request: Logs,
    merger: Merger,
    out: &mut Out,
    stderr: Stderr,
) -> Result<ReadOutcome, Failure> {
    let mut sink = LogSink { merger, out, read: ReadOutcome::Empty, disconnected: false };
    loop {
        let error = match stream_once(servers, &mut request, &mut sink, stderr).await {
            Ok(()) => return Ok(sink.read),
            Err(Failure::Rejected(error)) if request.follow && is_transient(&error) => error,
            Err(failure) => return Err(failure),
        };
        pause_for_outage(&mut sink.disconnected, stderr, &format!("{}; reconnecting", error.message)).await;
    }
}

/// The output destination and the state that survives a reconnect.
struct LogSink<'a> {
    merger: Merger,
    out: &'a mut Out,
    read: ReadOutcome,
    /// Whether the user has been notified of a lost connection.
    disconnected: bool,
}

/// Once output has been printed, `request` is changed to resume at the end, which avoids duplicates.
async fn stream_once(
    servers: &Servers,
    request: &mut Logs,
    sink: &mut LogSink<'_>,
    stderr: Stderr,
) -> Result<(), Failure> {
    let document = &encode(&*request)?;
    let call = |client| async move { api_client::streams(client).logs(document.clone()).await };
    let mut chunks = servers.call(call).await?;
    if std::mem::take(&mut sink.disconnected) {
        stderr.notice(match request.tail {
            Some(0) => "reconnected; run `minijob logs --tail N` to see missed output",
            _ => "reconnected",
        });
    }
    while let Some(chunk) = chunks.message().await.map_err(|status| api_client::stream_error(&status))? {
        if sink.read == ReadOutcome::Empty {
            sink.read = ReadOutcome::Complete;
        }
        if !chunk.notice.is_empty() {
            stderr.notice(&chunk.notice);
            if chunk.missing {
                sink.read = ReadOutcome::Partial;
            }
            continue;
        }
        (request.tail, request.since) = (Some(0), None);
        if sink.out.json {
            write_json_lines(&chunk, &sink.merger, sink.out)?;
        } else {
            let time = request.timestamps.then(|| {
                chunk.at_ms.map_or_else(
                    || "-".to_owned(),
                    |at| local_time(Timestamp(at), "%Y-%m-%dT%H:%M:%S.%3f%:z"),
                )
            });
            let bytes = sink.merger.push(source_of(&chunk), time.as_deref(), &chunk.data);
            sink.out.bytes(&bytes)?;
        }
    }
    Ok(())
}

fn source_of(chunk: &v1::LogChunk) -> Source {
    Source {
        job: chunk.job.clone(),
        group: chunk.group.clone(),
        index: chunk.index,
        task: chunk.task.clone(),
    }
}

fn write_json_lines(chunk: &v1::LogChunk, merger: &Merger, out: &mut Out) -> Result<(), Failure> {
    let data = chunk.data.strip_suffix(b"\n").unwrap_or(&chunk.data);
    for line in data.split(|byte| *byte == b'\n') {
        out.write_json(&JsonLine {
            time: chunk.at_ms.map(Timestamp),
            alloc: AllocId(chunk.alloc_id),
            node: &chunk.node,
            name: merger.name(&source_of(chunk)),
            task: &chunk.task,
            stream: if chunk.stderr { "stderr" } else { "stdout" },
            line: String::from_utf8_lossy(line),
        })?;
    }
    Ok(())
}
