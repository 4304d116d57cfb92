//! Converts Compose files from public repositories and compares the results with `corpus.txt`.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use jobspec::jobfile::{explain, parse};
use jobspec::yaml::{Files, Found};

use super::*;

/// What becomes of each: `MJ_GOLDEN=write` writes it anew.
const TABLE: &str = "src/compose/corpus.txt";

struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        match std::fs::read(path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(cause) => Err(cause.kind().to_string()),
        }
    }

    fn look(&self, path: &Path) -> Found {
        let names = |entries: std::fs::ReadDir| {
            let mut names: Vec<String> =
                entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
            names.sort();
            names
        };
        match std::fs::read_dir(path) {
            Ok(entries) => Found::Directory(names(entries)),
            Err(_) if path.is_file() => Found::File { mode: 0o644 },
            Err(_) => Found::Nothing,
        }
    }
}

fn projects(folder: &Path) -> Vec<PathBuf> {
    let (mut open, mut found) = (vec![folder.to_owned()], Vec::new());
    while let Some(folder) = open.pop() {
        for entry in std::fs::read_dir(&folder).expect("can be read").flatten() {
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

/// Says what becomes of a file: how many groups and tasks it is, and all that is said of it.
fn told(path: &Path, corpus: &Path) -> String {
    let name = path.strip_prefix(corpus).expect("lies there").display().to_string();
    let text = std::fs::read_to_string(path).expect("text");
    let given = Given { base: path.parent(), files: Some(&Disk), ..Given::default() };
    let (converted, _) =
        convert(&name, &text, &given, &Asked { machine: Some("here".into()), ..Asked::default() });
    let mut told = format!("{name}: ");
    match &converted.jobs {
        Ok(jobs) => {
            let groups: Vec<String> = jobs
                .iter()
                .flat_map(|job| &job.groups)
                .map(|(name, group)| {
                    format!("{name}[{}]", group.tasks.keys().cloned().collect::<Vec<_>>().join(" "))
                })
                .collect();
            told.push_str(&groups.join(" "));
            for job in jobs {
                assert_eq!(parse("x.yml", &explain(job)).as_deref(), Ok(std::slice::from_ref(job)), "{name}");
            }
        }
        Err(faults) => {
            told.push_str("refused");
            for fault in &faults.0 {
                write!(told, "\n  error, line {}: {}", fault.line, fault.message).expect("a text");
            }
        }
    }
    for note in &converted.notes {
        let needs = note.needs.as_ref().map_or_else(String::new, |needs| format!(" [needs {needs}]"));
        write!(told, "\n  line {}: {}{needs}", note.line, note.text).expect("a text");
    }
    told.replace(&corpus.display().to_string(), "CORPUS")
}

#[test]
#[ignore = "needs the corpus: set MJ_COMPOSE_CORPUS to its directory"]
fn compose_corpus_matches_recorded_results() {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    let corpus = std::env::var_os("MJ_COMPOSE_CORPUS").expect("MJ_COMPOSE_CORPUS is set");
    let corpus = Path::new(&corpus).canonicalize().expect("the corpus directory exists");
    let files = projects(&corpus);
    assert!(files.len() > 100, "only {} files", files.len());
    let all: Vec<String> = files.iter().map(|path| told(path, &corpus)).collect();
    let table = own.join(TABLE);
    let found = all.join("\n") + "\n";
    if std::env::var("MJ_GOLDEN").is_ok_and(|what| what == "write") {
        std::fs::write(&table, &found).expect("written");
    }
    let expected = std::fs::read_to_string(&table).unwrap_or_default();
    let differ = found.lines().zip(expected.lines()).find(|(found, expected)| found != expected);
    assert!(found == expected, "first difference: {differ:?}; `MJ_GOLDEN=write` writes the table anew");
}
