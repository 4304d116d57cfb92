//! `minijob convert --check`: reports whether each file can run on minijob, before a migration.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use import::{Format, Note};
use proto::error::Error;
use serde::Serialize;

use crate::exit::{Exit, Failure};
use crate::files::{self, CheckedFile, FileError, ReadOptions, is_hidden, is_yaml};
use crate::global::Global;
use crate::output::{Cell, Out, Tone, cells, count};

/// Whether a file can run on minijob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Compatibility {
    /// The workload behaves as it did under its original tool.
    Runs,
    /// The workload runs, but its notes describe differences. It may also have prerequisites.
    Differs,
    /// The file runs once the listed prerequisites are met.
    Needs,
    /// The file cannot run.
    Refused,
}

#[derive(Serialize)]
struct FileReport<'a> {
    file: &'a str,
    verdict: Compatibility,
    /// Prerequisites that the user must provide.
    needs: BTreeSet<&'a str>,
    /// The errors that prevent the file from running.
    errors: Vec<String>,
    notes: &'a [Note],
}

/// Prints the compatibility of each file. Exits with code 1 if any file is rejected.
///
/// # Errors
/// Fails if no matching file is found or the output cannot be written. Errors in the files are part of the
/// report.
pub(super) fn main(paths: &[PathBuf], reading: &ReadOptions, global: &Global) -> Result<Exit, Failure> {
    // Detect each file's format from its content, because a directory may also hold unrelated files.
    let expanded: Vec<PathBuf> = paths.iter().flat_map(|path| expand_directory(path)).collect();
    let mut checked = files::check_separately(&expanded, reading, None, global.namespace());
    let all = checked.len();
    checked.retain(|file| matches_format(file, reading.format));
    let others = all - checked.len();
    if checked.is_empty() {
        let named: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
        let error = Error::invalid(format!("nothing to convert in {}", named.join(", ")));
        return Err(error.hint("pass the files, or the directories that contain them").into());
    }
    let found: Vec<FileReport<'_>> = checked.iter().map(file_report).collect();
    let refused = found.iter().filter(|file| file.verdict == Compatibility::Refused).count();
    let exit = if refused == 0 { Exit::SUCCESS } else { Exit::FAILED };
    let mut out = Out::new(global);
    if out.json {
        return out.write_json(&BTreeMap::from([("files", found)])).map(|()| exit);
    }
    out.table(&["FILE", "VERDICT", "DETAILS"], found.iter().map(row))?;
    for file in checked.iter().filter(|file| file.result.is_ok()) {
        for note in file.notes.iter().filter(|note| note.differs || note.needs.is_some()) {
            out.line(&files::format_note(&file.name, note))?;
        }
    }
    let [runs, differs, needs] = [Compatibility::Runs, Compatibility::Differs, Compatibility::Needs]
        .map(|verdict| found.iter().filter(|file| file.verdict == verdict).count());
    let skipped = if others == 0 { String::new() } else { format!("; skipped {others} in other formats") };
    let all = count(found.len(), "file");
    out.line(&format!(
        "{all}: {runs} run unchanged, {differs} differ, {needs} have prerequisites, {refused} refused{skipped}"
    ))?;
    Ok(exit)
}

/// Expands a directory without YAML files into its non-hidden subdirectories, one per project. Returns any
/// other path unchanged.
fn expand_directory(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let (dirs, others): (Vec<PathBuf>, Vec<PathBuf>) = entries.partition(|entry| entry.is_dir());
    if dirs.is_empty() || others.iter().any(|file| is_yaml(file)) {
        return vec![path.to_owned()];
    }
    let mut dirs: Vec<PathBuf> = dirs.into_iter().filter(|dir| !is_hidden(dir)).collect();
    dirs.sort();
    dirs
}

/// Returns whether a file is in the requested format. Unreadable YAML files and missing files are included so
/// that they are reported.
fn matches_format(file: &CheckedFile, format: Option<files::Format>) -> bool {
    let path = Path::new(&file.name);
    match &file.result {
        Err(FileError::Unreadable(_)) if path.is_dir() => false,
        Err(FileError::Unreadable(_)) => !path.exists() || is_yaml(path),
        _ => format.map_or(file.format != Format::Job, |format| file.format == format.into()),
    }
}

fn row(file: &FileReport<'_>) -> Vec<Cell> {
    let needed = Vec::from_iter(file.needs.iter().copied()).join("; ");
    let (verdict, details) = match file.verdict {
        Compatibility::Runs => (Cell::toned(Tone::Good, "runs"), String::new()),
        Compatibility::Differs => {
            let differences = count(file.notes.iter().filter(|note| note.differs).count(), "difference");
            let needs = if file.needs.is_empty() { "" } else { "; needs " };
            (Cell::toned(Tone::Warn, "differs"), format!("{differences}{needs}{needed}"))
        }
        Compatibility::Needs => (Cell::toned(Tone::Warn, "needs"), needed),
        Compatibility::Refused => {
            let first = file.errors.first().cloned().unwrap_or_default();
            let more = match file.errors.len().saturating_sub(1) {
                0 => String::new(),
                more => format!(" (and {more} more)"),
            };
            (Cell::toned(Tone::Bad, "refused"), format!("{first}{more}"))
        }
    };
    cells![file.file, verdict, details]
}

fn file_report(checked: &CheckedFile) -> FileReport<'_> {
    let needs: BTreeSet<&str> = checked.notes.iter().filter_map(|note| note.needs.as_deref()).collect();
    let errors = match &checked.result {
        Ok(_) => Vec::new(),
        Err(FileError::Unreadable(reason)) => vec![reason.clone()],
        Err(FileError::Diagnostics(diagnostics)) => {
            diagnostics.iter().map(|fault| format!("line {}: {}", fault.line, fault.message)).collect()
        }
    };
    let verdict = match (checked.result.is_err(), needs.is_empty()) {
        (true, _) => Compatibility::Refused,
        _ if checked.notes.iter().any(|note| note.differs) => Compatibility::Differs,
        (false, false) => Compatibility::Needs,
        (false, true) => Compatibility::Runs,
    };
    FileReport { file: &checked.name, verdict, needs, errors, notes: &checked.notes }
}
