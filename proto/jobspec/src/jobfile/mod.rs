//! Reads job files into [`Job`]s, and renders jobs as job files.
//!
//! Each section of the file (job, group, task, ports, ...) has one module with its key table. A row of that table
//! decodes and prints its key, and provides its JSON Schema and the hints for misspellings of it. The module itself
//! handles the keys that depend on other keys. A decoder reports an error and continues with a default, so one pass
//! finds all errors of a file. The rules that a decoded job must satisfy are in [`crate::validate`].

mod artifacts;
mod build;
mod container;
mod depends;
mod emit;
mod file;
mod files;
mod formats;
mod group;
mod isolation;
mod job;
mod keys;
mod locate;
mod networks;
mod paths;
mod placement;
mod ports;
mod primary;
mod restart;
mod routes;
mod runs;
mod schema;
mod scope;
mod services;
mod short_forms;
mod signal;
mod syntax;
mod table;
mod task;
mod templates;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod update;
mod variables;

use std::collections::BTreeSet;

pub use emit::Values;
use emit::YamlWriter;
pub use file::{parse_var_file, read};
use proto::model::Job;
pub use schema::schema;
pub use short_forms::PortMapping;

use crate::yaml::{Diagnostics, Inputs};

/// The result of parsing a job file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedFile {
    /// At least one job, in file order and with defaults applied, or at most [`crate::yaml::ERRORS_PER_FILE`]
    /// errors. Content after a syntax error is not checked.
    pub jobs: Result<Vec<Job>, Diagnostics>,
    /// The variables that the jobs declare. Set even if the file has errors.
    pub variables: BTreeSet<String>,
    /// Valid values that are probably unintended, as line number and message.
    pub warnings: BTreeSet<(u32, String)>,
}

/// Parses a job file without a base directory, variables or referenced files. Relative paths are errors.
///
/// # Errors
/// Returns [`Diagnostics`] with all errors in the file. See [`ParsedFile::jobs`].
pub fn parse(file: &str, text: &str) -> Result<Vec<Job>, Diagnostics> {
    read(file, text, &Inputs::default()).jobs
}

/// Renders a job in the full form, with all defaults spelled out. [`parse`] reads the result back as an equal
/// job, except for `origin`. Defaults that the agent chooses (`user`, `workdir`) are rendered as comments.
#[must_use]
pub fn explain(job: &Job) -> String {
    let mut out = YamlWriter::default();
    job::render_full(&mut out, job);
    out.finish()
}

/// Returns every key of the full form of a job with its value.
#[must_use]
pub fn key_values(job: &Job) -> Values {
    YamlWriter::record(|out| job::render_full(out, job))
}

/// Renders a job in the shortest form, omitting defaults. [`parse`] reads the result back as an equal job,
/// except for `origin`.
#[must_use]
pub fn brief(job: &Job) -> String {
    let text = job::render_brief(job);
    let without_origin = Job { origin: None, ..job.clone() };
    // Fall back to the full form if the brief form does not round-trip.
    match parse("", &text) {
        Ok(read) if read == [without_origin] => text,
        _ => explain(job),
    }
}
