//! Copies container output from Docker to the task's log files. Docker buffers it while the agent is down.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bollard::container::LogOutput;
use bollard::query_parameters::LogsOptions;
use executor::logs::extra::ExtraWriter;
use executor::logs::redact::OutputFilter;
use executor::logs::writer::{LogTarget, Sink};
use executor::logs::{Destinations, Policy, Stream, files};
use executor::protocol::TAIL_BYTES_MAX;
use futures::StreamExt;
use proto::ids::AllocId;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::cursor::Cursor;
use super::daemon::Daemon;
use super::label;
use crate::drivers::monitor::output_dropped;
use crate::drivers::{AttemptId, DRIVER_RETRY_FIRST, DRIVER_RETRY_MAX, StartSpec, UserIds};
use crate::node::problems::{Conditions, Problem};

/// Maximum number of log entries per write.
const BATCH_SIZE: usize = 256;
/// How long a batch waits for more entries. Docker sends each line separately.
const BATCH_DELAY: Duration = Duration::from_millis(20);
const MAX_READ_ATTEMPTS: u32 = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OutputTarget {
    pub(super) dir: PathBuf,
    pub(super) policy: Policy,
    pub(super) sinks: Destinations,
    pub(super) secrets: Option<PathBuf>,
}

impl OutputTarget {
    pub(super) fn from_spec(spec: &StartSpec) -> OutputTarget {
        OutputTarget {
            dir: spec.log_dir.clone(),
            policy: spec.logs,
            secrets: spec.secrets_file.clone(),
            sinks: spec.log_sinks.clone(),
        }
    }

    pub(super) fn to_label(&self) -> String {
        let OutputTarget { dir, policy, secrets, sinks } = self;
        let owner = sinks.owner.as_ref().map(|owner| owner.uid);
        json!({ "owner": owner, "dir": dir, "secrets": secrets, "files": policy.files, "bytes": policy.file_bytes, "file": sinks.file, "journal": sinks.journal })
            .to_string()
    }

    pub(super) fn from_labels(labels: &HashMap<String, String>) -> Option<OutputTarget> {
        let text: Value = serde_json::from_str(labels.get(label::LOGS)?).ok()?;
        let field = |key: &str| text[key].as_str().map(str::to_owned);
        let policy = Policy { files: text["files"].as_u64()? as u32, file_bytes: text["bytes"].as_u64()? };
        let owner = text["owner"].as_u64().map(|id| UserIds::with_own_group(id as u32));
        let sinks = Destinations { file: field("file").map(Into::into), journal: field("journal"), owner };
        let secrets = field("secrets").map(Into::into);
        Some(OutputTarget { dir: field("dir")?.into(), policy, sinks, secrets })
    }
}

/// One run of a container.
pub(super) struct Source {
    pub(super) docker_id: String,
    /// The PID of the main process, which distinguishes the run from later ones.
    pub(super) pid: u32,
}

/// Copies the output of an attempt until it has exited and all output is written, then sets `done`. The
/// attempts of a container share one cursor, so this first waits for the reader of the previous attempt.
pub(super) async fn follow(
    daemon: Arc<Daemon>,
    conditions: Conditions,
    source: Source,
    id: AttemptId,
    target: OutputTarget,
    done: watch::Sender<bool>,
) {
    if let Err(error) = copy(&daemon, &conditions, &source, &id, target).await {
        let problem = Problem::one_time(format!("cannot write the output of a container: {error}"));
        conditions.of(AllocId(id.alloc)).raise("task output", problem);
    }
    done.send_replace(true);
}

async fn copy(
    daemon: &Daemon,
    conditions: &Conditions,
    source: &Source,
    id: &AttemptId,
    target: OutputTarget,
) -> io::Result<()> {
    let cursor = acquire_cursor(daemon, source, id, &target.dir).await?;
    let mut writer = Writer {
        cursor,
        sinks: Default::default(),
        filter: OutputFilter::open(target.secrets.as_deref()),
        extra: ExtraWriter::new(target.sinks.clone()),
        target,
        id: id.clone(),
    };
    let mut backoff = DRIVER_RETRY_FIRST;
    let (mut failures, mut has_exited) = (0, false);
    loop {
        if let Ok(client) = daemon.client().await {
            // Docker would withhold new output if the clock was set back behind the cursor.
            let is_past = |since: &i32| i64::from(*since) <= (executor::clock::wall_ms() / 1000) as i64;
            let options = LogsOptions {
                follow: !has_exited,
                stdout: true,
                stderr: true,
                timestamps: true,
                since: Some(writer.cursor.resume()).filter(is_past).unwrap_or(0),
                ..LogsOptions::default()
            };
            let mut entries = std::pin::pin!(client.logs(&source.docker_id, Some(options)).fuse());
            let mut reached_eof = true;
            while let Some(chunk) = next_batch(&mut entries).await {
                reached_eof = chunk.iter().all(Result::is_ok);
                let entries = chunk.into_iter().flatten().collect();
                backoff = DRIVER_RETRY_FIRST;
                let dropped = writer.dropped();
                writer = tokio::task::spawn_blocking(move || writer.write(entries))
                    .await
                    .map_err(io::Error::other)?;
                if writer.dropped() > dropped {
                    output_dropped(conditions, id);
                }
            }
            failures = if reached_eof { 0 } else { failures + 1 };
            // An exited container produces no new output, so give up after a few failed reads.
            if has_exited && (reached_eof || failures >= MAX_READ_ATTEMPTS) {
                return tokio::task::spawn_blocking(move || writer.finish()).await.map_err(io::Error::other);
            }
            // Docker may end a followed stream at the exit, before it has sent everything. Read once more.
            if !has_exited && !is_running(&client, source).await {
                has_exited = true;
                continue;
            }
        }
        // Docker is unavailable, but its containers may still be running.
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(DRIVER_RETRY_MAX);
    }
}

