//! Reads and summarizes snapshot files.

use std::path::Path;

use proto::error::Error;
use proto::ids::{ClusterEpoch, Revision};
use proto::time::{Timestamp, now};
use serde::Serialize;
use server_core::state::backup::{self, Backup};

use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, ago, count, size};

/// A summary of a snapshot file. Also the `--json` output.
#[derive(Debug, Serialize)]
pub(super) struct SnapshotSummary {
    pub(super) file: String,
    pub(super) cluster: ClusterEpoch,
    pub(super) revision: Revision,
    pub(super) taken_at: Timestamp,
    pub(super) version: String,
    pub(super) state_version: u32,
    pub(super) jobs: u64,
    pub(super) nodes: u64,
    pub(super) allocations: u64,
    pub(super) bytes: u64,
    /// The fingerprint of the key that the snapshot's secrets need. Null if it has none.
    pub(super) secrets_key: Option<String>,
}

impl SnapshotSummary {
    pub(super) fn new(path: &Path, Backup { meta, state, .. }: &Backup) -> Self {
        Self {
            file: path.display().to_string(),
            cluster: meta.cluster_epoch,
            revision: meta.revision,
            taken_at: meta.taken_at,
            version: meta.version.clone(),
            state_version: meta.state_version,
            jobs: meta.jobs,
            nodes: meta.nodes,
            allocations: meta.allocs,
            bytes: std::fs::metadata(path).map_or(0, |found| found.len()),
            secrets_key: state.data_key_in_use().map(|key| format!("{:016x}", key.wrapped_by)),
        }
    }

    /// Formats the numbers of jobs, nodes and allocations.
    pub(super) fn content(&self) -> String {
        let count = |number: u64, noun| count(usize::try_from(number).unwrap_or(usize::MAX), noun);
        let (jobs, nodes) = (count(self.jobs, "job"), count(self.nodes, "node"));
        format!("{jobs}, {nodes}, {}", count(self.allocations, "allocation"))
    }
}

/// Reads a snapshot file and verifies its integrity.
///
/// # Errors
/// `Kind::NotFound` if the file does not exist, `Kind::Refused` if it cannot be read, and
/// `Kind::Invalid` if it is corrupt or unsupported.
pub(super) fn read(path: &Path) -> Result<Backup, Error> {
    let file = std::fs::File::open(path).map_err(backup::Error::Io);
    file.and_then(|file| backup::read(std::io::BufReader::new(file)))
        .map_err(|error| read_error(path, &error))
}

pub(super) fn read_error(path: &Path, error: &backup::Error) -> Error {
    let file = path.display();
    match error {
        backup::Error::Io(cause) if cause.kind() == std::io::ErrorKind::NotFound => {
            Error::not_found(format!("file {file} not found"))
        }
        backup::Error::Io(cause) => Error::refused(format!("cannot read {file}: {cause}")),
        backup::Error::Corrupt(_) | backup::Error::Content(_) => {
            Error::invalid(format!("{file} cannot be used: {error}"))
                .hint("copy the file again from its source, or use an older snapshot")
        }
        backup::Error::NotABackup | backup::Error::Newer { .. } => {
            Error::invalid(format!("{file} cannot be used: {error}"))
        }
    }
}

pub(super) fn inspect(path: &Path, global: &Global) -> Result<Exit, Failure> {
    let backup = read(path)?;
    let view = SnapshotSummary::new(path, &backup);
    let rows = [
        ("file", format!("{}, {}, verified", view.file, size(view.bytes))),
        ("cluster", view.cluster.to_string()),
        ("taken", format!("{} ({})", view.taken_at, ago(now(), view.taken_at))),
        ("revision", view.revision.0.to_string()),
        ("content", view.content()),
        ("secrets", view.secrets_key.as_ref().map_or("none".to_owned(), |key| format!("need the key {key}"))),
        ("written by", format!("minijob {}, state version {}", view.version, view.state_version)),
    ];
    Out::new(global).print(&view, |out| rows.iter().try_for_each(|(key, text)| out.field(key, 12, text)))
}
