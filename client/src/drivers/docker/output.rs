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
use executor::logs::extra::Extra;
use executor::logs::writer::{LogTarget, Sink};
use executor::logs::{Also, Policy, Stream, files};
use executor::protocol::TAIL_BYTES_MAX;
use futures::StreamExt;
use rustix::fs::FlockOperation;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::engine::Engine;
use super::label;
use crate::drivers::{AttemptId, DRIVER_RETRY_FIRST, DRIVER_RETRY_MAX, StartSpec};

/// Entries that are written at one time.
const AT_ONCE: usize = 256;
/// How often the output of a container that has ended is tried to be read.
const READS: u32 = 3;
/// Characters of the engine's timestamps: `2026-01-01T00:00:00.123456789Z`. They sort as the times do.
const STAMP: usize = 30;

/// Where output goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) dir: PathBuf,
    pub(super) policy: Policy,
    pub(super) also: Also,
}

impl Target {
    /// Returns what a start says.
    pub(super) fn of(spec: &StartSpec) -> Target {
        Target { dir: spec.log_dir.clone(), policy: spec.logs, also: spec.logs_also.clone() }
    }

    /// Writes it as a label holds it.
    pub(super) fn to_text(&self) -> String {
        let Target { dir, policy, also } = self;
        json!({ "dir": dir, "files": policy.files, "bytes": policy.file_bytes, "file": also.file, "journal": also.journal })
            .to_string()
    }

    /// Reads it from the labels of a container.
    pub(super) fn from_labels(labels: &HashMap<String, String>) -> Option<Target> {
        let text: Value = serde_json::from_str(labels.get(label::LOGS)?).ok()?;
        let word = |key: &str| text[key].as_str().map(str::to_owned);
        let policy = Policy { files: text["files"].as_u64()? as u32, file_bytes: text["bytes"].as_u64()? };
        let also = Also { file: word("file").map(Into::into), journal: word("journal") };
        Some(Target { dir: word("dir")?.into(), policy, also })
    }
}

/// Follows the output of an attempt until its container has ended and all of it is written. Says so on `done`. One reader at a time: a second
/// one finds the place taken and is done at once.
pub(super) async fn follow(
    engine: Arc<Engine>,
    name: String,
    id: AttemptId,
    target: Target,
    done: watch::Sender<bool>,
) {
    let copied = copy(&engine, &name, &id, target).await;
    if let Err(error) = copied {
        tracing::warn!(attempt = %id, %error, "its output cannot be written");
    }
    done.send_replace(true);
}

async fn copy(engine: &Engine, name: &str, id: &AttemptId, target: Target) -> io::Result<()> {
    let Some(mark) = Mark::take(&target.dir, id)? else { return Ok(()) };
    let mut writer = Writer {
        mark,
        sinks: Default::default(),
        extra: Extra::new(target.also.clone(), None),
        target,
        id: id.clone(),
    };
    let mut pause = DRIVER_RETRY_FIRST;
    let mut failures = 0;
    loop {
        if let Ok(client) = engine.client().await {
            let options = LogsOptions {
                follow: true,
                stdout: true,
                stderr: true,
                timestamps: true,
                since: writer.mark.seconds(),
                ..LogsOptions::default()
            };
            let mut entries = std::pin::pin!(client.logs(name, Some(options)).ready_chunks(AT_ONCE));
            let mut is_over = true;
            while let Some(chunk) = entries.next().await {
                let (entries, failed) = taken(chunk);
                is_over = !failed;
                pause = DRIVER_RETRY_FIRST;
                writer = tokio::task::spawn_blocking(move || writer.write(entries))
                    .await
                    .map_err(io::Error::other)?;
            }
            failures = if is_over { 0 } else { failures + 1 };
            // Of a container that has ended nothing new comes: what cannot be read soon never can.
            if !is_running(&client, name).await && (is_over || failures >= READS) {
                writer.extra.finish();
                return Ok(());
            }
        }
        // The engine has gone, and its containers may go on without it.
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(DRIVER_RETRY_MAX);
    }
}

/// Returns whether it runs; what cannot be asked now is asked again.
async fn is_running(client: &bollard::Docker, name: &str) -> bool {
    match client.inspect_container(name, None).await {
        Ok(container) => container.state.and_then(|state| state.running).unwrap_or(false),
        Err(bollard::errors::Error::DockerResponseServerError { status_code: 404, .. }) => false,
        Err(_) => true,
    }
}

/// Splits what has come from what went wrong.
fn taken(chunk: Vec<Result<LogOutput, bollard::errors::Error>>) -> (Vec<LogOutput>, bool) {
    let mut failed = false;
    let entries = chunk.into_iter().filter_map(|entry| entry.inspect_err(|_| failed = true).ok()).collect();
    (entries, failed)
}

/// Writes both streams. It moves to a thread that may block, and back.
struct Writer {
    id: AttemptId,
    target: Target,
    mark: Mark,
    sinks: [Sink; 2],
    extra: Extra,
}