/// Waits for an entry, and returns it with those that follow within [`BATCH_DELAY`].
async fn next_batch<S: futures::stream::FusedStream + Unpin>(entries: &mut S) -> Option<Vec<S::Item>> {
    let mut batch = vec![entries.next().await?];
    let fill = async {
        while batch.len() < BATCH_SIZE
            && let Some(entry) = entries.next().await
        {
            batch.push(entry);
        }
    };
    let _ = tokio::time::timeout(BATCH_DELAY, fill).await;
    Some(batch)
}

/// Opens the cursor, retrying while the container runs. Docker keeps the output until a full disk has space.
async fn acquire_cursor(daemon: &Daemon, source: &Source, id: &AttemptId, dir: &Path) -> io::Result<Cursor> {
    loop {
        let error = match Cursor::acquire(dir, id) {
            Ok(Some(cursor)) => return Ok(cursor),
            Ok(None) => {
                tokio::time::sleep(DRIVER_RETRY_FIRST).await;
                continue;
            }
            Err(error) => error,
        };
        if let Ok(client) = daemon.client().await
            && !is_running(&client, source).await
        {
            return Err(error);
        }
        tokio::time::sleep(DRIVER_RETRY_MAX).await;
    }
}

/// Returns whether the run continues. Assumes so on a failed request, so that the caller retries.
async fn is_running(client: &bollard::Docker, source: &Source) -> bool {
    match client.inspect_container(&source.docker_id, None).await {
        Ok(container) => container
            .state
            .is_some_and(|state| state.running == Some(true) && state.pid == Some(source.pid.into())),
        Err(bollard::errors::Error::DockerResponseServerError { status_code: 404, .. }) => false,
        Err(_) => true,
    }
}

/// Writes stdout and stderr. It is moved to a blocking thread for each batch.
struct Writer {
    id: AttemptId,
    target: OutputTarget,
    cursor: Cursor,
    sinks: [Sink; 2],
    extra: ExtraWriter,
    filter: OutputFilter,
}

impl Writer {
    fn dropped(&self) -> u64 {
        self.sinks.iter().map(Sink::dropped).sum::<u64>() + self.extra.dropped()
    }

    fn write(mut self, entries: Vec<LogOutput>) -> Writer {
        // Consecutive entries of a stream are joined, because each write costs several system calls.
        let mut runs: Vec<(usize, Vec<u8>)> = Vec::new();
        for entry in entries {
            let (index, message) = match entry {
                LogOutput::StdErr { message } => (1, message),
                // A TTY has only one stream.
                LogOutput::StdOut { message } | LogOutput::Console { message } => (0, message),
                LogOutput::StdIn { .. } => continue,
            };
            let Some(text) = self.cursor.advance(index, &message) else { continue };
            match runs.last_mut() {
                Some((last, run)) if *last == index => run.extend_from_slice(&text),
                _ => runs.push((index, text.to_vec())),
            }
        }
        for (index, text) in runs {
            self.write_stream(index, &text, false);
        }
        self.cursor.save();
        self
    }

    /// Writes the output that is held back.
    fn finish(mut self) {
        (0..2).for_each(|index| self.write_stream(index, &[], true));
        self.extra.finish();
    }

    fn write_stream(&mut self, index: usize, text: &[u8], is_last: bool) {
        let (stream, text) = (Stream::ALL[index], self.filter.apply(index, text, is_last));
        if text.is_empty() {
            return;
        }
        let log_target =
            LogTarget { dir: &self.target.dir, task: &self.id.task, stream, policy: self.target.policy };
        self.sinks[index].write(log_target, &text);
        if let Some(note) = self.extra.write(stream, &text) {
            self.sinks[1].write(LogTarget { stream: Stream::Stderr, ..log_target }, note.as_bytes());
        }
    }
}

/// Returns the end of the stdout and stderr that were written since the attempt started.
pub(super) fn tail(dir: &Path, task: &str, started_at_ms: u64) -> String {
    let since = UNIX_EPOCH + Duration::from_millis(started_at_ms);
    let last = |stream| files::last_bytes(dir, task, stream, since, TAIL_BYTES_MAX / 2);
    let bytes: Vec<u8> = Stream::ALL.into_iter().flat_map(last).collect();
    let mut text = String::from_utf8_lossy(&bytes).into_owned();
    // Each invalid byte expands to a three-byte replacement character, so trim again.
    let from = text.ceil_char_boundary(text.len().saturating_sub(TAIL_BYTES_MAX));
    text.drain(..from);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id() -> AttemptId {
        AttemptId { alloc: 1, task: "web".into(), attempt: 1 }
    }

    #[test]
    fn output_target_round_trips_through_label() {
        let mut spec = StartSpec::new(id(), "", "/data/logs");
        let owner = Some(UserIds::with_own_group(7));
        spec.log_sinks = Destinations { file: Some("/var/log/web.log".into()), journal: None, owner };
        spec.secrets_file = Some("/data/secrets/web/values".into());
        let target = OutputTarget::from_spec(&spec);
        let labels = HashMap::from([(label::LOGS.to_owned(), target.to_label())]);
        assert_eq!(OutputTarget::from_labels(&labels), Some(target));
        assert_eq!(OutputTarget::from_labels(&HashMap::new()), None);
    }
}
