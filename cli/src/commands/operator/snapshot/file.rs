//! Reads and summarizes snapshot files.

use std::path::Path;

use proto::error::{Error, Kind};
use proto::ids::{Incarnation, Revision};
use proto::time::Timestamp;
use serde::Serialize;
use server::backup::ReadError;
use server_core::state::backup::{self, Backup, Meta};

use crate::output::count;

/// What a file holds, as a document.
#[derive(Debug, Serialize)]
pub(super) struct View {
    pub(super) file: String,
    pub(super) cluster: Incarnation,
    pub(super) revision: Revision,
    pub(super) taken_at: Timestamp,
    pub(super) version: String,
    pub(super) state_version: u32,
    pub(super) jobs: u64,
    pub(super) nodes: u64,
    pub(super) allocations: u64,
    pub(super) bytes: u64,
}

impl View {
    pub(super) fn of(path: &Path, meta: &Meta) -> Self {
        Self {
            file: path.display().to_string(),
            cluster: meta.incarnation,
            revision: meta.revision,
            taken_at: meta.taken,
            version: meta.version.clone(),
            state_version: meta.state_version,
            jobs: meta.jobs,
            nodes: meta.nodes,
            allocations: meta.allocs,
            bytes: std::fs::metadata(path).map_or(0, |found| found.len()),
        }
    }

    /// What is in it, in a few words.
    pub(super) fn content(&self) -> String {
        let count = |number: u64, what| count(usize::try_from(number).unwrap_or(usize::MAX), what);
        let (jobs, nodes) = (count(self.jobs, "job"), count(self.nodes, "node"));
        format!("{jobs}, {nodes}, {}", count(self.allocations, "allocation"))
    }
}

/// Reads a file and checks every byte of it.
///
/// # Errors
/// [`Kind::Invalid`] with what is wrong with it; [`Kind::NotFound`] when there is none.
pub(super) fn read(path: &Path) -> Result<Backup, Error> {
    server::backup::read(path).map_err(|ReadError { source, .. }| refusal(path, &source))
}

pub(super) fn refusal(path: &Path, why: &backup::Error) -> Error {
    let file = path.display();
    match why {
        backup::Error::Io(cause) if cause.kind() == std::io::ErrorKind::NotFound => {
            Error::new(Kind::NotFound, format!("there is no file {file}"))
        }
        backup::Error::Io(cause) => Error::new(Kind::Refused, format!("cannot read {file}: {cause}")),
        backup::Error::Damaged(_) | backup::Error::Content(_) => {
            Error::new(Kind::Invalid, format!("{file} cannot be used: {why}"))
                .hint("copy it again from where it was written, or take an older one")
        }
        backup::Error::Foreign | backup::Error::Newer { .. } => {
            Error::new(Kind::Invalid, format!("{file} cannot be used: {why}"))
        }
    }
}
