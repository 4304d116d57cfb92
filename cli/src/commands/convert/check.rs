//! `convert --check`: one line for each file, before anybody moves.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use import::{Format, Note};
use proto::error::{Error, Kind};
use serde::Serialize;

use crate::exit::{Exit, Failure};
use crate::files::{self, Checked, Reading, Wrong};
use crate::global::Global;
use crate::output::{Cell, Out, Table, Tone, count};

/// What becomes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    /// It runs as it is.
    Runs,
    /// It runs when what is named has been given or done.
    Needs,
    /// It does not.
    Refused,
}

/// The document of `--json`.
#[derive(Serialize)]
struct Document<'a> {
    files: Vec<FileDocument<'a>>,
}

#[derive(Serialize)]
struct FileDocument<'a> {
    file: &'a str,
    verdict: Verdict,
    /// What must be given or done.
    needs: Vec<&'a str>,
    /// Why it does not run.
    faults: Vec<String>,
    notes: &'a [Note],
}

/// Prints what becomes of each file.
///
/// # Errors
/// That nothing can be printed. What is wrong with a file is part of the table.
pub(super) fn main(paths: &[PathBuf], reading: &Reading, global: &Global) -> Result<Exit, Failure> {
    // Who builds nothing would be refused what `run --build` takes.
    let mut building = reading.clone();
    building.compose.builds = true;
    // Whose a file is shows in what is in it: a folder holds more than projects.
    let opened: Vec<PathBuf> = paths.iter().flat_map(|path| opened(path)).collect();
    let mut checked = files::check_apart(&opened, &building, None, global.namespace());
    let all = checked.len();
    checked.retain(|file| is_meant(file, reading.format));
    let others = all - checked.len();
    if checked.is_empty() {
        let named: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
        let error = Error::new(Kind::Invalid, format!("nothing to convert in {}", named.join(", ")));
        return Err(error.hint("name the files, or the folders that they are in").into());
    }
    let found: Vec<FileDocument<'_>> = checked.iter().map(document).collect();
    let refused = found.iter().filter(|file| file.verdict == Verdict::Refused).count();
    let mut out = Out::new(global);
    if out.json {
        out.document(&Document { files: found })?;
        return Ok(exit(refused));
    }
    let mut table = Table::new(&out, &["FILE", "VERDICT", "WHY"]);
    for file in &found {
        let (verdict, why) = told(file);
        table.row(vec![file.file.into(), verdict, why.into()]);
    }
    out.line(&table.render())?;
    let needs = found.iter().filter(|file| file.verdict == Verdict::Needs).count();
    let runs = found.len() - needs - refused;
    let besides = if others == 0 { String::new() } else { format!("; {others} of another kind left out") };
    let all = count(found.len(), "file");
    out.line(&format!("{all}: {runs} run as they are, {needs} need something, {refused} refused{besides}"))?;
    Ok(exit(refused))
}

/// Returns the folders of a directory that has no file of its own: projects lie side by side, each in its folder.
fn opened(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let (folders, others): (Vec<PathBuf>, Vec<PathBuf>) = entries.partition(|entry| entry.is_dir());
    if folders.is_empty() || others.iter().any(|file| is_yaml(file)) {
        return vec![path.to_owned()];
    }
    let hidden =
        |folder: &PathBuf| folder.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    let mut folders: Vec<PathBuf> = folders.into_iter().filter(|folder| !hidden(folder)).collect();
    folders.sort();
    folders
}

/// Returns whether a file is one that was asked about; of what cannot be read it is not known.
fn is_meant(file: &Checked, format: Option<files::Format>) -> bool {
    let path = Path::new(&file.name);
    match &file.result {
        Err(Wrong::Unreadable(_)) if path.is_dir() => false,
        Err(Wrong::Unreadable(_)) => !path.exists() || is_yaml(path),
        _ => format.map_or(file.format != Format::Job, |format| file.format == format.into()),
    }
}

fn is_yaml(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "yml" || end == "yaml")
}

const fn exit(refused: usize) -> Exit {
    if refused == 0 { Exit::DONE } else { Exit::FAILED }
}

fn told(file: &FileDocument<'_>) -> (Cell, String) {
    match file.verdict {
        Verdict::Runs if file.notes.is_empty() => (Cell::toned(Tone::Good, "runs"), String::new()),
        Verdict::Runs => (Cell::toned(Tone::Good, "runs"), count(file.notes.len(), "note")),
        Verdict::Needs => (Cell::toned(Tone::Warn, "needs"), file.needs.join("; ")),
        Verdict::Refused => {
            let first = file.faults.first().cloned().unwrap_or_default();
            let more = match file.faults.len().saturating_sub(1) {
                0 => String::new(),
                more => format!(" (and {more} more)"),
            };
            (Cell::toned(Tone::Bad, "refused"), format!("{first}{more}"))
        }
    }
}

fn document(checked: &Checked) -> FileDocument<'_> {
    let needs: BTreeSet<&str> = checked.notes.iter().filter_map(|note| note.needs.as_deref()).collect();
    let faults = match &checked.result {
        Ok(_) => Vec::new(),
        Err(Wrong::Unreadable(why)) => vec![why.clone()],
        Err(Wrong::Diagnostics(faults)) => {
            faults.iter().map(|fault| format!("line {}: {}", fault.line, fault.message)).collect()
        }
    };
    let verdict = match (checked.result.is_err(), needs.is_empty()) {
        (true, _) => Verdict::Refused,
        (false, false) => Verdict::Needs,
        (false, true) => Verdict::Runs,
    };
    FileDocument {
        file: &checked.name,
        verdict,
        needs: needs.into_iter().collect(),
        faults,
        notes: &checked.notes,
    }
}
