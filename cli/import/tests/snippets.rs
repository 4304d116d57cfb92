//! Checks that the examples and the YAML snippets in the documentation are valid.

use std::path::{Path, PathBuf};

use jobspec::yaml::{FileSource, Inputs};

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

/// Reads the files that the examples refer to.
struct Disk;

impl FileSource for Disk {
    fn read(&self, path: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        match std::fs::read(path) {
            Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(|cause| cause.to_string()),
        }
    }
}

/// Pretends that every file that a snippet refers to exists.
struct AnyFile;

impl FileSource for AnyFile {
    fn read(&self, _: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        Ok(Some(b"NAME=value\n".to_vec()))
    }
}

/// Example directories without job files: Ansible playbooks, pipelines, daemon configuration and alert files.
const NON_JOB_DIRS: [&str; 5] = [
    "examples/three-servers/ansible",
    "examples/three-servers/installed",
    "examples/alerts",
    "examples/ci",
    "examples/supervise/alerts.yml",
];

#[test]
fn every_example_is_a_valid_job_file() {
    let mut examples = files("examples", ".yml");
    examples.retain(|example| !NON_JOB_DIRS.iter().any(|dir| example.path.starts_with(dir)));
    assert!(examples.len() >= 4, "there are examples");
    let mut errors = Vec::new();
    for example in examples {
        let base = root().join(&example.path).parent().map(Path::to_owned);
        let given = Inputs { base: base.as_deref(), files: Some(&Disk), ..Inputs::default() };
        let name = example.path.display().to_string();
        let found = jobspec::jobfile::read(&name, &example.text, &given).jobs;
        if let Err(found) = found {
            errors.push(found.to_string());
        }
    }
    must_be_empty(&errors, "examples parse");
}

/// Returns the options for a file of another tool. The Swarm guide and its example contain stacks.
fn options_for(name: &str) -> import::Options {
    let mut options = import::Options::default();
    let is_stack = name.starts_with("examples/swarm/") || name.contains("docker-swarm.md");
    options.compose.stack = is_stack.then(|| "shop".to_owned());
    options
}

/// Examples in other tools' formats have the extension `.yaml`.
#[test]
fn every_example_of_another_tool_converts() {
    let examples = files("examples", ".yaml");
    assert!(!examples.is_empty(), "there are examples");
    let mut errors = Vec::new();
    for example in examples {
        let base = root().join(&example.path).parent().map(Path::to_owned);
        let given = Inputs { base: base.as_deref(), files: Some(&Disk), ..Inputs::default() };
        let name = example.path.display().to_string();
        let read = import::read(&name, &example.text, &given, &options_for(&name));
        assert_ne!(read.format, import::Format::Job, "{name}");
        if let Err(found) = read.jobs {
            errors.push(found.to_string());
        }
    }
    must_be_empty(&errors, "examples of other tools are converted");
}

#[test]
fn every_yaml_snippet_in_docs_is_a_valid_job() {
    let mut errors = Vec::new();
    let mut count = 0;
    let mut documents = files("docs", ".md");
    documents.extend(files("README.md", ".md"));
    for document in documents {
        for (line, snippet) in snippets(&document.text) {
            count += 1;
            let name = format!("{}:{line}", document.path.display());
            // A snippet may refer to files and to these required variables.
            let variables =
                [("replicas", "3"), ("env", "prod"), ("host", "example.com"), ("image", "shop:1")];
            let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            let given = Inputs {
                base: Some(Path::new("/srv/shop")),
                variables: &variables,
                files: Some(&AnyFile),
                namespace: None,
            };
            let is_compose =
                ["docker-compose.md", "docker-swarm.md"].iter().any(|it| document.path.ends_with(it));
            let jobs = match is_compose {
                true => import::read(&name, &snippet, &given, &options_for(&name)).jobs,
                false => jobspec::jobfile::read(&name, &snippet, &given).jobs,
            };
            if let Err(found) = jobs {
                errors.push(found.to_string());
            }
        }
    }
    assert!(count > 0, "there are snippets");
    must_be_empty(&errors, "snippets parse");
}

/// Alert files appear in code blocks that are tagged `yml`.
#[test]
fn every_alert_file_example_is_valid() {
    let example = std::fs::read_to_string(root().join("examples/alerts/alerts.yml")).expect("an example");
    let manual = std::fs::read_to_string(root().join("docs/reference/alert-file.md")).expect("a manual");
    let mut all = blocks(&manual, "```yml");
    assert!(!all.is_empty(), "docs/reference/alert-file.md has an example");
    all.push((0, example));
    let read = |(line, text): (usize, String)| jobspec::alertfile::read(&format!("alerts:{line}"), &text);
    let errors: Vec<String> =
        all.into_iter().filter_map(|one| read(one).err()).map(|errors| errors.to_string()).collect();
    must_be_empty(&errors, "alert files are valid");
    for kind in proto::model::AlertKind::NAMES {
        assert!(manual.contains(&format!("`{kind}`")), "docs/reference/alert-file.md does not name `{kind}`");
    }
    for (name, _) in jobspec::notification::VARIABLES {
        assert!(manual.contains(&format!("`{name}`")), "docs/reference/alert-file.md does not name `{name}`");
    }
}

/// Returns the code blocks that are tagged `yaml`, each with its line number.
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
