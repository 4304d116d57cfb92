//! Copies container output from Docker to the task's log files. Docker buffers it while the agent is down.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bollard::container::LogOutput;
use bollard::query_parameters::LogsOptions;
use bytes::Bytes;
use executor::logs::extra::ExtraWriter;
use executor::logs::writer::{LogTarget, Sink};
use executor::logs::{Destinations, Policy, Stream, files};
use executor::protocol::TAIL_BYTES_MAX;
use futures::StreamExt;
use rustix::fs::FlockOperation;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::daemon::Daemon;
use super::label;
use crate::drivers::{AttemptId, DRIVER_RETRY_FIRST, DRIVER_RETRY_MAX, StartSpec};

/// Maximum number of log entries per write.
const BATCH_SIZE: usize = 256;
/// Number of attempts to read the output of an exited container.
const MAX_READ_ATTEMPTS: u32 = 3;
/// Length of Docker's timestamps, such as `2026-01-01T00:00:00.123456789Z`. They sort chronologically as
/// strings.
const TIMESTAMP_LEN: usize = 30;

/// The destinations of a container's output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OutputTarget {
    pub(super) dir: PathBuf,
    pub(super) policy: Policy,
    pub(super) sinks: Destinations,
}

impl OutputTarget {
    pub(super) fn from_spec(spec: &StartSpec) -> OutputTarget {
        OutputTarget { dir: spec.log_dir.clone(), policy: spec.logs, sinks: spec.log_sinks.clone() }
    }

    /// Serializes the target as a label value.
    pub(super) fn to_label(&self) -> String {
        let OutputTarget { dir, policy, sinks } = self;
        json!({ "dir": dir, "files": policy.files, "bytes": policy.file_bytes, "file": sinks.file, "journal": sinks.journal })
            .to_string()
    }

    /// Parses the target from a container's labels.
    pub(super) fn from_labels(labels: &HashMap<String, String>) -> Option<OutputTarget> {
        let text: Value = serde_json::from_str(labels.get(label::LOGS)?).ok()?;
        let field = |key: &str| text[key].as_str().map(str::to_owned);
        let policy = Policy { files: text["files"].as_u64()? as u32, file_bytes: text["bytes"].as_u64()? };
        let sinks = Destinations { file: field("file").map(Into::into), journal: field("journal") };
        Some(OutputTarget { dir: field("dir")?.into(), policy, sinks })
    }
}

/// Copies the output of an attempt until its container has exited and all output is written, then sets
/// `done`. If another reader is already active, sets `done` immediately.
pub(super) async fn follow(
    daemon: Arc<Daemon>,
    name: String,
    id: AttemptId,
    target: OutputTarget,
    done: watch::Sender<bool>,
) {
    let copied = copy(&daemon, &name, &id, target).await;
    if let Err(error) = copied {
        tracing::warn!(attempt = %id, %error, "cannot write container output");
    }
    done.send_replace(true);
}

async fn copy(daemon: &Daemon, name: &str, id: &AttemptId, target: OutputTarget) -> io::Result<()> {
    let Some(cursor) = Cursor::acquire(&target.dir, id)? else { return Ok(()) };
    let mut writer = Writer {
        cursor,
        sinks: Default::default(),
        extra: ExtraWriter::new(target.sinks.clone(), None),
        target,
        id: id.clone(),
    };
    let mut backoff = DRIVER_RETRY_FIRST;
    let mut failures = 0;
    loop {
        if let Ok(client) = daemon.client().await {
            let options = LogsOptions {
                follow: true,
                stdout: true,
                stderr: true,
                timestamps: true,
                since: writer.cursor.seconds(),
                ..LogsOptions::default()
            };
            let mut entries = std::pin::pin!(client.logs(name, Some(options)).ready_chunks(BATCH_SIZE));
            let mut reached_eof = true;
            while let Some(chunk) = entries.next().await {
                let (entries, failed) = split_errors(chunk);
                reached_eof = !failed;
                backoff = DRIVER_RETRY_FIRST;
                writer = tokio::task::spawn_blocking(move || writer.write(entries))
                    .await
                    .map_err(io::Error::other)?;
            }
            failures = if reached_eof { 0 } else { failures + 1 };
            // An exited container produces no new output, so give up after a few failed reads.
            if !is_running(&client, name).await && (reached_eof || failures >= MAX_READ_ATTEMPTS) {
                writer.extra.finish();
                return Ok(());
            }
        }
        // Docker is unavailable, but its containers may still be running.
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(DRIVER_RETRY_MAX);
    }
}

/// Returns whether the container is running. Assumes so on a failed request, so that the caller retries.
async fn is_running(client: &bollard::Docker, name: &str) -> bool {
    match client.inspect_container(name, None).await {
        Ok(container) => container.state.and_then(|state| state.running).unwrap_or(false),
        Err(bollard::errors::Error::DockerResponseServerError { status_code: 404, .. }) => false,
        Err(_) => true,
    }
}

/// Returns the successful entries, and whether any entry was an error.
fn split_errors(chunk: Vec<Result<LogOutput, bollard::errors::Error>>) -> (Vec<LogOutput>, bool) {
    let mut failed = false;
    let entries = chunk.into_iter().filter_map(|entry| entry.inspect_err(|_| failed = true).ok()).collect();
    (entries, failed)
}

/// Writes stdout and stderr. It is moved to a blocking thread for each batch.
struct Writer {
    id: AttemptId,
    target: OutputTarget,
    cursor: Cursor,
    sinks: [Sink; 2],
    extra: ExtraWriter,
}

