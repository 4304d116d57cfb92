//! Converts Compose files from public repositories and compares the results with `corpus.txt`.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use jobspec::jobfile::{explain, parse};
use jobspec::yaml::{FileSource, PathKind};

use super::*;

/// The expected results. `MJ_GOLDEN=write` regenerates the file.
const GOLDEN_FILE: &str = "src/compose/corpus.txt";

pub(super) struct Disk;

impl FileSource for Disk {
    fn read(&self, path: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        match std::fs::read(path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(cause) => Err(cause.kind().to_string()),
        }
    }

    fn stat(&self, path: &Path) -> PathKind {
        let names = |entries: std::fs::ReadDir| {
            let mut names: Vec<String> =
                entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
            names.sort();
            names
        };
        match std::fs::read_dir(path) {
            Ok(entries) => PathKind::Directory(names(entries)),
            Err(_) if path.is_file() => PathKind::File { mode: 0o644 },
            Err(_) => PathKind::Missing,
        }
    }
}

pub(super) fn corpus() -> PathBuf {
    let corpus = std::env::var_os("MJ_COMPOSE_CORPUS").expect("MJ_COMPOSE_CORPUS is set");
    Path::new(&corpus).canonicalize().expect("the corpus directory exists")
}

pub(super) fn projects(dir: &Path) -> Vec<PathBuf> {
    let (mut open, mut found) = (vec![dir.to_owned()], Vec::new());
    while let Some(dir) = open.pop() {
        for entry in std::fs::read_dir(&dir).expect("can be read").flatten() {
            let path = entry.path();
            let is_yaml = path.extension().is_some_and(|end| end == "yml" || end == "yaml");
            match path.is_dir() {
                true => open.push(path),
                false if is_yaml => found.push(path),
                false => {}
            }
        }
    }
    found.sort();
    found
}

/// Summarizes the conversion of a file: its groups and tasks, errors and notes.
fn summarize(path: &Path, corpus: &Path) -> String {
    let name = path.strip_prefix(corpus).expect("the path is inside the corpus").display().to_string();
    let corpus = corpus.display().to_string();
    let text = std::fs::read_to_string(path).expect("text");
    let given = Inputs { base: path.parent(), files: Some(&Disk), ..Inputs::default() };
    let converted =
        convert(&name, &text, &given, &Options { hostname: Some("here".into()), ..Options::default() });
    let mut summary = format!("{name}: ");
    match &converted.jobs {
        Ok(jobs) => {
            let groups: Vec<String> = jobs
                .iter()
                .flat_map(|job| &job.groups)
                .map(|(name, group)| {
                    format!("{name}[{}]", group.tasks.keys().cloned().collect::<Vec<_>>().join(" "))
                })
                .collect();
            summary.push_str(&groups.join(" "));
            for job in jobs {
                assert_eq!(parse("x.yml", &explain(job)).as_deref(), Ok(std::slice::from_ref(job)), "{name}");
            }
        }
        Err(errors) => {
            summary.push_str("refused");
            for error in &errors.0 {
                write!(summary, "\n  error, line {}: {}", error.line, error.message).expect("a text");
            }
        }
    }
    for note in &converted.notes {
        let needs = note.needs.as_ref().map_or_else(String::new, |needs| format!(" [needs {needs}]"));
        let text = sort_allowed_paths(&note.text.replace(&corpus, "CORPUS"));
        write!(summary, "\n  line {}: {text}{needs}", note.line).expect("a text");
    }
    summary.replace(&corpus, "CORPUS")
}

/// Sorts the list in a note about `allow_paths`, whose original order depends on the location of the corpus.
fn sort_allowed_paths(note: &str) -> String {
    let Some((start, list)) = note.split_once("allow_paths: [") else { return note.to_owned() };
    let Some((list, end)) = list.split_once(']') else { return note.to_owned() };
    let mut paths: Vec<&str> = list.split(", ").collect();
    paths.sort_unstable();
    format!("{start}allow_paths: [{}]{end}", paths.join(", "))
}

#[test]
#[ignore = "needs the corpus: set MJ_COMPOSE_CORPUS to its directory"]
fn compose_corpus_matches_recorded_results() {
    let crate_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    let corpus = corpus();
    let files = projects(&corpus);
    assert!(files.len() > 100, "only {} files", files.len());
    let all: Vec<String> = files.iter().map(|path| summarize(path, &corpus)).collect();
    let table = crate_dir.join(GOLDEN_FILE);
    let found = all.join("\n") + "\n";
    if std::env::var("MJ_GOLDEN").is_ok_and(|expected| expected == "write") {
        std::fs::write(&table, &found).expect("written");
    }
    let expected = std::fs::read_to_string(&table).unwrap_or_default();
    let differ = found.lines().zip(expected.lines()).find(|(found, expected)| found != expected);
    assert!(
        found == expected,
        "first difference: {differ:?}; run with `MJ_GOLDEN=write` to update the expected results"
    );
}
