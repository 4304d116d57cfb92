//! Imports workloads from other tools. Only the CLI depends on this crate.
//!
//! [`compose`] and [`monexec`] convert those tools' files to jobs. A setting without an equivalent produces a
//! [`Note`] and is never dropped silently. The converters do no I/O; the caller supplies referenced files.
//!
//! [`docker`] is the only module with I/O. It replaces a Compose project's running
//! containers as [`take_over`] plans.

pub mod compose;
#[cfg(feature = "docker")]
pub mod docker;
mod duration;
mod format;
pub mod monexec;
mod normalize;
mod round_trip;
pub mod take_over;

use std::collections::BTreeSet;
use std::fmt;

pub use format::looks_like;
use jobspec::jobfile;
use jobspec::yaml::{Diagnostics, ERRORS_PER_FILE, Inputs};
use proto::error::Error;
use proto::model::Job;
use serde::Serialize;

/// A supported file format. The job file parser recognizes some unsupported formats and names them in its
/// error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    Job,
    Monexec,
    Compose,
}

/// A warning about a setting that has no exact equivalent in a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Note {
    /// The line number, starting at 1.
    pub line: u32,
    /// A description of the setting and of how it is handled.
    pub text: String,
    /// Whether the workload behaves differently than under its original tool.
    pub differs: bool,
    /// Whether the difference can cost data or availability, or expose a service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_risk: bool,
    /// Whether the note applies only to a cluster and not to standalone mode.
    pub in_cluster_only: bool,
    /// The file, if it differs from the one being converted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// A short description of the action required before the workload runs as it did before, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needs: Option<String>,
}

impl Note {
    /// Creates a note on a difference that applies to both clusters and standalone mode.
    #[must_use]
    pub fn new(line: u32, text: impl Into<String>) -> Self {
        Self {
            line,
            text: text.into(),
            differs: true,
            is_risk: false,
            in_cluster_only: false,
            file: None,
            needs: None,
        }
    }
}

/// Truncates the notes to the per-file limit and reports how many were omitted.
fn truncate_notes(mut notes: Vec<Note>) -> Vec<Note> {
    if notes.len() > ERRORS_PER_FILE {
        let last = notes[ERRORS_PER_FILE - 1].line;
        let more = notes.len() - (ERRORS_PER_FILE - 1);
        notes.truncate(ERRORS_PER_FILE - 1);
        notes.push(Note::new(last, format!("{more} more notes omitted")));
    }
    notes
}

/// Escapes `${` so that minijob does not interpolate the string.
fn escape_interpolation(text: &str) -> String {
    text.replace("${", "$${")
}

impl fmt::Display for Note {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "line {}: {}", self.line, self.text)
    }
}

/// The result of reading a file in any supported format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    pub format: Format,
    /// The jobs, or all errors in the file. A job file has at least one job, but another tool's file may have
    /// none. Each converted job round-trips through [`jobfile::explain()`] and the job file parser.
    pub jobs: Result<Vec<Job>, Diagnostics>,
    /// The variables that the jobs declare, even if there are errors.
    pub variables: BTreeSet<String>,
    /// Notes on settings without an equivalent, in file order, even if there are errors. A stack has its risks first,
    /// and then its prerequisites. The list is limited
    /// to [`ERRORS_PER_FILE`] entries; if it is truncated, the last one gives the number of omitted notes.
    pub notes: Vec<Note>,
    /// Project information, if this is a Compose file.
    pub project: Option<compose::ProjectInfo>,
    /// The `consul` section, if this is a monexec file that has one.
    pub consul: Option<monexec::ConsulSection>,
}