impl Writer {
    fn write(mut self, entries: Vec<LogOutput>) -> Writer {
        for entry in entries {
            let (index, stream, message) = match entry {
                LogOutput::StdErr { message } => (1, Stream::Stderr, message),
                // A TTY has only one stream.
                LogOutput::StdOut { message } | LogOutput::Console { message } => {
                    (0, Stream::Stdout, message)
                }
                LogOutput::StdIn { .. } => continue,
            };
            let Some(text) = self.cursor.advance(&message) else { continue };
            let log_target =
                LogTarget { dir: &self.target.dir, task: &self.id.task, stream, policy: self.target.policy };
            self.sinks[index].write(log_target, &text);
            self.extra.write(stream, &text);
        }
        self.cursor.save();
        self
    }
}

/// The persisted read position, from which a restarted agent continues.
struct Cursor {
    file: File,
    /// Timestamp of the last written entry. Empty if there is none.
    last: String,
}

impl Cursor {
    /// Opens and locks the cursor file. Returns `None` if another reader holds the lock.
    fn acquire(dir: &Path, id: &AttemptId) -> io::Result<Option<Cursor>> {
        std::fs::create_dir_all(dir)?;
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o640);
        let file = options.open(cursor_path(dir, id))?;
        if rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Ok(None);
        }
        let mut bytes = [0; TIMESTAMP_LEN];
        let read = file.read_at(&mut bytes, 0)?;
        let last = std::str::from_utf8(&bytes[..read]).ok().filter(|text| text.len() == TIMESTAMP_LEN);
        Ok(Some(Cursor { file, last: last.unwrap_or_default().to_owned() }))
    }

    /// Advances past an entry and returns its text without the timestamp. Returns `None` if it was already
    /// written.
    fn advance(&mut self, message: &Bytes) -> Option<Bytes> {
        let stamp = message.get(..TIMESTAMP_LEN).and_then(|bytes| std::str::from_utf8(bytes).ok());
        let Some(stamp) = stamp.filter(|_| message.get(TIMESTAMP_LEN) == Some(&b' ')) else {
            return Some(message.clone());
        };
        if stamp <= self.last.as_str() {
            return None;
        }
        stamp.clone_into(&mut self.last);
        Some(message.slice(TIMESTAMP_LEN + 1..))
    }

    fn save(&self) {
        // If this fails, some output may be written twice.
        let _ = self.file.write_at(self.last.as_bytes(), 0);
    }

    /// Returns the Unix time in seconds of the last entry, for Docker's `since` parameter.
    fn seconds(&self) -> i32 {
        let at = self.last.parse().map_or(0, |at: proto::time::Timestamp| at.0 / 1000);
        i32::try_from(at).unwrap_or(0)
    }
}

/// Removes the cursor file of a collected attempt.
pub(super) fn remove_cursor(dir: &Path, id: &AttemptId) {
    // If this fails, the file is removed later with the directory.
    let _ = std::fs::remove_file(cursor_path(dir, id));
}

fn cursor_path(dir: &Path, id: &AttemptId) -> PathBuf {
    dir.join(format!("{}.read.{}", id.task, id.attempt))
}

/// Returns the end of the stdout and stderr that were written since the attempt started.
pub(super) fn tail(dir: &Path, task: &str, started_at_ms: u64) -> String {
    let since = UNIX_EPOCH + Duration::from_millis(started_at_ms);
    let last = |stream| files::last_bytes(dir, task, stream, since, TAIL_BYTES_MAX / 2);
    let bytes: Vec<u8> = Stream::ALL.into_iter().flat_map(last).collect();
    let mut text = String::from_utf8_lossy(&bytes).into_owned();
    // Each invalid byte expands to a three-byte replacement character, so trim again.
    let from = (text.len().saturating_sub(TAIL_BYTES_MAX)..text.len()).find(|&at| text.is_char_boundary(at));
    text.drain(..from.unwrap_or(0));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id() -> AttemptId {
        AttemptId { alloc: 1, task: "web".into(), attempt: 1 }
    }

    fn entry(nanos: u32, text: &str) -> Bytes {
        format!("2026-01-01T00:00:05.{nanos:09}Z {text}").into()
    }

    #[test]
    fn output_target_round_trips_through_label() {
        let mut spec = StartSpec::new(id(), "", "/data/logs");
        spec.log_sinks = Destinations { file: Some("/var/log/web.log".into()), journal: None };
        let target = OutputTarget::from_spec(&spec);
        let labels = HashMap::from([(label::LOGS.to_owned(), target.to_label())]);
        assert_eq!(OutputTarget::from_labels(&labels), Some(target));
        assert_eq!(OutputTarget::from_labels(&HashMap::new()), None);
    }

    #[test]
    fn entries_are_written_once_across_agent_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut cursor = Cursor::acquire(dir.path(), &id()).unwrap().expect("no other reader");
        assert_eq!((cursor.seconds(), cursor.advance(&entry(1, "a\n"))), (0, Some("a\n".into())));
        assert_eq!(cursor.advance(&entry(9, "b\n")), Some("b\n".into()));
        cursor.save();
        assert!(Cursor::acquire(dir.path(), &id()).unwrap().is_none(), "only one reader at a time");
        drop(cursor);
        let mut cursor = Cursor::acquire(dir.path(), &id()).unwrap().expect("the lock is released");
        assert_eq!(cursor.seconds(), 1_767_225_605);
        assert_eq!(cursor.advance(&entry(9, "b\n")), None);
        assert_eq!(cursor.advance(&entry(10, "c")), Some("c".into()));
        assert_eq!(
            cursor.advance(&"no time".into()),
            Some("no time".into()),
            "entries without a timestamp are kept"
        );
    }
}
