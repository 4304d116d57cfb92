//! Checks that the examples and the YAML snippets in the documentation are valid.

use std::path::{Path, PathBuf};

use jobspec::yaml::{Files, Given};

struct Source {
    /// Relative to the repository root.
    path: PathBuf,
    text: String,
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is cli/import").to_owned()
}

/// Returns the files at or below `path` whose names end with `suffix`.
fn files(path: impl AsRef<Path>, suffix: &str) -> Vec<Source> {
    let path = path.as_ref();
    let absolute = root().join(path);
    if absolute.is_dir() {
        let entries = std::fs::read_dir(absolute).expect("a readable directory");
        entries.flat_map(|entry| files(path.join(entry.expect("an entry").file_name()), suffix)).collect()
    } else if path.to_string_lossy().ends_with(suffix) {
        vec![Source { path: path.to_owned(), text: std::fs::read_to_string(absolute).expect("a text file") }]
    } else {
        Vec::new()
    }
}

fn must_be_empty(errors: &[String], rule: &str) {
    assert!(errors.is_empty(), "{rule}:\n  {}", errors.join("\n  "));
}

/// Reads what examples refer to.
struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        match std::fs::read(path) {
            Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(|cause| cause.to_string()),
        }
    }
}

/// Has every file that a snippet may name.
struct Anything;

impl Files for Anything {
    fn read(&self, _: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        Ok(Some(b"NAME=value\n".to_vec()))
    }
}

/// Folders of examples that hold no job files: what Ansible plays, what daemons go by, who is told.
const NO_JOBS: [&str; 3] =
    ["examples/three-servers/ansible", "examples/three-servers/installed", "examples/alerts"];

#[test]
fn every_example_is_a_valid_job_file() {
    let mut examples = files("examples", ".yml");
    examples.retain(|example| !NO_JOBS.iter().any(|folder| example.path.starts_with(folder)));
    assert!(examples.len() >= 4, "there are examples");
    let mut faults = Vec::new();
    for example in examples {
        let base = root().join(&example.path).parent().map(Path::to_owned);
        let given = Given { base: base.as_deref(), files: Some(&Disk), ..Given::default() };
        let name = example.path.display().to_string();
        let found = jobspec::jobfile::read(&name, &example.text, &given).jobs;
        if let Err(found) = found {
            faults.push(found.to_string());
        }
    }
    must_be_empty(&faults, "examples parse");
}

/// What is of another tool ends in `.yaml`.
#[test]
fn every_example_of_another_tool_is_taken_as_it_is() {
    let examples = files("examples", ".yaml");
    assert!(!examples.is_empty(), "there are examples");
    let mut faults = Vec::new();
    for example in examples {
        let base = root().join(&example.path).parent().map(Path::to_owned);
        let given = Given { base: base.as_deref(), files: Some(&Disk), ..Given::default() };
        let name = example.path.display().to_string();
        let read = import::read(&name, &example.text, &given, &Default::default());
        assert_ne!(read.format, import::Format::Job, "{name}");
        if let Err(found) = read.jobs {
            faults.push(found.to_string());
        }
    }
    must_be_empty(&faults, "examples of other tools are converted");
}

#[test]
fn every_yaml_snippet_in_the_documents_is_a_valid_job_file() {
    let mut faults = Vec::new();
    let mut count = 0;
    let mut documents = files("docs", ".md");
    documents.extend(files("README.md", ".md"));
    for document in documents {
        for (line, snippet) in snippets(&document.text) {
            count += 1;
            let name = format!("{}:{line}", document.path.display());
            // A snippet may name files, and a variable that is given each time.
            let variables = [("replicas".to_owned(), "3".to_owned())].into();
            let given =
                Given { base: Some(Path::new("/srv/shop")), variables: &variables, files: Some(&Anything) };
            if let Err(found) = jobspec::jobfile::read(&name, &snippet, &given).jobs {
                faults.push(found.to_string());
            }
        }
    }
    assert!(count > 0, "there are snippets");
    must_be_empty(&faults, "snippets parse");
}

/// What says who is told stands in blocks that begin with `yml`.
#[test]
fn every_file_that_says_who_is_told_is_right() {
    let example = std::fs::read_to_string(root().join("examples/alerts/alerts.yml")).expect("an example");
    let manual = std::fs::read_to_string(root().join("docs/alerts.md")).expect("a manual");
    let mut all = blocks(&manual, "```yml");
    assert!(!all.is_empty(), "the manual shows one");
    all.push((0, example));
    let read = |(line, text): (usize, String)| jobspec::alertfile::read(&format!("alerts:{line}"), &text);
    let faults: Vec<String> =
        all.into_iter().filter_map(|one| read(one).err()).map(|faults| faults.to_string()).collect();
    must_be_empty(&faults, "files of alerts are right");
    for kind in proto::model::AlertKind::NAMES {
        assert!(manual.contains(&format!("`{kind}`")), "docs/alerts.md does not name `{kind}`");
    }
    for (name, _) in jobspec::notification::FACTS {
        assert!(manual.contains(&format!("`{name}`")), "docs/alerts.md does not name `{name}`");
    }
}

/// Returns the blocks that begin with three backticks and `yaml`, each with its line.
fn snippets(text: &str) -> Vec<(usize, String)> {
    blocks(text, "```yaml")
}

fn blocks(text: &str, begin: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut open: Option<(usize, String)> = None;
    for (at, line) in text.lines().enumerate() {
        match &mut open {
            None if line.trim() == begin => open = Some((at + 1, String::new())),
            Some(_) if line.trim() == "```" => found.extend(open.take()),
            Some((_, snippet)) => {
                snippet.push_str(line);
                snippet.push('\n');
            }
            None => {}
        }
    }
    found
}

#[test]
fn the_readme_names_the_commands_that_exist() {
    let readme = std::fs::read_to_string(root().join("README.md")).expect("there is a README");
    for command in ["dev", "run", "status", "logs", "stop", "events", "validate"] {
        assert!(
            readme.contains(&format!("minijob {command}")),
            "README.md does not show `minijob {command}`"
        );
    }
}