impl Imported {
    fn new(format: Format, jobs: Result<Vec<Job>, Diagnostics>, notes: Vec<Note>) -> Self {
        let notes = truncate_notes(notes);
        Self { format, jobs, variables: BTreeSet::new(), notes, project: None, consul: None }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The format to use. `None` detects it from the contents.
    pub format: Option<Format>,
    pub compose: compose::Options,
}

/// Reads a file in the detected format, or in the one that `options` sets. `file` is the name shown in
/// errors.
///
/// An ambiguous file is an error unless the format is set. Unsupported formats are reported by the job file
/// parser.
#[must_use]
pub fn read(file: &str, text: &str, given: &Inputs<'_>, options: &Options) -> Imported {
    match options.format.map_or_else(|| format::detect(file, text), Ok) {
        Err(errors) => Imported::new(Format::Job, Err(errors), Vec::new()),
        Ok(Format::Job) => {
            let read = jobfile::read(file, text, given);
            let notes = read.warnings.into_iter().map(|(line, text)| Note::new(line, text)).collect();
            Imported { variables: read.variables, ..Imported::new(Format::Job, read.jobs, notes) }
        }
        Ok(Format::Monexec) => monexec::convert(file, text, given),
        Ok(Format::Compose) => compose::convert(file, text, given, &options.compose),
    }
}

/// Converts a Compose file that a user has pasted into the web UI, without other files or variables. Returns the job file
/// and the notes, or `None` if the text has another format.
///
/// # Errors
/// `invalid` with the errors in the file.
pub fn convert_pasted(text: &str) -> Result<Option<(String, Vec<String>)>, Error> {
    const FILE: &str = "compose.yml";
    if format::detect("pasted", text) != Ok(Format::Compose) {
        return Ok(None);
    }
    let converted = compose::convert(FILE, text, &Inputs::default(), &compose::Options::default());
    let project = converted.project.unwrap_or_default();
    let hint = "the editor has no other files and no variables; `minijob run compose.yml` has both";
    let jobs = converted.jobs.map_err(|errors| Error::from(errors).hint(hint))?;
    if project.has_derived_name {
        return Err(
            Error::invalid("the Compose file has no name").hint("add a first line such as `name: shop`")
        );
    }
    if let Some(local) = project.local_paths.first() {
        let message =
            format!("service `{}` mounts {}, which exists on only one node", local.group, local.written);
        return Err(
            Error::invalid(message).hint("use a named volume, or `minijob run --node NODE compose.yml`")
        );
    }
    Ok(jobs.first().map(|job| (jobfile::explain(job), converted.notes.iter().map(Note::to_string).collect())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_as(text: &str, format: Option<Format>) -> Imported {
        read("x.yml", text, &Inputs::default(), &Options { format, ..Options::default() })
    }

    #[test]
    fn format_is_detected() {
        let job = read_as("name: web\ncommand: /bin/web\n", None);
        assert_eq!((job.format, job.jobs.map(|jobs| jobs.len())), (Format::Job, Ok(1)));
        let other = read_as("services: [{command: /bin/web}]\nrest: {}\n", None);
        assert_eq!((other.format, other.jobs.map(|jobs| jobs.len())), (Format::Monexec, Ok(1)));
        assert_eq!(other.notes.len(), 1);
        let compose = read_as("services: {web: {image: nginx}}\n", None);
        assert_eq!((compose.format, compose.jobs.map(|jobs| jobs.len())), (Format::Compose, Ok(1)));
    }

    #[test]
    fn many_cores_get_a_hint_about_millicores() {
        let notes =
            |cpu| read_as(&format!("name: web\ncommand: /bin/web\nresources: {{cpu: {cpu}}}\n"), None).notes;
        assert_eq!(notes("100"), [Note::new(3, "`cpu: 100` means 100 cores; for millicores, write `100m`")]);
        for intended in ["100m", "8", "100000m"] {
            assert_eq!(notes(intended), [], "{intended}");
        }
    }

    #[test]
    fn ambiguous_file_requires_an_explicit_format() {
        let text = "name: web\nservices: [{command: /bin/web}]\n";
        let errors = read_as(text, None).jobs.expect_err("of both").0;
        assert_eq!(errors[0].line, 2);
        assert!(errors[0].hint.contains("--format monexec"), "{errors:?}");
        let forced = read_as(text, Some(Format::Monexec));
        assert_eq!(forced.notes.len(), 1, "monexec has no `name` key: {:?}", forced.notes);
        assert!(forced.jobs.is_ok());
        let errors = read_as(text, Some(Format::Job)).jobs.expect_err("no job").0;
        assert!(errors.iter().all(|error| !error.hint.contains("--format")), "{errors:?}");
    }

    #[test]
    fn unsupported_formats_are_named_in_the_error() {
        for (text, name) in [
            ("apiVersion: v1\nkind: Pod\n", "a Kubernetes manifest"),
            ("job \"web\" {\n  type = \"service\"\n}\n", "a Nomad job"),
        ] {
            let read = read_as(text, None);
            assert_eq!(read.format, Format::Job);
            let errors = read.jobs.expect_err("is no job file").0;
            assert_eq!(errors.len(), 1, "{errors:?}");
            assert!(errors[0].message.contains(name), "{errors:?}");
        }
    }
}