impl Writer {
    fn write(mut self, entries: Vec<LogOutput>) -> Writer {
        for entry in entries {
            let (which, stream, message) = match entry {
                LogOutput::StdErr { message } => (1, Stream::Stderr, message),
                // A terminal has one stream.
                LogOutput::StdOut { message } | LogOutput::Console { message } => {
                    (0, Stream::Stdout, message)
                }
                LogOutput::StdIn { .. } => continue,
            };
            let Some(text) = self.mark.pass(&message) else { continue };
            let place =
                LogTarget { dir: &self.target.dir, task: &self.id.task, stream, policy: self.target.policy };
            self.sinks[which].write(place, &text);
            self.extra.write(stream, &text);
        }
        self.mark.save();
        self
    }
}

/// How far the output has been read, on disk, so that the next agent goes on there.
struct Mark {
    file: File,
    /// The timestamp of the last entry that was written; empty: nothing was.
    last: String,
}

impl Mark {
    /// Takes the place of the reader; none: somebody else reads.
    fn take(dir: &Path, id: &AttemptId) -> io::Result<Option<Mark>> {
        std::fs::create_dir_all(dir)?;
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o640);
        let file = options.open(mark_path(dir, id))?;
        if rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Ok(None);
        }
        let mut bytes = [0; STAMP];
        let read = file.read_at(&mut bytes, 0)?;
        let last = std::str::from_utf8(&bytes[..read]).ok().filter(|text| text.len() == STAMP);
        Ok(Some(Mark { file, last: last.unwrap_or_default().to_owned() }))
    }

    /// Returns the text of an entry without its timestamp; none: it was written before.
    fn pass(&mut self, message: &Bytes) -> Option<Bytes> {
        let stamp = message.get(..STAMP).and_then(|bytes| std::str::from_utf8(bytes).ok());
        let Some(stamp) = stamp.filter(|_| message.get(STAMP) == Some(&b' ')) else {
            return Some(message.clone());
        };
        if stamp <= self.last.as_str() {
            return None;
        }
        stamp.clone_into(&mut self.last);
        Some(message.slice(STAMP + 1..))
    }

    fn save(&self) {
        // What cannot be noted is written twice at worst.
        let _ = self.file.write_at(self.last.as_bytes(), 0);
    }

    /// The second of the last entry, from which on the engine is asked again.
    fn seconds(&self) -> i32 {
        let at = self.last.parse().map_or(0, |at: proto::time::Timestamp| at.0 / 1000);
        i32::try_from(at).unwrap_or(0)
    }
}

/// Removes what was noted of an attempt whose end was collected.
pub(super) fn forget(dir: &Path, id: &AttemptId) {
    // One that stays goes with the directory.
    let _ = std::fs::remove_file(mark_path(dir, id));
}

fn mark_path(dir: &Path, id: &AttemptId) -> PathBuf {
    dir.join(format!("{}.read.{}", id.task, id.attempt))
}

/// Returns the last output that was written since an attempt began, both streams.
pub(super) fn tail(dir: &Path, task: &str, started_at_ms: u64) -> String {
    let since = UNIX_EPOCH + Duration::from_millis(started_at_ms);
    let last = |stream| files::last_bytes(dir, task, stream, since, TAIL_BYTES_MAX / 2);
    let bytes: Vec<u8> = Stream::ALL.into_iter().flat_map(last).collect();
    let mut text = String::from_utf8_lossy(&bytes).into_owned();
    // Replacement characters take three bytes where one was.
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
    fn where_output_goes_is_read_back_from_a_label() {
        let mut spec = StartSpec::new(id(), "", "/data/logs");
        spec.logs_also = Also { file: Some("/var/log/web.log".into()), journal: None };
        let target = Target::of(&spec);
        let labels = HashMap::from([(label::LOGS.to_owned(), target.to_text())]);
        assert_eq!(Target::from_labels(&labels), Some(target));
        assert_eq!(Target::from_labels(&HashMap::new()), None);
    }

    #[test]
    fn an_entry_is_passed_once_also_after_the_agent_was_away() {
        let dir = tempfile::tempdir().unwrap();
        let mut mark = Mark::take(dir.path(), &id()).unwrap().expect("nobody reads");
        assert_eq!((mark.seconds(), mark.pass(&entry(1, "a\n"))), (0, Some("a\n".into())));
        assert_eq!(mark.pass(&entry(9, "b\n")), Some("b\n".into()));
        mark.save();
        assert!(Mark::take(dir.path(), &id()).unwrap().is_none(), "one reads at a time");
        drop(mark);
        let mut mark = Mark::take(dir.path(), &id()).unwrap().expect("it has gone");
        assert_eq!(mark.seconds(), 1_767_225_605);
        assert_eq!(mark.pass(&entry(9, "b\n")), None);
        assert_eq!(mark.pass(&entry(10, "c")), Some("c".into()));
        assert_eq!(mark.pass(&"no time".into()), Some("no time".into()), "nothing is dropped for its form");
    }
}
