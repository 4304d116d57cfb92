//! Loads the jobs of `supervise`, at startup and on SIGHUP.

use std::path::PathBuf;

use client::standalone;
use proto::error::{Error, Kind};
use proto::model::Job;

use crate::files::{self, Loaded};

/// Where the jobs come from.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) files: Vec<PathBuf>,
    pub(super) reading: files::Reading,
    pub(super) namespace: Option<String>,
    /// What came from the command line never changes.
    pub(super) command: Option<Job>,
}

impl Source {
    /// Reads the jobs, checked as a whole.
    pub(super) fn read(&self) -> Result<Loaded, Error> {
        let loaded = match &self.command {
            Some(job) => Loaded::only(job.clone()),
            None => files::load(&self.files, &self.reading, self.namespace.as_deref())
                .map_err(|error| files::or_command(error, &self.files, "supervise"))
                .map_err(|error| files::no_harm(error, "nothing was started"))?,
        };
        let clashes = standalone::clashes(&loaded.jobs);
        if clashes.is_empty() {
            return Ok(loaded);
        }
        let error = Error::new(Kind::Invalid, "these jobs cannot run together on one machine");
        Err(error.details(clashes).hint("give one of them another port, or a free one: `{}`"))
    }
}
