//! Reads job files into [`Job`]s, and renders jobs as job files.
//!
//! Each section of the file (job, group, task, ports, ...) has one module with its key table, its decoder and its renderer. The key
//! tables drive the JSON schema and the hints for unknown keys. A decoder reports an error and continues with a default, so one
//! pass finds all errors of a file. The rules that a decoded job must satisfy are in [`crate::validate`].

mod confine;
mod container;
mod depends;
mod emit;
mod file;
mod files;
mod formats;
mod group;
mod job;
mod keys;
mod locate;
mod names;
mod paths;
mod placement;
mod ports;
mod restart;
mod schema;
mod services;
mod signal;
mod table;
mod task;
mod templates;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::BTreeSet;
use std::path::Path;

use emit::Lines;
pub use emit::Values;
use proto::model::Job;

use crate::yaml::{Assigned, Diagnostics, Given};

/// What a file was read as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// Its jobs: at least one, in the order of the file, with all defaults filled in. Or all that is wrong with it, at most
    /// [`crate::yaml::ERRORS_PER_FILE`] faults; after a syntax error only what stands before it has been looked at.
    pub jobs: Result<Vec<Job>, Diagnostics>,
    /// The variables that its jobs declare, also where something is wrong.
    pub variables: BTreeSet<String>,
}

/// Reads a file of at most [`crate::yaml::JOB_FILE_BYTES`]. `file` is the name shown in errors.
///
/// A relative `workdir`, a relative `command` that holds a `/`, and the files that it refers to are relative to `given.base`.
#[must_use]
pub fn read(file: &str, text: &str, given: &Given<'_>) -> Read {
    file::read(file, text, given)
}

/// Reads the jobs of a file whose place is not known, with nothing given: relative paths in it are faults.
///
/// # Errors
/// [`Diagnostics`]: all that is wrong with the file, see [`Read::jobs`].
pub fn parse(file: &str, text: &str) -> Result<Vec<Job>, Diagnostics> {
    parse_in(file, text, None)
}

/// Reads the jobs of a file in the absolute directory `base`, with nothing else given.
///
/// # Errors
/// [`Diagnostics`]: all that is wrong with the file, see [`Read::jobs`].
pub fn parse_in(file: &str, text: &str, base: Option<&Path>) -> Result<Vec<Job>, Diagnostics> {
    read(file, text, &Given { base, ..Given::default() }).jobs
}

/// Reads a file of values for variables, one mapping `NAME: VALUE`, in the order of the file.
///
/// # Errors
/// [`Diagnostics`]: all that is wrong with the file.
pub fn values(file: &str, text: &str) -> Result<Vec<Assigned>, Diagnostics> {
    file::values(file, text)
}

/// Writes a job in the full form with every default filled in. [`parse`] reads it back as an equal job, so that explaining it
/// again gives the same text; where it came from (`origin`) is left out. What the file left to the agent (`user`, `workdir`) is a
/// comment.
#[must_use]
pub fn explain(job: &Job) -> String {
    let mut lines = Lines::default();
    job::render_full(&mut lines, job);
    lines.finish()
}

/// Returns every key of the full form of a job with its value.
#[must_use]
pub fn key_values(job: &Job) -> Values {
    Lines::record(|lines| job::render_full(lines, job))
}

/// Writes a job as briefly as a job file can say it: in the short form where it has one task that bears its name, without what goes
/// without saying. [`parse`] reads it back as an equal job; where it came from (`origin`) is left out.
#[must_use]
pub fn brief(job: &Job) -> String {
    let text = job::render_brief(job);
    let job_of_file = Job { origin: None, ..job.clone() };
    // Whatever a later version leaves out too much of is written in full.
    match parse("", &text) {
        Ok(read) if read == [job_of_file] => text,
        _ => explain(job),
    }
}

/// Returns the JSON Schema (draft 2020-12) of a job file, for editors. It is made of the tables that the reader has its keys from.
#[must_use]
pub fn schema() -> serde_json::Value {
    schema::schema()
}
