//! Imports workloads from other tools. Only the CLI depends on this crate.
//!
//! [`compose`] and [`monexec`] convert those tools' files to jobs. A setting without an equivalent produces a
//! [`Note`] and is never dropped silently. The converters do no I/O; the caller supplies referenced files.
//!
//! [`docker`] is the only module with I/O. It builds the images of a Compose project and replaces its running
//! containers as [`take_over`] plans.

pub mod compose;
pub mod docker;
mod duration;
mod format;
pub mod image_build;
mod mapping;
pub mod monexec;
mod printable;
pub mod take_over;

use std::collections::BTreeSet;
use std::fmt;

pub use format::{Format, looks_like};
use jobspec::jobfile;
use jobspec::yaml::{Diagnostics, ERRORS_PER_FILE, Given};
use proto::model::Job;
use serde::Serialize;

/// What became of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Converted {
    /// Its jobs, or all that is wrong with it: what [`jobfile::explain()`] writes of each is read back as an equal job.
    pub jobs: Result<Vec<Job>, Diagnostics>,
    /// What has no counterpart, also where something is wrong, in the order of the file; at most [`jobspec::yaml::ERRORS_PER_FILE`], the last of them says how
    /// many more there are.
    pub notes: Vec<Note>,
}

/// Something in a file that has no counterpart.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Note {
    /// Where, from 1.
    pub line: u32,
    /// What it is, and what becomes of it.
    pub text: String,
    /// Whether it holds for a cluster only: without servers all is as the file has it.
    pub in_cluster_only: bool,
    /// The file, where it is another one than was named.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// What must be given or done before the work runs as it did, in a few words; none: nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needs: Option<String>,
}

impl Note {
    /// Says something that holds everywhere.
    #[must_use]
    pub fn new(line: u32, text: impl Into<String>) -> Self {
        Self { line, text: text.into(), in_cluster_only: false, file: None, needs: None }
    }
}

/// Leaves no more notes than anybody reads.
fn bounded(mut notes: Vec<Note>) -> Vec<Note> {
    if notes.len() > ERRORS_PER_FILE {
        let last = notes[ERRORS_PER_FILE - 1].line;
        let more = notes.len() - (ERRORS_PER_FILE - 1);
        notes.truncate(ERRORS_PER_FILE - 1);
        notes.push(Note::new(last, format!("from here on there are {more} more such notes")));
    }
    notes
}

/// Returns a text in which nothing is filled in: what looks like a name of ours is meant as it stands.
fn literal(text: &str) -> String {
    text.replace("${", "$${")
}

impl fmt::Display for Note {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "line {}: {}", self.line, self.text)
    }
}

/// What a file was read as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// Whose file it is.
    pub format: Format,
    /// Its jobs, or all that is wrong with it. A job file holds at least one; another tool's may hold none.
    pub jobs: Result<Vec<Job>, Diagnostics>,
    /// The variables that its jobs declare, also where something is wrong.
    pub variables: BTreeSet<String>,
    /// What has no counterpart; of a job file nothing.
    pub notes: Vec<Note>,
    /// What else is known of a project of docker-compose; of other files nothing.
    pub project: Option<compose::Facts>,
}

/// What files are to be read as, and what is known of those of a format.
#[derive(Clone, Debug, Default)]
pub struct Asked {
    /// The format; none: the one that a file is in.
    pub format: Option<Format>,
    /// For those of docker-compose.
    pub compose: compose::Asked,
}

/// Reads a file in the format that it is in, or in the one that is `asked` for. `file` is the name shown in errors.
///
/// One that could be of two formats is wrong unless one is forced. Formats that nothing reads yet are named by the reader of job
/// files.
#[must_use]
pub fn read(file: &str, text: &str, given: &Given<'_>, asked: &Asked) -> Read {
    let (format, faults) = match asked.format.map_or_else(|| format::recognise(file, text), Ok) {
        Ok(format) => (format, None),
        Err(faults) => (Format::Job, Some(faults)),
    };
    let all = |jobs| Read { format, jobs, variables: BTreeSet::new(), notes: Vec::new(), project: None };
    match (faults, format) {
        (Some(faults), _) => all(Err(faults)),
        (None, Format::Job) => {
            let read = jobfile::read(file, text, given);
            Read { variables: read.variables, ..all(read.jobs) }
        }
        (None, Format::Monexec) => {
            let Converted { jobs, notes } = monexec::convert(file, text, given);
            Read { notes, ..all(jobs) }
        }
        (None, Format::Compose) => {
            let (Converted { jobs, notes }, facts) = compose::convert(file, text, given, &asked.compose);
            Read { variables: facts.variables.clone(), notes, project: Some(facts), ..all(jobs) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_as(text: &str, format: Option<Format>) -> Read {
        read("x.yml", text, &Given::default(), &Asked { format, ..Asked::default() })
    }

    #[test]
    fn a_file_is_read_in_the_format_that_it_is_in() {
        let job = read_as("name: web\ncommand: /bin/web\n", None);
        assert_eq!((job.format, job.jobs.map(|jobs| jobs.len())), (Format::Job, Ok(1)));
        let other = read_as("services: [{command: /bin/web}]\nconsul: {}\n", None);
        assert_eq!((other.format, other.jobs.map(|jobs| jobs.len())), (Format::Monexec, Ok(1)));
        assert_eq!(other.notes.len(), 1);
        let compose = read_as("services: {web: {image: nginx}}\n", None);
        assert_eq!((compose.format, compose.jobs.map(|jobs| jobs.len())), (Format::Compose, Ok(1)));
    }

    #[test]
    fn what_could_be_of_two_formats_is_wrong_until_one_is_forced() {
        let text = "name: web\nservices: [{command: /bin/web}]\n";
        let faults = read_as(text, None).jobs.expect_err("of both").0;
        assert_eq!(faults[0].line, 2);
        assert!(faults[0].hint.contains("--format monexec"), "{faults:?}");
        let forced = read_as(text, Some(Format::Monexec));
        assert_eq!(forced.notes.len(), 1, "`name` means nothing there: {:?}", forced.notes);
        assert!(forced.jobs.is_ok());
        let faults = read_as(text, Some(Format::Job)).jobs.expect_err("no job").0;
        assert!(faults.iter().all(|fault| !fault.hint.contains("--format")), "{faults:?}");
    }

    #[test]
    fn formats_that_nothing_reads_yet_are_named() {
        for (text, name) in [
            ("apiVersion: v1\nkind: Pod\n", "a Kubernetes manifest"),
            ("job \"web\" {\n  type = \"service\"\n}\n", "a Nomad job"),
        ] {
            let read = read_as(text, None);
            assert_eq!(read.format, Format::Job);
            let faults = read.jobs.expect_err("is no job file").0;
            assert_eq!(faults.len(), 1, "{faults:?}");
            assert!(faults[0].message.contains(name), "{faults:?}");
        }
    }
}
